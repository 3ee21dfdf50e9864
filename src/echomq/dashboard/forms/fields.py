"""A form's field, which draws itself and reads what was typed. A wrong value raises `FieldError`.

Whoever catches that error sets `Visit.mistake` and draws the form again. Each field then shows its text as it was
typed, and the wrong one has the error beside it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from echomq.app.time_arguments import span_ms
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit, errors_of_field
from echomq.dashboard.page_parts import sentence
from echomq.helpers.text import cut
from echomq.protocol.errors import InvalidInputError
from echomq.times.milliseconds import MS, parse_duration, utc_datetime
from echomq.timetables.time_zones import zone

_NUMBER: Final = re.compile(r"[0-9]{1,15}|[0-9]{1,3}(?:,[0-9]{3}){1,4}")


class Field(NamedTuple):
    """A text field. Its errors call it by its `label`, which the `hint` follows on the page."""

    name: str
    label: str
    hint: str = ""
    suggestions: Sequence[str] = ()
    rows: int = 0
    """The height of a text area. Its text is never read from an address, since addresses get logged and shared."""

    def typed(self, visit: Visit) -> str | None:
        """Return the text as it was typed, or None if the request does not have this field."""
        texts = visit.request.form.get(self.name) if self.rows else visit.values(self.name)
        return texts[0].replace("\r\n", "\n") if texts else None

    def read[T](self, visit: Visit, parse: Callable[[str, str], T]) -> T:
        """Return what `parse` makes of the label and the text, without the spaces at its ends."""
        with errors_of_field(self.name):
            return parse(self.label, (self.typed(visit) or "").strip())

    def draw(self, visit: Visit, default: str = "") -> Html:
        """Render the field. A wrong field has the focus, or else the first field of an action's form."""
        error = visit.mistake if visit.mistake and visit.mistake.name == self.name else None
        focus = " autofocus" if visit.param("do") and not visit.mistake else ""
        return html(
            '<label><span>{label}{hint}</span><textarea name="{name}" rows="{rows}" spellcheck="false"{state}>{text}'
            "</textarea></label>{error}"
            if self.rows
            else '<label><span>{label}{hint}</span><input name="{name}" value="{text}"{state} list="all-{name}">'
            '</label><datalist id="all-{name}">{options}</datalist>{error}',
            **self._asdict(),
            text=default if (typed := self.typed(visit)) is None else typed,
            state=html(' autofocus aria-invalid="true" aria-describedby="mistake"' if error else focus),
            options=join(
                html('<option value="{}"></option>', text) for text in self.suggestions[:200] if len(text) <= 200
            ),
            error=error and html('<p id="mistake" class="bad typed">{}</p>', sentence(cut(str(error), 600))),
        )


def whole_number(label: str, text: str, least: int = 1) -> int | None:
    """Parse a number such as `10,000`. An empty text gives None."""
    if text and not (_NUMBER.fullmatch(text) and int(text.replace(",", "")) >= least):
        raise InvalidInputError(f"{label} must be a whole number of {least} or more, not {text!r:.60}")
    return int(text.replace(",", "")) if text else None


def duration_ms(label: str, text: str) -> int:
    """Parse a positive duration such as `1h 30m`."""
    if not (ms := parse_duration(label, text)):
        raise InvalidInputError(f"{label} must be at least 1ms, not {text!r:.60}")
    return span_ms(label, ms * MS)


def reader_time(visit: Visit, ms: int) -> datetime:
    """Return an instant in the zone of the reader's typed times, which is UTC without JavaScript."""
    return utc_datetime(ms).astimezone(zone(visit.param("tz", "UTC")))


def zone_field() -> Html:
    """Return the words that name the zone of a form's times, and its hidden field. dash.js sets both."""
    return html('Times are in <span id="zone">UTC</span><input type="hidden" name="tz" value="UTC">')
