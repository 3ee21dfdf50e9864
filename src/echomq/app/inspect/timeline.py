"""`Timeline`: what a queue has pending, and what comes due in the next 24 hours."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, Literal

from echomq.app.inspect.queues import queue_info
from echomq.app.inspect.search import Query, Search
from echomq.app.payload.encoding import name_in
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, together
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import State
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.views import job_walk, schedule_view
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.schedule_view import SchedulePage, ScheduleView
from echomq.scheduling.coming_runs import coming_runs

DAY_MS: Final = 86_400_000
MOST_PENDING: Final = 40
MOST_MARKS: Final = 200
"""How many scheduled jobs are listed, and how many occurrences. The rest is only counted."""

_SPAN_MS: Final = 900_000


@dataclass(frozen=True, slots=True)
class ComingRun:
    """A coming run of a schedule. `left` is how many more `max_runs` allows, including this one."""

    schedule: str
    job: str | None
    due_ms: int
    definition: ScheduleDefinition
    left: int | None


@dataclass(frozen=True, slots=True)
class Unlisted:
    """Scheduled jobs or occurrences that come due in a span of time. `count` is None if it is unknown."""

    kind: Literal["job", "slot"]
    from_ms: int
    until_ms: int
    count: int | None


@dataclass(slots=True)
class Timeline:
    """`jobs` has the first pending jobs outside lanes, then the first scheduled ones. `pending` counts all."""

    now_ms: int
    pending: int
    paused: bool
    jobs: list[JobView] = field(default_factory=list)
    occurrences: list[ComingRun] = field(default_factory=list)
    unlisted: list[Unlisted] = field(default_factory=list)

    @property
    def end_ms(self) -> int:
        return self.now_ms + DAY_MS


def timeline(queue: str) -> Plan[Timeline]:
    """Read a queue's next 24 hours, with an effort that does not grow with the queue."""
    pages = yield from together(
        schedule_view.first_schedules(queue, MOST_MARKS // 2, cron=cron) for cron in (False, True)
    )
    info = yield from queue_info(queue)
    line = Timeline(pages[0].now_ms, info.pending, info.paused)
    pending = yield from Search([queue], Query(("pending",))).take(MOST_PENDING)
    found = yield from Search([queue], Query(("scheduled",))).take(MOST_MARKS + 1)
    coming = [job for job in found if job.at_ms is not None and job.at_ms <= line.end_ms]
    line.jobs = [job for job in pending if job.state is State.PENDING] + coming[:MOST_MARKS]
    if len(coming) > MOST_MARKS:
        line.unlisted += yield from _count_the_rest(queue, max(coming[-1].at_ms or 0, line.now_ms), line.end_ms)
    _add_occurrences(line, pages)
    return line


def _count_the_rest(queue: str, from_ms: int, end_ms: int) -> Plan[list[Unlisted]]:
    times = [from_ms, *range((from_ms // _SPAN_MS + 1) * _SPAN_MS, end_ms, _SPAN_MS), end_ms]
    totals = yield from together(one(job_walk.due_by(queue, at_ms)) for at_ms in times)
    spans = pairwise([(from_ms, MOST_MARKS), *zip(times, totals, strict=True)])
    return [Unlisted("job", start, end, after - before) for (start, before), (end, after) in spans if after > before]


def _add_occurrences(line: Timeline, pages: list[SchedulePage]) -> None:
    """Let the schedules take turns, so that a frequent one does not crowd out a nightly one."""
    turns = deque(_occurrences(view, line) for page in pages for view in page.recurrences)
    while turns:
        runs = turns.popleft()
        if (run := next(runs, None)) is None:
            continue
        if len(line.occurrences) < MOST_MARKS:
            line.occurrences.append(run)
            turns.append(runs)
        else:
            line.unlisted.append(_runs_from(run, line.end_ms))
    for page in pages:
        last_ms = page.recurrences[-1].next_ms if 0 < len(page.recurrences) < page.total else None
        if last_ms is not None and last_ms <= line.end_ms:
            line.unlisted.append(Unlisted("slot", last_ms, line.end_ms, None))


def _runs_from(run: ComingRun, end_ms: int) -> Unlisted:
    every_ms, end_ms = run.definition.every_ms, max(min(run.definition.end_ms or end_ms, end_ms), run.due_ms)
    if run.definition.after_end:
        return Unlisted("slot", run.due_ms, run.due_ms, 1)
    if every_ms is None or run.definition.exclude:
        return Unlisted("slot", run.due_ms, end_ms, None)
    count = (end_ms - run.due_ms) // every_ms + 1
    count = min(count, run.left or count)
    return Unlisted("slot", run.due_ms, run.due_ms + (count - 1) * every_ms, count)


def _occurrences(view: ScheduleView, line: Timeline) -> Iterator[ComingRun]:
    """Yield a schedule's runs up to the end of the line. However many it has missed, they count as one."""
    entry = view.parsed()
    if (definition := entry.definition) is None:
        return
    job = name_in(view.template, view.template_bytes)
    left = None if definition.max_runs is None else definition.max_runs - entry.history.runs
    try:
        for n, due_ms in enumerate(coming_runs(entry, line.now_ms)):
            if due_ms > line.end_ms:
                return
            yield ComingRun(view.name, job, due_ms, definition, None if left is None else left - n)
    except InvalidInputError:  # this host lacks the zone, so only the next run is known
        if view.next_ms is not None and view.next_ms <= line.end_ms:
            yield ComingRun(view.name, job, view.next_ms, definition, left)
