"""Redacts passwords from the URLs in messages and other text that is shown to people."""

from __future__ import annotations

import re
from typing import Final

_SERVER: Final = r"(?:valkey|redis|sentinel|unix)s?://"
_SECRETS: Final = tuple(
    re.compile(rf"({before})({secret})", re.IGNORECASE)
    for before, secret in (
        # People paste passwords unescaped, with / and @ in them, and may omit the colon after the user name.
        (_SERVER, r"""(?![/\[])[^\s"]{1,4096}(?=@)"""),
        # Also match a password that has no @ after it, because a message may quote a truncated URL.
        (rf"{_SERVER}[\w.%-]{{0,256}}:", r"""(?!\d{1,5}\b|\*\*\*|port\b)[^\s"@]{20,}"""),
        (r"\w://", r"""[^\s/"':]{0,256}:[^\s/"']{0,4096}(?=@)"""),
        (r"[?&]\w{0,16}password=", r"""[^\s&"]*[^\s&"':;,]"""),
    )
)
_NO_SECRET: Final = re.compile(r"""(?:\w{0,256}:)?(?:\*\*\*|\.\.\.|PASSWORD|password@host)(?![^\s@&"':;,)])""")
"""Matches passwords that are already redacted, and the placeholders in EchoMQ's own error messages."""


def without_passwords(text: str) -> str:
    """Replace the user and password of every URL, and its `password=` options, with `***`."""
    if "://" in text:
        for secret in _SECRETS:
            text = secret.sub(_redact, text)
    return text


def _redact(found: re.Match[str]) -> str:
    harmless = _NO_SECRET.match(found.string, found.start(2)) and "@" not in found[2]
    return found[0] if harmless else f"{found[1]}***"
