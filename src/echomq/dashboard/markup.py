"""Build HTML from literal templates. Every value is escaped, unless it was built here."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from html import escape
from typing import LiteralString

from echomq.identity.text import escaped


@dataclass(frozen=True, slots=True)
class Html:
    """Markup that is safe to send."""

    text: str = ""

    def __bool__(self) -> bool:
        return bool(self.text)

    def __add__(self, other: Html) -> Html:
        return Html(self.text + other.text)


def html(template: LiteralString, /, *values: object, **named: object) -> Html:
    """Fill a template as `str.format` does. None becomes nothing. Attributes must be in quotes."""
    return Html(template.format(*map(_safe, values), **{name: _safe(value) for name, value in named.items()}))


def join(parts: Iterable[object], between: LiteralString = "") -> Html:
    """Put markup and text one after the other."""
    return Html(between.join(str(_safe(part)) for part in parts))


def _safe(value: object) -> object:
    if isinstance(value, Html):
        return value.text
    if type(value) in (int, float):
        return value
    return "" if value is None else escape(escaped(str(value)))
