"""Rescheduling a job from the dashboard: the form for its new time, and the change itself."""

from __future__ import annotations

from typing import Final

from echomq.app.times import instant_ms
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import note, sentence
from echomq.identity.instants import is_span, parse_instant
from echomq.identity.text import cut
from echomq.identity.times import parse_duration, utc_datetime
from echomq.protocol.call import Call
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs.jobs import reschedule_job
from echomq.scheduling.time_zones import zone

ACTION: Final = "reschedule"
FIELDS: Final = ("when",)


def form(visit: Visit, mistake: str | None = None) -> Html:
    """Return the form's field, preceded by an error message if the submitted time was invalid."""
    return html(
        "{}<p>Times are in {}, and a past time means now. "
        "A later time postpones the job's expiry by the same amount.</p>"
        "<label><span>New time, such as tomorrow 9:00, 2027-01-04 9:00 or in 2h</span>"
        '<input name="when" value="{}" required autofocus></label>',
        mistake and note("Nothing was changed.", sentence(mistake)),
        visit.mq.tz,
        visit.param("when"),
    )


def mistake(visit: Visit) -> str | None:
    """Return the error message for the submitted form, or None if it is valid."""
    try:
        change(visit)
    except InvalidInputError as error:
        return cut(str(error), 600)
    return None


def change(visit: Visit) -> Call[int | None]:
    """Return the call that the submitted form describes, or raise `InvalidInputError`."""
    queue, job_id, text = visit.mq.queue_name(visit.param("queue")), visit.param("id"), visit.param("when")
    if is_span(span := text.strip().removeprefix("in ")):
        return reschedule_job(queue, job_id, delay_ms=parse_duration("the delay", span))
    now = utc_datetime(visit.now_ms).astimezone(zone(visit.mq.tz))
    return reschedule_job(queue, job_id, at_ms=instant_ms("when", parse_instant("the new time", text, now)))
