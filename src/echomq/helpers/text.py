"""Helpers to truncate, escape and pluralize text for display. A name in a payload can be any string of any length."""

from __future__ import annotations

import re
from typing import Final

MAX_CHARS: Final = 200
"""How many characters of an untrusted text are examined, shown or stored."""

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def cut(text: str, limit: int = MAX_CHARS) -> str:
    """Truncate `text` to `limit` characters, marking the cut with dots."""
    return text if len(text) <= limit else f"{text[:limit]}..."


def cut_to(text: str, limit: int) -> str:
    """Truncate `text` to at most `limit` characters, including a marker that gives the original length."""
    if len(text) <= limit:
        return text
    mark = f"... [cut from {len(text):,} characters]"
    return text[: limit - len(mark)] + mark


def first_line(text: str | None) -> str:
    """Return the first line that is not blank. For an error, that line has its type and message."""
    return (text or "").strip().partition("\n")[0].strip()


def counted(count: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun: `1 job`, `2 jobs`.

    Pass `plural` if it is not just the noun plus an s, as with `job is` and `jobs are`.
    """
    return f"{count:,} {noun if count == 1 else plural or f'{noun}s'}"


def escaped(text: str) -> str:
    """Escape terminal control and bidirectional formatting characters in Python style. Newlines and tabs are kept."""
    return text if text.isprintable() else _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def escaped_json(document: str) -> str:
    """Escape the control characters that JSON allows in strings, without changing the document's meaning."""
    return document if document.isprintable() else _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", document)


def is_printable(text: str) -> bool:
    """Check a name or own id like `str.isprintable`, but also allow Unicode spaces, joiners and format marks."""
    if text.isprintable():
        return True
    from unicodedata import category

    return all(char.isprintable() or category(char) in ("Zs", "Cf") for char in text)


def printable(text: str) -> str:
    """Escape unprintable and bidirectional formatting characters, so that untrusted text stays on its line.

    Other characters are unchanged, so that a name can be copied from the output into a command.
    """
    if text.isprintable():
        return text
    return "".join(char if is_printable(char) else char.encode("unicode_escape").decode() for char in escaped(text))
