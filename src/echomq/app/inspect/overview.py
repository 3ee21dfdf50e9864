"""A queue summary for operators: totals that include lanes, why jobs are held back, and job names.

The queries here are read-only and run on blocking and async connectors.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum
from heapq import nsmallest
from typing import Final

from echomq.app.errors import EnvelopeError
from echomq.app.inspect.trouble import trouble_in
from echomq.app.payload.encoding import Envelope, decode, name_in
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.views import blocked_schedules, declined_view, failing_jobs, lane_view, queue_view
from echomq.protocol.views.blocked_schedules import BlockedSchedule
from echomq.protocol.views.declined_view import NO_DECLINED_JOBS, DeclinedJobs
from echomq.protocol.views.failing_jobs import FailingJobs
from echomq.protocol.views.job_view import JobView
from echomq.protocol.views.lane_view import LaneSample, LaneView
from echomq.protocol.views.queue_view import QueueView, minted_ms
from echomq.times.milliseconds import instant

MANY_LANES: Final = 1_000
"""A queue with more lanes than this may be summarized from a sample."""

_OLDEST_LANES: Final = 10
"""How many lanes to read in detail, to find the earliest due time in a group of lanes with the same `HoldReason`.

The lanes with the oldest job ids are chosen.
"""

_OPENS_SOON_MS: Final = 60_000
"""If a rate limit lets a waiting job start within this time, the queue still needs a worker."""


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
    """A reason why jobs cannot be claimed."""

    PAUSED = "paused"
    CEILING = "ceiling"
    RATE = "rate"
    LANE_PAUSED = "lane_paused"
    LANE_LIMIT = "lane_limit"
    LANE_RATE = "lane_rate"
    LANE_TIMED_PAUSE = "lane_timed_pause"
    LANE_RETRY = "lane_retry"
    LANE_ORDER = "lane_order"
    """An ordered lane waits for a job that has not failed, but is delayed."""


def room(seen: QueueView) -> dict[HoldReason, int]:
    """Return how many claims each of a queue's own limits allows now, as `rate_ceiling_pause.lua` does."""
    limits, found = seen.settings, {HoldReason.PAUSED: 0} if seen.paused else {}
    if limits.ceiling:
        found[HoldReason.CEILING] = max(limits.ceiling - seen.active, 0)
    if limits.rate:
        found[HoldReason.RATE] = max(limits.rate - seen.rate_spent, 0)
    return found


def queue_holds(seen: QueueView) -> list[HoldReason]:
    """Return all the reasons that keep a whole queue from starting a job now."""
    return [why for why, claims in room(seen).items() if not claims]


def lane_hold(lane: LaneView) -> HoldReason | None:
    """Return the reason that keeps a lane from starting a job now, if any."""
    if lane.paused:
        return HoldReason.LANE_PAUSED
    if lane.waits_for is not None:
        return HoldReason.LANE_RETRY if lane.waits_for_retry else HoldReason.LANE_ORDER
    if lane.opens_ms is not None:
        return HoldReason.LANE_TIMED_PAUSE if lane.opens_after_pause else HoldReason.LANE_RATE
    full = not lane.servable if lane.depth else lane.limit is not None and lane.active >= lane.limit
    return HoldReason.LANE_LIMIT if full else None


@dataclass(frozen=True, slots=True)
class Backlog:
    """A group of pending jobs that are held back for the same reason, or not at all (`why` is None).

    `lanes` is 0 unless all of the jobs are in lanes.
    """

    why: HoldReason | None
    jobs: int
    oldest: str | None
    due_ms: int | None
    """The earliest due time of these jobs."""
    lanes: int = 0
    servable: int = 0
    """How many of these jobs may start under their lanes' concurrency and rate limits."""
    names: tuple[str, ...] = ()
    """The names of some of the lanes, those with the oldest jobs first."""
    opens_ms: int | None = None
    """When the first of the lanes reopens, if they are closed until a known time."""


