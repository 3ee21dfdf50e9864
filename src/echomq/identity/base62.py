"""Fixed-width base62: 11 characters that sort bytewise in numeric order (protocol §1)."""

from __future__ import annotations

from typing import Final

from echomq.identity.errors import IdError

ALPHABET: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
WIDTH: Final = 11
LIMIT: Final = 1 << 63
"""The smallest number that is too large to encode."""
LAST: Final = "AzL8n0Y58m7"
"""The encoding of `LIMIT - 1`. A well-formed string is in range if it does not sort after this."""

PAIRS: Final = tuple(a + b for a in ALPHABET for b in ALPHABET)
"""All two-digit strings, indexed by value. Encoding in pairs halves the number of divisions."""
PAIR: Final = len(PAIRS)

_VALUES: Final = bytes.maketrans(ALPHABET.encode(), bytes(range(len(ALPHABET))))


def encode(number: int) -> str:
    """Encode `number` as 11 characters. Raises `IdError` unless it is an int in 0 .. 2^63 - 1."""
    if not isinstance(number, int) or isinstance(number, bool):
        raise IdError(f"a number to encode in base62 must be an int, not {type(number).__name__}: {number!r}")
    if not 0 <= number < LIMIT:
        raise IdError(f"a number to encode in base62 must be from 0 to 2^63 - 1, not {number}")
    number, f = divmod(number, PAIR)
    number, e = divmod(number, PAIR)
    number, d = divmod(number, PAIR)
    number, c = divmod(number, PAIR)
    a, b = divmod(number, PAIR)
    return ALPHABET[a] + PAIRS[b] + PAIRS[c] + PAIRS[d] + PAIRS[e] + PAIRS[f]


def decode(text: str) -> int:
    """Decode the 11 base62 characters of an id to a number. The id must already have been validated."""
    a, b, c, d, e, f, g, h, i, j, k = text.encode().translate(_VALUES)
    # Decode five digits at a time. That keeps the values below 2^30, where Python's integer arithmetic is fastest.
    high, low = (((b * 62 + c) * 62 + d) * 62 + e) * 62 + f, (((g * 62 + h) * 62 + i) * 62 + j) * 62 + k
    return (a * 62**5 + high) * 62**5 + low
