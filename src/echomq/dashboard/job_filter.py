"""The filter in an address, as a search. A list and the actions on it read the same one."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from echomq.app.inspect.failures import group_key
from echomq.app.inspect.lanes import id_of_lane
from echomq.app.inspect.search import Query, places_of
from echomq.app.inspect.time_range import ANY_TIME, TimeRange, typed_range
from echomq.app.inspect.waits import checked_wait
from echomq.dashboard.arguments import writer
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import digest, field
from echomq.identity.times import instant
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView
from echomq.scheduling.time_zones import zone

FIELDS: Final = (
    "state",
    "queue",
    "name",
    "lane",
    "text",
    "error",
    "failure",
    "since",
    "until",
    "tz",
    "parent",
    "waits_for",
)


@dataclass(frozen=True, slots=True)
class JobFilter(Query):
    """A query with the conditions that only the dashboard has."""

    failure: str = ""
    """The digest of a `group_key`: exactly one row of the failures page."""
    parent: str = ""
    newest: str = ""
    """With `asked_ms`, this spares the jobs that were sent, or ended, after the visitor was told a number."""
    asked_ms: int | None = None

    @property
    def filters(self) -> bool:
        return bool(self.failure or self.parent) or super(JobFilter, self).filters

    def matches(self, job: JobView) -> bool:
        if (self.newest and job.id > self.newest) or (self.parent and job.parent != self.parent):
            return False
        if self.asked_ms and ((job.died_ms if job.state is State.DEAD else job.finished_ms) or 0) > self.asked_ms:
            return False
        if self.failure and self.failure != digest(*group_key(job)):
            return False
        return Query.matches(self, job)


def job_filter(visit: Visit) -> JobFilter:
    """Read the filter. Text is looked for after the mask, or hidden values could be guessed letter by letter."""
    state, name, lane, text, error = (visit.param(each) or None for each in ("state", "name", "lane", "text", "error"))
    return JobFilter(
        places_of([state] if state else []),
        names=(name,) if name else (),
        error=error,
        text=text,
        writer=writer(visit),
        lane_id=id_of_lane(lane) if lane else None,
        reverse=state not in ("pending", "scheduled"),
        waits_for=checked_wait("the wait", visit.param("waits_for") or None),
        failure=visit.param("failure"),
        times=chosen_times(visit),
        parent=visit.param("parent"),
        newest=visit.param("newest"),
        asked_ms=visit.number("asked"),
    )


def chosen_times(visit: Visit) -> TimeRange:
    """Read `since` and `until` in the zone `tz`, as they were when the visitor was asked. A number is seconds ago."""
    since, until = (f"{text}s" if text.isdecimal() else text or None for text in map(visit.param, ("since", "until")))
    if since is None and until is None:
        return ANY_TIME
    asked_ms = visit.number("asked")
    now = (instant(asked_ms) or datetime.now(UTC)).astimezone(zone(visit.param("tz", "UTC")))
    times = typed_range(since, until, now)
    return times.fixed(asked_ms) if asked_ms else times


def time_fields(visit: Visit) -> Html:
    """Return the fields for `chosen_times`. The browser fills in its zone; without scripts that is UTC."""
    return html(
        '{}{}<input type="hidden" name="tz" value="{}">',
        field(visit, "since", "Since", ("1h", "12h", "24h", "7d", "today", "yesterday", "yesterday 18:00")),
        field(visit, "until", "Until", ("1h", "yesterday", "today 6:00")),
        visit.param("tz"),
    )
