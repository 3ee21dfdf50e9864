"""`Timeline`: the jobs and schedule runs that are due in a queue in the next 24 hours."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, takewhile
from typing import Final, NamedTuple

from echomq.app.inspect.queues import QueueInfo
from echomq.app.inspect.searching.search import Query, Search
from echomq.app.schedules.schedule_handle import ScheduleInfo, info_of_view
from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.composition import of_readable, one, together
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import State
from echomq.protocol.schedule_records import ScheduleDefinition, ScheduleKind, ScheduleRecord
from echomq.protocol.views import job_view, job_walk, schedule_view
from echomq.protocol.views.job_view import Cut, JobView
from echomq.protocol.views.schedule_view import SchedulePage
from echomq.timetables.coming_runs import coming_runs

DAY_MS: Final = 86_400_000
MOST_PENDING: Final = 40
MOST_MARKS: Final = 200
"""The most scheduled jobs to list across all queues, and also the most schedule runs. Any others are only counted."""

_SPAN_MS: Final = 900_000


class Part(NamedTuple):
    """A queue to show in a timeline, and which of its schedules to read.

    `schedules` is a range of positions in the list of the queue's schedules. That list has the schedules with a plain
    interval first and then the others, and each group is sorted by next run.
    """

    queue: QueueInfo
    schedules: range


@dataclass(frozen=True, slots=True)
class Unlisted:
    """How many scheduled jobs or runs are due in a time span but are not listed. `count` is None if unknown."""

    from_ms: int
    until_ms: int
    count: int | None


@dataclass(slots=True)
class ComingRuns:
    """The due times of a schedule's upcoming runs. If several runs are overdue, they are listed as one."""

    schedule: ScheduleInfo
    record: ScheduleRecord
    most_pending: int | None
    """How many of the schedule's upcoming runs would become pending if no worker claimed any. None means all."""
    due_ms: list[int] = field(default_factory=list)
    unlisted: list[Unlisted] = field(default_factory=list)


@dataclass(slots=True)
class Timeline:
    """A queue's upcoming jobs and schedule runs.

    `jobs` has the scheduled jobs that are due soonest. If the timeline shows only this queue, `jobs` begins with the
    first few pending jobs that are not in a lane.
    """

    queue: QueueInfo
    now_ms: int
    schedules: list[ComingRuns]
    jobs: list[JobView] = field(default_factory=list)
    unlisted: list[Unlisted] = field(default_factory=list)

    @property
    def end_ms(self) -> int:
        return self.now_ms + DAY_MS


def timelines(parts: Sequence[Part]) -> Plan[list[Timeline]]:
    """Read the next 24 hours of a few queues. The cost does not grow with the size of the queues."""
    sharing = max(sum(part.queue.scheduled > 0 for part in parts), 1)
    lines = yield from of_readable([_timeline(part, sharing, alone=len(parts) == 1) for part in parts])
    _add_occurrences(lines)
    return lines


def _timeline(part: Part, sharing: int, *, alone: bool) -> Plan[list[Timeline]]:
    queue, most = part.queue.name, MOST_MARKS // sharing
    if part.queue.error:
        return [Timeline(part.queue, (yield discovery.clock(queue)), [])]
    line = Timeline(part.queue, *(yield from _schedules(queue, part.schedules, fires=bool(part.queue.workers))))
    pending = (yield from Search([queue], Query(("pending",))).take(MOST_PENDING)) if alone else []
    found = yield from Search([queue], Query(("scheduled",))).take(most + 1)
    coming = [job for job in found if job.at_ms is not None and job.at_ms <= line.end_ms]
    line.jobs = [job for job in pending if job.state is State.PENDING] + coming[:most]
    if len(coming) > most:
        from_ms = max(coming[-1].at_ms or 0, line.now_ms)
        line.unlisted = yield from _count_unlisted(queue, most, from_ms, line.end_ms, _SPAN_MS * sharing)
    return [line]


