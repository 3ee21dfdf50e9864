"""The rows of the Jobs page. A search runs in the background, while the page shows the matches found so far.

So during a search, the mask is called in a separate thread, outside any request.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from echomq.app.inspect.jobs import JobInfo, described
from echomq.app.inspect.searching.search import Search
from echomq.app.inspect.why_waiting.row_words import short_why, state_word
from echomq.dashboard.job_filter import JobFilter
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import ROWS
from echomq.dashboard.read_cache import StillReadingError
from echomq.protocol.call import Plan
from echomq.protocol.views.job_details import Field
from echomq.protocol.views.job_view import LONG

_STEP: Final = 500
"""How many jobs a search scans between progress updates."""
_IDLE_TIMEOUT_S: Final = 30.0
"""A search is abandoned if no request has polled it for this many seconds."""
_MANY_SEARCHES: Final = 3
_BUSY_TIMEOUT_S: Final = 3.0
"""The shorter idle timeout that applies while many searches are running.

Searches compete for the GIL, so one that nobody is polling slows down the others.
"""


class Row(NamedTuple):
    """A listed job, with its raw payload and result, which must pass through the mask before they are displayed."""

    job: JobInfo
    payload: Field
    result: Field
    state: str
    why: str


class Listing(NamedTuple):
    """One page of search results. `next` is the cursor for the following page."""

    rows: tuple[Row, ...] = ()
    next: str | None = None
    looked_at: int = 0
    searching: bool = True
    """Whether the search is still running, so that more rows may follow."""


@dataclass(slots=True)
class _RunningSearch:
    so_far: Listing = field(default_factory=Listing)
    asked_at: float = field(default_factory=time.monotonic)


def listing(visit: Visit, query: JobFilter) -> Listing:
    """Return a page of jobs, or the rows found so far if the search is still running."""
    queues, after, readings = visit.chosen_queues(), visit.param("after") or None, visit.readings
    key = ("jobs", visit.queue, query, after)

    def read() -> Plan[Listing]:
        search, generation = Search(queues, query, after), readings.generation
        progress = readings.under_way[key] = _RunningSearch()
        rows: list[Row] = []
        try:
            while search.next and len(rows) < ROWS:
                until = progress.asked_at + (
                    _BUSY_TIMEOUT_S if len(readings.under_way) > _MANY_SEARCHES else _IDLE_TIMEOUT_S
                )
                # Stop if nobody is polling, or if an action may have invalidated the rows so far. The next request
                # starts a new search.
                if query.filters and (readings.generation != generation or time.monotonic() > until):
                    raise StillReadingError
                found = yield from search.take(ROWS - len(rows), _STEP)
                for info, job in zip((yield from described(found)), found, strict=True):
                    values = Field(job.payload_bytes, job.payload[:LONG]), Field(job.result_bytes, job.result[:LONG])
                    why = short_why(job, info.internal_explanation).without_utc
                    rows.append(Row(info, *values, state_word(job), why or ""))
                progress.so_far = Listing(tuple(rows), None, search.looked_at)
        finally:
            readings.under_way.pop(key, None)
        return Listing(tuple(rows), search.next, search.looked_at, searching=False)

    if not query.filters:
        return visit.read(key, read)
    # Don't start a search while rendering a preview, which covers only a few queues. Nor while rendering in the
    # background to warm the cache (`patient`), which is done without the app's mask.
    if visit.preview or visit.patient:
        return Listing()
    whole = visit.read_in_a_moment(key, read)
    if isinstance(under_way := readings.under_way.get(key), _RunningSearch):
        under_way.asked_at = time.monotonic()
        return whole or under_way.so_far
    return whole or Listing()
