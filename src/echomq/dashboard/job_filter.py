"""The filter in an address, as a search. A list and the actions on it read the same one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from echomq.app.inspect.failures import group_key
from echomq.app.inspect.lanes import id_of_lane
from echomq.app.inspect.search import Query, places_of
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import digest
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView

FIELDS: Final = ("state", "queue", "name", "lane", "text", "error", "failure", "since", "parent")


@dataclass(frozen=True, slots=True)
class JobFilter(Query):
    """A query with the conditions that only the dashboard has."""

    failure: str = ""
    """The digest of a name and an error's first line: exactly one row of the failures page."""
    since_s: int | None = None
    parent: str = ""
    newest: str = ""
    """With `asked_ms`, this spares the jobs that were sent, or died, after the visitor was told a number."""
    asked_ms: int | None = None

    def matches(self, job: JobView) -> bool:
        if (self.newest and job.id > self.newest) or (self.parent and job.parent != self.parent):
            return False
        if job.state is State.DEAD:
            if self.asked_ms and (job.died_ms or 0) > self.asked_ms:
                return False
            if self.since_s and (job.dead_since_ms or 0) < (self.asked_ms or job.now_ms) - self.since_s * 1_000:
                return False
        if self.failure and self.failure != digest(*group_key(job)):
            return False
        return Query.matches(self, job)


def job_filter(visit: Visit) -> JobFilter:
    """Read the filter. With a mask only errors are searched, or hidden values could be guessed letter by letter."""
    state, name, lane, text, error = (visit.param(each) or None for each in ("state", "name", "lane", "text", "error"))
    return JobFilter(
        places_of([state] if state else []),
        names=(name,) if name else (),
        error=(error or text) if visit.mask else error,
        text=None if visit.mask else text,
        lane_id=id_of_lane(lane) if lane else None,
        reverse=state not in ("pending", "scheduled"),
        failure=visit.param("failure"),
        since_s=visit.number("since"),
        parent=visit.param("parent"),
        newest=visit.param("newest"),
        asked_ms=visit.number("asked"),
    )