@dataclass(frozen=True, slots=True)
class QueueOverview:
    """A summary of a queue for operators. If `estimated` is true, the counts in `in_lanes` come from a sample."""

    queue: str
    seen: QueueView
    in_lanes: tuple[Backlog, ...]
    estimated: bool
    failing: FailingJobs
    server_full: bool = False
    """Whether the queue's server is too full to accept a job. `overview` does not set this; its caller does."""
    trouble: str | None = None
    blocked_schedules: tuple[BlockedSchedule, ...] = ()
    declined: DeclinedJobs = NO_DECLINED_JOBS

    @property
    def pending_in_lanes(self) -> int:
        return sum(backlog.jobs for backlog in self.in_lanes)

    @property
    def lanes_waiting(self) -> int:
        return sum(backlog.lanes for backlog in self.in_lanes)

    @property
    def pending(self) -> int:
        """The number of pending jobs, including those in lanes and those held back."""
        return self.seen.pending + self.pending_in_lanes

    @property
    def waiting(self) -> int:
        """The number of pending and declined jobs."""
        return self.pending + self.declined.scheduled

    @property
    def servable(self) -> int:
        """How many pending or declined jobs could start now, ignoring the queue's own pause and limits."""
        return self.seen.pending + sum(backlog.servable for backlog in self.in_lanes) + self.declined.servable

    @property
    def claimable(self) -> int:
        """How many pending jobs can be claimed now."""
        return min([self.servable - self.declined.servable, *room(self.seen).values()])

    @property
    def demand(self) -> int:
        """How much work needs a worker now. It is at least 1 while a rate limit is about to let a waiting job start.

        Due scheduled jobs count too, because only workers make them pending. Their lanes are not known here, so if any
        lane has a limit, they count as one job: enough to start a worker, which makes them pending.
        """
        seen = self.seen
        due = seen.due - max(seen.due_maybe_held - 1, 0)
        may_start = min([self.servable + due, *room(seen).values()])
        return max(may_start + seen.active + seen.outbox + seen.unfinished_sends, int(self._rate_opens_soon))

    @property
    def _rate_opens_soon(self) -> bool:
        """Whether jobs wait for the rate limit of the queue or of a lane, and one of them may start soon."""
        seen = self.seen
        waits_ms = [
            hold.opens_ms - seen.now_ms for hold in self.in_lanes if hold.why is HoldReason.LANE_RATE and hold.opens_ms
        ]
        if self.servable:
            waits_ms.append(0)
        queue_wait_ms = seen.rate_whole_in_ms if HoldReason.RATE in queue_holds(seen) else 0
        return not seen.paused and any(max(wait_ms, queue_wait_ms) <= _OPENS_SOON_MS for wait_ms in waits_ms)

    @property
    def blocked_lanes(self) -> list[Backlog]:
        """The ordered lanes in which jobs are waiting for the lane's first job to be retried."""
        return [hold for hold in self.in_lanes if hold.why is HoldReason.LANE_RETRY and hold.jobs > hold.lanes]

    @property
    def behind_retries(self) -> int:
        """How many jobs wait in `blocked_lanes`, not counting the failed jobs themselves."""
        return sum(hold.jobs - hold.lanes for hold in self.blocked_lanes)

    @property
    def _open(self) -> Backlog:
        """The backlog of pending jobs that no lane holds back. Its `why` is set if the whole queue is held back."""
        seen, head = self.seen, self.seen.oldest_pending
        flat = Backlog(None, seen.pending, head, seen.oldest_due_ms or minted_ms(head or ""))
        parts = [backlog for backlog in (flat, *self.in_lanes) if backlog.jobs and not backlog.why]
        first = min(parts, key=lambda backlog: (backlog.due_ms or 0, backlog.oldest or ""), default=flat)
        why = next(iter(queue_holds(seen)), None)
        return Backlog(why, sum(backlog.jobs for backlog in parts), first.oldest, first.due_ms)

    @property
    def holds(self) -> list[Backlog]:
        """The jobs held back by a pause or a reached limit, by reason. A hold on the whole queue comes first."""
        return [backlog for backlog in (self._open, *self.in_lanes) if backlog.why and backlog.jobs]

    @property
    def claimable_backlog(self) -> Backlog | None:
        """The pending jobs that no pause or limit holds back, if there are any."""
        return self._open if self.claimable else None

    @property
    def _longest_waiting(self) -> Backlog | None:
        """The claimable jobs or the declined jobs that could start, whichever have been due for longer."""
        backlogs, declined = [self.claimable_backlog], self.declined
        if declined.servable and not queue_holds(self.seen):
            backlogs.append(Backlog(None, declined.servable, declined.oldest, declined.due_ms))
        return min(filter(None, backlogs), key=lambda backlog: backlog.due_ms or self.seen.now_ms, default=None)

    @property
    def oldest(self) -> str | None:
        """The id of the oldest job that could start, or None if there is no such job."""
        return None if (backlog := self._longest_waiting) is None else backlog.oldest

    @property
    def oldest_age_ms(self) -> int | None:
        """How long ago the oldest job that could start was due."""
        return None if (backlog := self._longest_waiting) is None else self.age_ms(backlog)

    def age_ms(self, backlog: Backlog) -> int | None:
        """Return how long a backlog's oldest job has been due, by the server's clock. None if its id is invalid."""
        return None if backlog.due_ms is None else max(0, self.seen.now_ms - backlog.due_ms)

    @property
    def next_run_ms(self) -> int | None:
        """When the next scheduled job or schedule is due, possibly in the past. Waits without a timeout are ignored."""
        heads = (self.seen.schedule_head_ms, self.seen.repeat_head_ms, self.seen.cron_head_ms)
        return min((ms for ms in heads if ms is not None and instant(max(ms, 0))), default=None)

    @property
    def late_ms(self) -> int:
        """How long a scheduled job or a schedule has been overdue, or 0.

        A job scheduled for a time before its creation counts as due from its creation. Schedules are ignored while the
        queue is paused.
        """
        seen = self.seen
        heads = [head for head in (seen.repeat_head_ms, seen.cron_head_ms) if head is not None and not seen.paused]
        if seen.schedule_head_ms is not None:
            heads.append(max(seen.schedule_head_ms, minted_ms(seen.schedule_head or "") or 0))
        return max((seen.now_ms - max(head, 0) for head in heads if head <= seen.now_ms), default=0)

    @property
    def lapsed_ms(self) -> int:
        """How long ago the oldest unrecovered lease expired, or 0."""
        head = self.seen.active_head_ms
        return 0 if head is None else max(0, self.seen.now_ms - head)

    @property
    def missing_warning(self) -> str | None:
        """The warning that jobs or schedules were dropped for lack of their data, or None if none were."""
        return queue_view.missing_warning(self.queue, self.seen.missing) if self.seen.missing else None

    @property
    def held_age_ms(self) -> int | None:
        """How long the oldest job that a pause or a limit holds back has been due, or None if none is held back."""
        return max((self.age_ms(hold) or 0 for hold in self.holds), default=None)

    @property
    def dead_warning(self) -> str | None:
        """If dead jobs pile up, a sentence with their number and the command that limits how many are kept."""
        return queue_view.dead_warning(self.queue, self.seen.dead_pile) if self.seen.dead_pile else None

    @property
    def waits(self) -> bool:
        """Whether a worker would have something to do now."""
        return self.servable > 0 or self.late_ms > 0 or self.lapsed_ms > 0 or self.seen.outbox > 0

    @property
    def unserved(self) -> bool:
        """Whether jobs wait, nobody has paused the queue, and no live worker serves it."""
        return self.waits and not self.seen.paused and self.seen.workers_alive == 0


