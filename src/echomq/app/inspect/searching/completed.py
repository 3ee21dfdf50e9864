"""Lists the completed jobs of several queues in one merged order. Also defines the hint shown if none are kept."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.searching.time_range import TimeRange
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.views import job_walk
from echomq.protocol.views.job_view import Cut, JobView
from echomq.protocol.views.job_walk import START, Batch, Mark

BYTES_A_JOB: Final = 430
"""The bytes that `keep_info` adds to the result of a job with a few small arguments (see `bench/completed.py`)."""

HOW_TO_KEEP: Final = "EchoMQ(keep_info=True, result_ttl=timedelta(days=7))"
NONE_KEPT: Final = (
    "Completed jobs are listed only if keep_info is set, and only while their result is kept: an hour by default. "
    f"A job with small arguments then uses about {BYTES_A_JOB} more bytes. To keep them for a week, use"
)
NONE_KEPT_HINT: Final = f"{NONE_KEPT} {HOW_TO_KEEP}"


def any_kept(queues: Sequence[str]) -> Plan[bool]:
    """Whether any of the queues has a list of completed jobs."""
    return any((yield from together(one(job_walk.may_have_jobs(queue, "completed")) for queue in queues)))


class CompletedWalk:
    """Reads the completed jobs of several queues as one list, ordered by end time.

    The position in that list (a `Mark`) is an end time and a job id, so one position serves for all the queues.
    """

    def __init__(self, queues: Sequence[str], after: Mark, times: TimeRange, cut: Cut, *, newest_first: bool) -> None:
        first, last = (times.until, times.since) if newest_first else (times.since, times.until)
        self.mark = after
        self._sign = -1 if newest_first else 1
        self._last_ms = last.ms if last else None
        self._cut = cut
        self._skips_unreadable = len(queues) > 1
        # A new listing starts at the edge of the time range. The empty id sorts before every other id, so this position
        # comes before all jobs that ended in that millisecond.
        start = (str(first.ms + newest_first), b"") if first and after == START else after
        self._to_read = dict.fromkeys(queues, start)
        self._read: dict[str, tuple[deque[tuple[Mark, JobView]], Mark | None]] = {}
        self._heads: list[tuple[float, tuple[int, ...], str]] = []

    def read(self, count: int) -> Plan[Batch]:
        """Return up to `count` jobs. Stops early when a queue's buffered jobs run out and it has to be read again."""
        yield from self._fill(count)
        jobs: list[tuple[Mark, JobView]] = []
        while self._heads and not self._to_read and len(jobs) < count:
            queue = heapq.heappop(self._heads)[2]
            mark, job = self._read[queue][0].popleft()
            if self._last_ms is not None and self._sign * (float(mark[0]) - self._last_ms) > 0:
                return Batch(jobs, None)
            jobs.append((mark, job))
            self.mark = mark
            self._push_head(queue)
        return Batch(jobs, self.mark if self._heads or self._to_read else None)

    def _fill(self, count: int) -> Plan[None]:
        marks, self._to_read = self._to_read, {}
        share = -(-count // max(len(marks), 1))
        batches = yield from together(
            or_refusal(job_walk.read(queue, "completed", mark, count=share, reverse=self._sign < 0, cut=self._cut))
            for queue, mark in marks.items()
        )
        for queue, batch in zip(marks, batches, strict=True):
            if not isinstance(batch, ServerError):
                self._read[queue] = deque(batch.jobs), batch.next
                self._push_head(queue)
            elif not self._skips_unreadable:
                raise batch

    def _push_head(self, queue: str) -> None:
        jobs, more = self._read[queue]
        if jobs:
            score, job_id = jobs[0][0]
            heapq.heappush(self._heads, (self._sign * float(score), tuple(self._sign * b for b in job_id), queue))
        elif more:
            self._to_read[queue] = more
