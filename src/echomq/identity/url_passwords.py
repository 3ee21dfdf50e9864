"""Hides the passwords of URLs in a text that somebody will read."""

from __future__ import annotations

import re
from typing import Final

_SERVER: Final = r"(?:valkey|redis|sentinel|unix)s?://"
_SECRETS: Final = tuple(
    re.compile(rf"({before})({secret})", re.IGNORECASE)
    for before, secret in (
        # People paste a server's password as it is, with / and @ in it, and without a user's colon.
        (_SERVER, r"""(?![/\[])[^\s"]{1,4096}(?=@)"""),
        # A message may have cut its quotation before the @.
        (rf"{_SERVER}[\w.%-]{{0,256}}:", r"""(?!\d{1,5}\b|\*\*\*|port\b)[^\s"@]{20,}"""),
        (r"\w://", r"""[^\s/"':]{0,256}:[^\s/"']{0,4096}(?=@)"""),
        (r"[?&]\w{0,16}password=", r"""[^\s&"]*[^\s&"':;,]"""),
    )
)
_NO_SECRET: Final = re.compile(r"""(?:\w{0,256}:)?(?:\*\*\*|\.\.\.|PASSWORD|password@host)(?![^\s@&"':;,)])""")
"""What is hidden already, and the examples in our own advice."""


def without_passwords(text: str) -> str:
    """Replace the user and password of every URL, and its `password=` options, with `***`."""
    if "://" in text:
        for secret in _SECRETS:
            text = secret.sub(_hidden, text)
    return text


def _hidden(found: re.Match[str]) -> str:
    harmless = _NO_SECRET.match(found.string, found.start(2)) and "@" not in found[2]
    return found[0] if harmless else f"{found[1]}***"
