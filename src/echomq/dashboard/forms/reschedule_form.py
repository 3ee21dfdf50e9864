"""Rescheduling a job from the dashboard: the form for its new time, and the change itself."""

from __future__ import annotations

from typing import Final

from echomq.app.time_arguments import instant_ms, wait_ms
from echomq.dashboard.forms.fields import Field, reader_time, zone_field
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import short
from echomq.protocol.verbs.jobs import reschedule_job
from echomq.times.instants import is_span, parse_instant
from echomq.times.milliseconds import MS, parse_duration

_WHEN: Final = Field("when", "New time", ", such as tomorrow 9:00, 2027-01-04 9:00 or in 2h")


def question(visit: Visit) -> Question:
    body = html(
        "<p>{}, and a past time means now. A later time postpones the job's expiry by the same amount.</p>{}",
        zone_field(),
        _WHEN.draw(visit),
    )
    return Question(f"Reschedule {short(visit.param('id'))}", body, "Reschedule")


def perform(visit: Visit) -> Report:
    def parse(label: str, text: str) -> dict[str, int]:
        if is_span(span := text.removeprefix("in ")):
            return {"delay_ms": wait_ms(label, parse_duration(label, span) * MS)}
        return {"at_ms": instant_ms(label, parse_instant(label, text, reader_time(visit, visit.now_ms)))}

    job = visit.subject("job", visit.param("id"))
    if visit.mq.run(reschedule_job(visit.own_queue, visit.param("id"), **_WHEN.read(visit, parse))) is None:
        return Report(0, f"Nothing changed: {job} is not delayed or retrying.")
    return Report(1, f"Rescheduled {job}.")
