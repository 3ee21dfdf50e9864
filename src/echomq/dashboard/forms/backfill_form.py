"""Backfilling a schedule from the dashboard: the form for the time range, the confirmation, and sending the jobs."""

from __future__ import annotations

from typing import Final

from echomq.app.schedules.backfill import Backfill, planned, typed_ms
from echomq.app.schedules.registration import registered
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import field, moment, note, sentence, short
from echomq.identity.text import cut
from echomq.identity.times import utc_datetime
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import Admission
from echomq.protocol.schedule_store import ScheduleStore
from echomq.scheduling.time_zones import zone

ACTION: Final = "backfill-schedule"
FIELDS: Final = ("from", "to", "at_once")


def form(visit: Visit, mistake: InvalidInputError | None = None) -> Html:
    """Return the form's fields, preceded by an error message if the submitted values were invalid."""
    return html(
        "{}<p>This sends one job for each past scheduled time. "
        "Times are in {}, and a date without a time means the start of that day.</p>"
        '<label><span>From, such as 2026-03-01, monday 9:00 or 7d</span><input name="from" value="{}" '
        "autofocus></label>"
        "{}{}",
        mistake and note("Nothing was sent.", sentence(cut(str(mistake), 600))),
        _store_and_zone(visit)[1],
        visit.param("from"),
        field(visit, "to", "Until (exclusive)", ("now", "today")),
        field(visit, "at_once", "Jobs at once (1 by default; only if the schedule has no lane)"),
    )


def chosen(visit: Visit) -> Backfill:
    """Plan the backfill that the submitted form describes, or raise `InvalidInputError`."""
    store, tz = _store_and_zone(visit)
    now, at_once = utc_datetime(store.time(visit.now_ms)).astimezone(zone(tz)), visit.number("at_once")
    ends = typed_ms("the start", visit.param("from"), now), typed_ms("the end", visit.param("to"), now)
    found = visit.mq.run(planned(store, visit.param("name"), *ends, 1 if at_once is None else at_once))
    if not found.intervals:
        raise InvalidInputError("the schedule has no past scheduled times in that range")
    return found


def summary(found: Backfill) -> Html:
    """Describe the jobs that a backfill would send, for confirmation.

    Hidden fields carry the range as absolute times, since relative ones such as `now` and `7d` would shift before the
    user confirms.
    """
    first_ms, last_ms = found.intervals[0][1], found.intervals[-1][1]
    return html(
        "<p>The jobs start oldest first. "
        "A scheduled time is skipped if its job from an earlier backfill is still waiting or running.</p>"
        "<dl><dt>First time</dt><dd>{0}</dd><dt>Last time</dt><dd>{1}</dd><dt>Lane</dt><dd>{2}</dd>"
        '<dt>Jobs at once</dt><dd>{3}</dd></dl><input type="hidden" name="from" value="{4}">'
        '<input type="hidden" name="to" value="{5}"><input type="hidden" name="at_once" value="{6}">'
        '<input type="hidden" name="sure" value="1">',
        *(moment(utc_datetime(ms)) for ms in (first_ms, last_ms)),
        short(found.lane),
        "as many as the lane allows" if found.definition.group else found.at_once,
        *(utc_datetime(ms).isoformat() for ms in (first_ms, last_ms + 1)),
        found.at_once,
    )


def send(visit: Visit) -> int:
    """Send the jobs, and return how many are new."""
    answers = visit.mq.run(chosen(visit).send(events=visit.mq.events))
    return sum(answer.verdict is not Admission.DUPLICATE for answer in answers)


def _store_and_zone(visit: Visit) -> tuple[ScheduleStore, str]:
    """Return the schedule's store, and the time zone in which the form's times are interpreted."""
    mq, name = visit.mq, visit.param("name")
    store = ScheduleStore(mq.queue_name(visit.param("queue")), mq.ahead_ms)
    return store, registered(store.queue, name, mq.run(store.look(name)))[1].tz or mq.tz
