"""A queue summary for operators: totals that include lanes, why jobs are held back, and job names.

The plans here are read-only and run on blocking and async connectors.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from heapq import nsmallest
from typing import Final

from echomq.app.errors import EnvelopeError
from echomq.app.payload.encoding import Envelope, decode, name_in
from echomq.protocol.call import Plan
from echomq.protocol.views import failing_jobs, lane_view, queue_view
from echomq.protocol.views.failing_jobs import FailingJobs
from echomq.protocol.views.lane_view import LaneSample, LaneView
from echomq.protocol.views.queue_view import JobView, QueueView

__all__ = [
    "MANY_LANES",
    "HeldBack",
    "HoldReason",
    "QueueOverview",
    "WaitingJobs",
    "envelope_of",
    "job_name",
    "lanes_of",
    "name_in",
    "overview",
    "waiting_in_lanes",
]

MANY_LANES: Final = 1_000
"""A queue with more lanes than this may be summarized from a sample."""

_LANES_PER_CALL: Final = 200

_OLDEST_LANES: Final = 10
"""In how many lanes of each kind, those with the oldest ids, due times are read."""


def job_name(job: JobView) -> str | None:
    """Return the job's name, or None if its payload is not an envelope."""
    return name_in(job.payload, job.payload_bytes)


def envelope_of(payload: bytes) -> Envelope | str:
    """Return the payload's envelope, or the reason it cannot be read."""
    try:
        return decode(payload)
    except EnvelopeError as error:
        return str(error)


class HoldReason(Enum):
    """What keeps jobs from being claimed."""

    PAUSED = "paused"
    CEILING = "ceiling"
    RATE = "rate"
    LANE_PAUSED = "lane_paused"
    LANE_LIMIT = "lane_limit"


@dataclass(frozen=True, slots=True)
class HeldBack:
    """Pending jobs that cannot be claimed now, for one reason. `lanes` is 0 if the whole queue is held back."""

    why: HoldReason
    jobs: int
    lanes: int
    oldest: str | None
    names: tuple[str, ...] = field(default=(), compare=False)
    """Some of the lanes, those with the oldest jobs first."""


@dataclass(frozen=True, slots=True)
class WaitingJobs:
    """The pending jobs in a queue's lanes.

    `servable` and `oldest` cover the lanes that allow a claim; `holds` covers the others. If `estimated`, all of
    them come from a sample.
    """

    jobs: int = 0
    lanes: int = 0
    servable: int = 0
    oldest: str | None = None
    holds: tuple[HeldBack, ...] = ()
    estimated: bool = False
    due_ms: dict[str, int] = field(default_factory=dict)
    """For `oldest` and that of each hold: the earliest due time among the jobs that it stands for."""


@dataclass(frozen=True, slots=True)
class QueueOverview:
    """A queue as its operator sees it."""

    queue: str
    seen: QueueView
    in_lanes: WaitingJobs
    failing: FailingJobs = field(default_factory=FailingJobs)
    server_full: bool = False
    """Whether its server is too full to take a job. `overview` leaves that to its caller."""

    @property
    def pending(self) -> int:
        """The number of pending jobs, including those in lanes and those held back."""
        return self.seen.pending + self.in_lanes.jobs

    @property
    def _oldest_servable(self) -> str | None:
        known = [each for each in (self.seen.oldest_pending, self.in_lanes.oldest) if each is not None]
        return min(known, key=lambda each: (self._due_ms(each) or 0, each), default=None)

    @property
    def oldest(self) -> str | None:
        """The id of the oldest claimable job, or None if nothing can be claimed."""
        return self._oldest_servable if self.claimable else None

    @property
    def oldest_age_ms(self) -> int | None:
        """How long ago the oldest claimable job was due."""
        return self.age_ms(self.oldest)

    def age_ms(self, job_id: str | None) -> int | None:
        """Return how long `oldest`, or that of a hold, has been due by the server's clock. None for an invalid id."""
        due_ms = None if job_id is None else self._due_ms(job_id)
        return None if due_ms is None else max(0, self.seen.now_ms - due_ms)

    def _due_ms(self, job_id: str) -> int | None:
        known = self.seen.oldest_due_ms if job_id == self.seen.oldest_pending else self.in_lanes.due_ms.get(job_id)
        return known or queue_view.minted_ms(job_id)

    @property
    def servable(self) -> int:
        """How many jobs could be claimed now, ignoring the queue's pause, concurrency ceiling and rate limit."""
        return self.seen.pending + self.in_lanes.servable

    @property
    def _allowance(self) -> tuple[int, HoldReason | None]:
        """How many claims the queue allows now, and what limits that number."""
        seen, allowed, why = self.seen, self.servable, None
        if seen.paused:
            return 0, HoldReason.PAUSED
        ceiling, rate, period_ms = (seen.setting(name) for name in ("concurrency", "max", "period_ms"))
        if ceiling and ceiling > 0 and ceiling - seen.active < allowed:
            allowed, why = max(ceiling - seen.active, 0), HoldReason.CEILING
        # A rate window that never resets was written by another client; the next claim discards it.
        endless = seen.rate_whole_in_ms == 0
        if rate and rate > 0 and period_ms and period_ms > 0 and not endless and rate - seen.rate_spent < allowed:
            allowed, why = max(rate - seen.rate_spent, 0), HoldReason.RATE
        return allowed, why

    @property
    def claimable(self) -> int:
        """How many jobs can be claimed now."""
        return self._allowance[0]

    @property
    def holds(self) -> tuple[HeldBack, ...]:
        """The jobs that cannot be claimed now, grouped by reason, queue-wide reasons first."""
        allowed, why = self._allowance
        blocked = why is not None and allowed == 0 and self.servable > 0
        return (
            (HeldBack(why, self.servable, 0, self._oldest_servable),) if blocked and why else ()
        ) + self.in_lanes.holds

    @property
    def late_ms(self) -> int:
        """How long a scheduled job or a schedule has been overdue, or 0.

        A job scheduled for a time before its creation counts as due from its creation. Schedules rest during a pause.
        """
        seen = self.seen
        heads = [head for head in (seen.repeat_head_ms, seen.cron_head_ms) if head is not None and not seen.paused]
        if seen.schedule_head_ms is not None:
            minted = queue_view.minted_ms(seen.schedule_head) if seen.schedule_head else None
            heads.append(max(seen.schedule_head_ms, minted or 0))
        return max((seen.now_ms - max(head, 0) for head in heads if head <= seen.now_ms), default=0)

    @property
    def lapsed_ms(self) -> int:
        """How long ago the oldest unrecovered lease lapsed, or 0."""
        head = self.seen.active_head_ms
        return 0 if head is None else max(0, self.seen.now_ms - head)

    @property
    def dead_warning(self) -> str | None:
        """If dead jobs pile up, a sentence with their number and the command that bounds them."""
        return queue_view.dead_warning(self.queue, self.seen.dead) if self.seen.dead_pile_up else None

    @property
    def waits(self) -> bool:
        """Whether a worker would have something to do now."""
        return self.servable > 0 or self.late_ms > 0 or self.lapsed_ms > 0 or self.seen.outbox > 0

    @property
    def unserved(self) -> bool:
        """Whether jobs wait, nobody has paused the queue, and no live worker serves it."""
        return self.waits and not self.seen.paused and self.seen.workers_alive == 0