def _schedules(queue: str, places: range, *, fires: bool) -> Plan[tuple[int, list[ComingRuns]]]:
    """Return the server's time and the schedules, sorted by name, with their runs not yet filled in.

    Workers create the runs, so none becomes pending unless the queue has a worker that `fires` its schedules.
    """
    plain: SchedulePage = yield schedule_view.schedule_page(queue, first=places.start, count=len(places))
    found = [(ScheduleKind.REPEAT, view) for view in plain.recurrences]
    if count := len(places) - len(found):
        first = max(places.start - plain.total, 0)
        others: SchedulePage = yield schedule_view.schedule_page(queue, cron=True, first=first, count=count)
        found += [(ScheduleKind.CRON, view) for view in others.recurrences]
    schedules: list[ComingRuns] = []
    for kind, view in sorted(found, key=lambda pair: pair[1].name):
        info = info_of_view(queue, kind, view, plain.now_ms)
        schedules.append(ComingRuns(info, view.parsed(), (yield from _most_pending(info)) if fires else 0))
    return plain.now_ms, schedules


def _most_pending(schedule: ScheduleInfo) -> Plan[int | None]:
    """Return how many more runs of the schedule can become pending, or None if there is no limit.

    A schedule whose runs cannot overlap has at most one waiting run, which may exist already.
    """
    options = schedule.definition
    if options is None or (options.overlap == "allow" and not (options.dedup and not options.dedup_ms)):
        return None
    last: list[JobView] = yield job_view.jobs(schedule.queue, [schedule.last_id or ""], Cut(20, 0))
    return 0 if last[0].state in (State.PENDING, State.SCHEDULED) else 1


def _count_unlisted(queue: str, listed: int, from_ms: int, end_ms: int, span_ms: int) -> Plan[list[Unlisted]]:
    times = [from_ms, *range((from_ms // span_ms + 1) * span_ms, end_ms, span_ms), end_ms]
    totals = yield from together(one(job_walk.due_by(queue, at_ms)) for at_ms in times)
    spans = pairwise([(from_ms, listed), *zip(times, totals, strict=True)])
    return [Unlisted(start, end, after - before) for (start, before), (end, after) in spans if after > before]


def _add_occurrences(lines: Sequence[Timeline]) -> None:
    """Add runs to the schedules in round-robin order, so that a frequent schedule does not crowd out a nightly one."""
    firing = [(schedule, line) for line in lines if not line.queue.paused for schedule in line.schedules]
    turns, listed = deque((schedule, line, _occurrences(schedule.record, line)) for schedule, line in firing), 0
    while turns:
        runs, line, times = turn = turns.popleft()
        if (due_ms := next(times, None)) is None:
            continue
        if listed < MOST_MARKS:
            runs.due_ms.append(due_ms)
            turns.append(turn)
            listed += 1
        elif definition := runs.record.definition:
            done = runs.record.history.runs + len(runs.due_ms)
            runs.unlisted.append(_runs_from(definition, done, due_ms, line.end_ms))


def _runs_from(timing: ScheduleDefinition, done: int, due_ms: int, end_ms: int) -> Unlisted:
    every_ms, end_ms = timing.every_ms, max(min(timing.end_ms or end_ms, end_ms), due_ms)
    if every_ms is None or timing.exclude:
        return Unlisted(due_ms, end_ms, None)
    count = (end_ms - due_ms) // every_ms + 1
    count = count if timing.max_runs is None else min(count, timing.max_runs - done)
    return Unlisted(due_ms, due_ms + (count - 1) * every_ms, count)


def _occurrences(record: ScheduleRecord, line: Timeline) -> Iterator[int]:
    try:
        yield from takewhile(lambda due_ms: due_ms <= line.end_ms, coming_runs(record, line.now_ms))
    except InvalidInputError:  # this host lacks the zone, so only the next run is known
        if record.next_ms is not None and record.next_ms <= line.end_ms:
            yield record.next_ms
