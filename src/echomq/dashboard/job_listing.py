"""The rows of the Jobs page. A search goes on in the background, and the page shows what it has found so far."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from echomq.app.inspect.jobs import JobInfo, described
from echomq.app.inspect.row_words import short_why, state_word
from echomq.app.inspect.search import Search
from echomq.dashboard.job_filter import JobFilter
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import ROWS
from echomq.dashboard.read_cache import StillReadingError
from echomq.protocol.call import Plan
from echomq.protocol.views.job_details import Field
from echomq.protocol.views.job_view import LONG

_STEP: Final = 500
"""How many jobs a search looks at between two reports."""
_UNWATCHED_S: Final = 30.0
"""A search ends if no page has asked about it for so long."""
_CROWD: Final = 3
_CROWDED_S: Final = 3.0
"""The same among more than `_CROWD` searches, since they share one interpreter."""


class Row(NamedTuple):
    """A job, with the values that only a visitor's mask may turn into text."""

    job: JobInfo
    payload: Field
    result: Field
    state: str
    why: str


class Listing(NamedTuple):
    """A page of a search. `next` is the mark of the page after it."""

    rows: tuple[Row, ...] = ()
    next: str | None = None
    looked_at: int = 0
    searching: bool = True
    """Whether more rows may come."""


@dataclass(slots=True)
class _UnderWay:
    so_far: Listing = field(default_factory=Listing)
    asked_at: float = field(default_factory=time.monotonic)


def listing(visit: Visit, query: JobFilter) -> Listing:
    """Return a page of jobs, or its beginning while the search goes on."""
    queues, after, readings = visit.chosen_queues(), visit.param("after") or None, visit.readings
    key = ("jobs", visit.queue, query, after)

    def read() -> Plan[Listing]:
        search, generation = Search(queues, query, after), readings.generation
        mine = readings.under_way[key] = _UnderWay()
        rows: list[Row] = []
        try:
            while search.next and len(rows) < ROWS:
                until = mine.asked_at + (_CROWDED_S if len(readings.under_way) > _CROWD else _UNWATCHED_S)
                # After a change the rows so far may be wrong. The next request starts anew.
                if query.filters and (readings.generation != generation or time.monotonic() > until):
                    raise StillReadingError
                found = yield from search.take(ROWS - len(rows), _STEP)
                for info, job in zip((yield from described(found)), found, strict=True):
                    values = Field(job.payload_bytes, job.payload[:LONG]), Field(job.result_bytes, job.result[:LONG])
                    rows.append(Row(info, *values, state_word(job), short_why(job, info.why)))
                mine.so_far = Listing(tuple(rows), None, search.looked_at)
        finally:
            readings.under_way.pop(key, None)
        return Listing(tuple(rows), search.next, search.looked_at, searching=False)

    if not query.filters:
        return visit.read(key, read)
    if visit.preview or visit.patient:  # the one lacks most queues, and the other the app's mask
        return Listing()
    whole = visit.read_in_a_moment(key, read)
    if isinstance(under_way := readings.under_way.get(key), _UnderWay):
        under_way.asked_at = time.monotonic()
        return whole or under_way.so_far
    return whole or Listing()