def lanes_of(queue: str, *, waiting: bool = False) -> Plan[tuple[LaneView, ...]]:
    """Read every lane's counts, in batches. With `waiting`, read only lanes that may have pending jobs."""
    groups = yield from lane_view.lane_groups(queue, waiting=waiting)
    found: list[LaneView] = []
    for start in range(0, len(groups), _LANES_PER_CALL):
        found += yield lane_view.lanes(queue, groups[start : start + _LANES_PER_CALL])
    return tuple(found)


def waiting_in_lanes(queue: str) -> Plan[WaitingJobs]:
    """Summarize the pending jobs in all of a queue's lanes."""
    groups = yield from lane_view.lane_groups(queue, waiting=True)
    found: list[LaneView] = []
    for start in range(0, len(groups), _LANES_PER_CALL):
        found += yield lane_view.depths(queue, groups[start : start + _LANES_PER_CALL])
    reasons = (None, HoldReason.LANE_PAUSED, HoldReason.LANE_LIMIT)
    kinds = (tuple(lane for lane in found if _why_held(lane) is why) for why in reasons)
    return (yield from _summary(queue, [LaneSample(lanes, len(lanes)) for lanes in kinds if lanes]))


def _why_held(lane: LaneView) -> HoldReason | None:
    return None if lane.servable else HoldReason.LANE_PAUSED if lane.paused else HoldReason.LANE_LIMIT


def _summary(queue: str, samples: Sequence[LaneSample]) -> Plan[WaitingJobs]:
    """Add up samples, each of lanes that are held for the same reason, or not at all."""
    depths = [_total([lane.depth for lane in each.lanes], each.of) for each in samples]
    due_ms: dict[str, int] = {}
    names: dict[HoldReason | None, tuple[str, ...]] = {}
    for sample in samples:
        if heads := nsmallest(_OLDEST_LANES, ((lane.oldest, lane.group) for lane in sample.lanes if lane.oldest)):
            read: Sequence[LaneView] = yield lane_view.lanes(queue, [group for _, group in heads])
            names[_why_held(sample.lanes[0])] = tuple(lane.text or lane.group for lane in read)
            if times := [lane.oldest_due_ms for lane in read if lane.oldest_due_ms]:
                due_ms[heads[0][0]] = min(times)
    return WaitingJobs(
        due_ms=due_ms,
        jobs=sum(depths),
        lanes=sum(each.of for each in samples),
        servable=sum(_total([lane.servable for lane in each.lanes], each.of) for each in samples),
        oldest=_oldest(lane for each in samples for lane in each.lanes if lane.servable),
        holds=tuple(
            HeldBack(why, jobs, each.of, _oldest(each.lanes), names.get(why, ()))
            for each, jobs in zip(samples, depths, strict=True)
            if (why := _why_held(each.lanes[0]))
        ),
    )


def _total(counts: list[int], lanes: int) -> int:
    """Extend the sampled counts to all lanes. The largest counts only for itself: one tenant may dwarf the rest."""
    usual = sorted(counts)[:-1] or counts
    return sum(counts) + (lanes - len(counts)) * sum(usual) // len(usual)


def _oldest(lanes: Iterable[LaneView]) -> str | None:
    return min((lane.oldest for lane in lanes if lane.oldest), default=None)


def overview(queue: str, *, seen: QueueView | None = None, sample: int | None = None) -> Plan[QueueOverview]:
    """Summarize a queue, including its lanes. Passing a view that was just read saves a call.

    With `sample`, only that many lanes of each kind are read if there are more than `MANY_LANES`.
    """
    found: QueueView = seen if seen is not None else (yield queue_view.queue(queue))
    if sample is not None and found.lane_entries > MANY_LANES:
        samples = yield from lane_view.samples(queue, sample)
        in_lanes = replace((yield from _summary(queue, samples)), estimated=True)
    else:
        in_lanes = (yield from waiting_in_lanes(queue)) if found.lane_entries else WaitingJobs()
    return QueueOverview(queue, found, in_lanes, (yield from failing_jobs.summary(queue, found.failing_entries)))
