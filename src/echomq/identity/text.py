"""Text for people: cut to a length, made safe to print, counted. A payload can hold a name of any length and kind."""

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
    """Return `text` in at most `limit` characters. A cut is marked with the full length."""
    if len(text) <= limit:
        return text
    mark = f"... [cut from {len(text):,} characters]"
    return text[: limit - len(mark)] + mark


def first_line(text: str | None) -> str:
    """Return the first line that is not blank. Of an error, that is its type and message."""
    return (text or "").strip().partition("\n")[0].strip()


def counted(count: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun: `1 job`, `2 jobs`. Give the `plural` if an s won't do, as for `job is`."""
    return f"{count:,} {noun if count == 1 else plural or f'{noun}s'}"


def escaped(text: str) -> str:
    """Write the characters that steer a terminal or reorder a line as Python does. Newlines and tabs stay."""
    return text if text.isprintable() else _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def escaped_json(document: str) -> str:
    """Escape the control characters that JSON allows in strings. The document means the same."""
    return document if document.isprintable() else _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", document)


def is_printable(text: str) -> bool:
    """The rule for names and own ids: `str.isprintable`, and also the spaces, joiners and marks of other scripts."""
    if text.isprintable():
        return True
    from unicodedata import category

    return all(char.isprintable() or category(char) in ("Zs", "Cf") for char in text)


def printable(text: str) -> str:
    """Escape what is not printable or reorders a line, so that untrusted text stays on its line.

    All else stays as it is, so that a name can be copied from the output into a command.
    """
    if text.isprintable():
        return text
    return "".join(char if is_printable(char) else char.encode("unicode_escape").decode() for char in escaped(text))
