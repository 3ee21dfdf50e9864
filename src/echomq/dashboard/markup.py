"""Build HTML from literal templates. Every value is escaped unless it is already an `Html` object."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from html import escape
from typing import LiteralString

from echomq.helpers.text import escaped


@dataclass(frozen=True, slots=True)
class Html:
    """Markup that is safe to send."""

    text: str = ""

    def __bool__(self) -> bool:
        return bool(self.text)

    def __add__(self, other: Html) -> Html:
        return Html(self.text + other.text)


def html(template: LiteralString, /, *values: object, **named: object) -> Html:
    """Fill in a template like `str.format`, escaping the values.

    None becomes an empty string. Attribute values in the template must be quoted.
    """
    return Html(template.format(*map(_safe, values), **{name: _safe(value) for name, value in named.items()}))


def join(parts: Iterable[object], between: LiteralString = "") -> Html:
    """Concatenate markup and text, escaping the text."""
    return Html(between.join(str(_safe(part)) for part in parts))


def _safe(value: object) -> object:
    if isinstance(value, Html):
        return value.text
    if type(value) in (int, float):
        return value
    return "" if value is None else escape(escaped(str(value)))
