"""Backfilling a schedule from the dashboard: the form for the time range, the confirmation, and sending the jobs."""

from __future__ import annotations

from typing import Final

from echomq.app.schedules.backfill import Backfill, planned, typed_ms
from echomq.dashboard.forms.fields import Field, reader_time, whole_number, zone_field
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.markup import html, join
from echomq.dashboard.page_context import FieldError, Visit, errors_of_field
from echomq.dashboard.page_parts import hidden, moment, short
from echomq.helpers.text import counted
from echomq.protocol.replies import Admission
from echomq.protocol.schedule_store import ScheduleStore
from echomq.times.milliseconds import utc_datetime

_FROM: Final = Field("from", "From", ", such as 2026-03-01, monday 9:00 or 7d")
_UNTIL: Final = Field("to", "Until", " (exclusive; now by default)", ("now", "today"))
_AT_ONCE: Final = Field("at_once", "Jobs at once", " (1 by default; only if the schedule has no lane)")


def question(visit: Visit) -> Question:
    body = html(
        "<p>This sends one job for each past scheduled time. "
        "{}, and a date without a time means the start of that day.</p>{}",
        zone_field(),
        join(field.draw(visit) for field in (_FROM, _UNTIL, _AT_ONCE)),
    )
    return Question(f"Backfill {short(visit.param('name'))}", body, "Preview")


def confirmation(visit: Visit) -> Question:
    """Describe the jobs that the backfill would send.

    Hidden fields carry the range as absolute times, since relative ones such as `now` and `7d` would shift before the
    user confirms.
    """
    found = _chosen(visit)
    first_ms, last_ms = found.intervals[0][1], found.intervals[-1][1]
    body = html(
        "<p>The jobs start oldest first. "
        "A scheduled time is skipped if its job from an earlier backfill is still waiting or running.</p>"
        "<dl><dt>First time</dt><dd>{}</dd><dt>Last time</dt><dd>{}</dd><dt>Lane</dt><dd>{}</dd>"
        "<dt>Jobs at once</dt><dd>{}</dd></dl>{}",
        *(moment(utc_datetime(ms)) for ms in (first_ms, last_ms)),
        short(found.lane),
        "as many as the lane allows" if found.definition.group else found.at_once,
        hidden([("from", utc_datetime(first_ms).isoformat()), ("to", utc_datetime(last_ms + 1).isoformat())]),
    )
    yes = f"Send {counted(len(found.intervals), 'job')}"
    return Question(f"{yes} for {short(found.name)}?", body, yes)


def perform(visit: Visit) -> Report:
    answers = visit.mq.run(_chosen(visit).send(events=visit.mq.events))
    count = sum(answer.verdict is not Admission.DUPLICATE for answer in answers)
    message = f"Sent {counted(count, 'job')} for past times of {visit.subject('schedule')}."
    if skipped := len(answers) - count:
        message += f" {counted(skipped, 'time')} already had a job that is waiting or running."
    return Report(count, message)


def _chosen(visit: Visit) -> Backfill:
    """Plan the backfill that the submitted form describes."""
    store = ScheduleStore(visit.own_queue, visit.mq.ahead_ms)
    now = reader_time(visit, store.time(visit.now_ms))
    start_ms = _FROM.read(visit, lambda label, text: typed_ms(label, text, now))
    end_ms = _UNTIL.read(visit, lambda label, text: typed_ms(label, text or "now", now))
    at_once = _AT_ONCE.read(visit, whole_number) or 1
    with errors_of_field(_UNTIL.name):
        found = visit.mq.run(planned(store, visit.param("name"), start_ms, end_ms, at_once))
    if not found.intervals:
        raise FieldError(_FROM.name, "the schedule has no past scheduled times in that range")
    return found
