"""The id format: a namespace (or brand) of three capitals plus a base62 snowflake, 14 ASCII bytes (protocol §1).

Within a namespace, ids sort bytewise in the order they were minted.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from echomq.helpers.text import counted
from echomq.identity import base62, snowflake
from echomq.identity.errors import IdError

JOB: Final = "JOB"
"""The namespace of jobs; a lane may be named by an id of any namespace."""
LENGTH: Final = 3 + base62.WIDTH

_NAMESPACE = re.compile(r"[A-Z]{3}").fullmatch
_ANY = re.compile(r"[A-Z]{3}[0-9A-Za-z]{11}").fullmatch
_JOB = re.compile(r"JOB[0-9A-Za-z]{11}").fullmatch
_LAST_JOB: Final = JOB + base62.LAST


@dataclass(frozen=True, slots=True)
class BrandedId:
    """A parsed id. `str()` turns it back into text."""

    namespace: str
    snowflake: int

    def __str__(self) -> str:
        return encode(self.namespace, self.snowflake)

    @property
    def unix_ms(self) -> int:
        """When the id was minted, in Unix milliseconds on the minting host's clock."""
        return (self.snowflake >> snowflake.TIME_SHIFT) + snowflake.EPOCH_MS


def check_namespace(namespace: str) -> str:
    """Return `namespace` if it is exactly three letters A-Z, or raise `IdError`."""
    if not isinstance(namespace, str) or _NAMESPACE(namespace) is None:
        raise IdError(f"namespace must be exactly three letters A-Z, not {namespace!r}")
    return namespace


def encode(namespace: str, number: int) -> str:
    """Build an id from a namespace and a snowflake number."""
    return check_namespace(namespace) + base62.encode(number)


def _invalid_id_error(text: object, namespace: str = "") -> IdError:
    """Build the error that explains why `text` is not an id, or not one in `namespace`."""
    kind = f"{namespace} id" if namespace else "branded id"
    allowed = (
        f"{namespace or 'three letters A-Z'} followed by 11 characters from 0-9A-Za-z (at most {base62.LAST}), "
        f"{LENGTH} in total"
    )
    if not isinstance(text, str):
        return IdError(f"{kind} must be str, not {type(text).__name__}: {text!r:.200}; expected {allowed}")
    if len(text) != LENGTH:
        why = f"has {counted(len(text), 'character')}"
    elif _NAMESPACE(text[:3]) is None:
        why = f"begins with {text[:3]!r}"
    elif _ANY(text) is None:
        why = "contains a character outside 0-9A-Za-z"
    elif namespace and text[:3] != namespace:
        why = f"has the namespace {text[:3]}"
    else:
        why = "encodes a number of 2^63 or more"
    return IdError(f"{text!r:.200} is not a {kind}: it {why}; expected {allowed}")


def check(text: str) -> str:
    """Return `text` if it is a valid id in any namespace, or raise `IdError`."""
    if isinstance(text, str) and _ANY(text) is not None and text[3:] <= base62.LAST:
        return text
    raise _invalid_id_error(text)


def check_job(text: str) -> str:
    """Return `text` if it is a valid job id, or raise `IdError`. Every verb calls this, so it must be fast."""
    if isinstance(text, str) and _JOB(text) is not None and text <= _LAST_JOB:
        return text
    raise _invalid_id_error(text, JOB)


def parse(text: str) -> BrandedId:
    """Split an id into its parts. Raises `IdError` if it is invalid."""
    check(text)
    return BrandedId(text[:3], base62.decode(text[3:]))


def first_id_at(time_ms: int) -> str:
    """Return a job id that sorts after those minted before this Unix time, and not after any later one."""
    return encode(JOB, (time_ms - snowflake.EPOCH_MS) << snowflake.TIME_SHIFT)


def unix_ms(text: str) -> int:
    """Return when the id was minted, in Unix milliseconds on the minting host's clock."""
    return (base62.decode(check(text)[3:]) >> snowflake.TIME_SHIFT) + snowflake.EPOCH_MS