def _all_lanes(queue: str) -> Plan[list[LaneSample]]:
    """Read all lanes that have pending jobs, and group them by `HoldReason`. Each `LaneSample` holds a whole group."""
    found = yield from lane_view.depths(queue, (yield from lane_view.lane_ids(queue, waiting=True)))
    kinds = (tuple(lane for lane in found if lane_hold(lane) is why) for why in (None, *HoldReason))
    return [LaneSample(lanes, len(lanes)) for lanes in kinds if lanes]


def _backlog(queue: str, sample: LaneSample) -> Plan[Backlog]:
    """Sum up a group of lanes into one `Backlog`. The lanes all have the same `HoldReason`, or none."""
    heads = nsmallest(_OLDEST_LANES, ((lane.oldest, lane.id) for lane in sample.lanes if lane.oldest))
    read = yield from lane_view.lanes(queue, [lane_id for _, lane_id in heads])
    oldest = heads[0][0] if heads else None
    return Backlog(
        why=lane_hold(sample.lanes[0]),
        jobs=_total([lane.depth for lane in sample.lanes], sample.of),
        oldest=oldest,
        due_ms=min((lane.oldest_due_ms for lane in read if lane.oldest_due_ms), default=minted_ms(oldest or "")),
        lanes=sample.of,
        servable=_total([lane.servable for lane in sample.lanes], sample.of),
        names=tuple(lane.name or lane.id for lane in read),
        opens_ms=min((lane.opens_ms for lane in sample.lanes if lane.opens_ms), default=None),
    )


def _total(counts: list[int], lanes: int) -> int:
    """Estimate the total over all `lanes` from the counts of a sample of them.

    Each unsampled lane counts as the sample's average without its largest count, as one tenant may dwarf the rest.
    """
    usual = sorted(counts)[:-1] or counts
    return sum(counts) + (lanes - len(counts)) * sum(usual) // len(usual)


def overview(queue: str, *, seen: QueueView | None = None, sample: int | None = None) -> Plan[QueueOverview]:
    """Summarize a queue, including its lanes. Passing a fresh `QueueView` as `seen` saves a call.

    With `sample`, only that many lanes per hold reason are read if there are more than `MANY_LANES`.
    """
    found: QueueView = seen if seen is not None else (yield queue_view.queue(queue))
    samples: Sequence[LaneSample] = ()
    estimated = sample is not None and found.lane_entries > MANY_LANES
    if sample and estimated:
        samples = yield from lane_view.samples(queue, sample)
    elif found.lane_entries:
        samples = yield from _all_lanes(queue)
    in_lanes = yield from together(_backlog(queue, lane_sample) for lane_sample in samples)
    failing = yield from failing_jobs.summary(queue, found, (backlog.due_ms for backlog in in_lanes))
    blocked = (yield blocked_schedules.read(queue)) if found.blocked_entries and not found.paused else ()
    declined = (yield declined_view.read(queue)) if found.has_declined_lists else NO_DECLINED_JOBS
    result = QueueOverview(
        queue, found, tuple(in_lanes), estimated, failing, blocked_schedules=blocked, declined=declined
    )
    return replace(result, trouble=(yield from trouble_in(queue, found, failing, result.behind_retries)))
