"""Keeps one slot free of long jobs for each of a worker's queues, up to half of all slots.

A job counts as long until jobs with its name have run quickly. A claim cannot select jobs by name, so a queue that has
had no quick jobs claims only as many jobs as it has capacity for long jobs. Any other queue claims freely, and hands
back the long jobs that exceed that capacity. Old jobs (see `slots.py`) count as long.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from time import monotonic
from typing import Final

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import Done

LONG_S: Final = 1.0
"""A run that takes longer than this counts as long."""

QUICK_RUNS: Final = 10
"""How many quick runs it takes, after a long run, until jobs with that name are expected to be quick again.

A queue that has handed long jobs back also needs this many quick jobs before it may claim freely again.
"""


class ReservedSlots:
    """Counts the long jobs of a worker with `slots` slots and `queues` queues.

    `head_of(payload)` identifies a job's name. It returns the bytes that payloads of that name usually start with.
    """

    def __init__(self, slots: int, queues: int, head_of: Callable[[bytes], bytes]) -> None:
        self.slots = slots
        self._queues = queues
        self._head_of = head_of
        self._runs_needed: dict[bytes, int] = {}
        """For each job name, how many more quick runs it needs to count as quick. A new name needs one."""
        self._last_quick: tuple[bytes, ...] = ()
        """The payload prefix of the job name that was last found to be quick, if any.

        Payloads that start with it need not be decoded, which saves time on a backlog of jobs with one name.
        """
        self.held: dict[LongJobs, int] = {}
        """The number of long jobs that each queue holds. Queues with none are omitted.

        This includes the jobs that claims in flight have asked for, if those jobs may turn out to be long.
        """
        self._total = 0

    def room(self, queue: LongJobs, promised: int = 0) -> int:
        """Return how many more long jobs `queue` may start. `promised` counts those that other queues will start."""
        has_none = queue not in self.held
        kept_free = min(self._queues - len(self.held) - has_none, self.slots // 2)
        return max(self.slots - kept_free - self._total - promised, int(has_none))

    def hold(self, queue: LongJobs, slots: int) -> None:
        self._total += slots - self.held.pop(queue, 0)
        if slots:
            self.held[queue] = slots

    def long_among(self, jobs: Iterable[ActiveJob]) -> list[ActiveJob]:
        return [
            active for active in jobs if not (active.job.payload.startswith(self._last_quick) or self._is_quick(active))
        ]

    def ran_long(self, active: ActiveJob) -> None:
        self._runs_needed[self._head_of(active.job.payload)] = QUICK_RUNS
        self._last_quick = ()

    def ran_quickly(self, active: ActiveJob) -> bool:
        """Record a quick run, and return whether its name now counts as quick."""
        head = self._head_of(active.job.payload)
        needed = self._runs_needed[head] = max(self._runs_needed.get(head, 1) - 1, 0)
        return not needed

    def _is_quick(self, active: ActiveJob) -> bool:
        head = self._head_of(active.job.payload)
        if self._runs_needed.get(head, 1):
            return False
        self._last_quick = (head,)
        return True


class LongJobs:
    """Tracks which of a queue's `active` jobs are long."""

    def __init__(self, reserved: ReservedSlots, active: Collection[ActiveJob]) -> None:
        self._reserved = reserved
        self._active = active
        self._long: set[ActiveJob] = set()
        self._overrun: set[ActiveJob] = set()
        """Running jobs that have already been recorded as a long run."""
        self._asked = self._granted = self._old_jobs = 0
        self._quick_needed = 1
        self._review_at = 0.0

    @property
    def state(self) -> object:
        """A value that changes when this queue changes its own `limit`, or that of another queue."""
        return len(self._long) + self._asked + self._old_jobs, self._quick_needed > 0

    def limit(self, promised: int = 0) -> int | None:
        """Return how many jobs the queue may claim, or None if they are expected to be quick."""
        return self._reserved.room(self, promised) if self._quick_needed > 0 else None

    def ask(self, jobs: int) -> int:
        """Record a claim for `jobs` jobs, and return how many slots for long jobs are set aside for it."""
        if self._quick_needed <= 0:
            return 0
        self._asked += jobs
        self._count()
        return jobs

    def claim_returned(self, set_aside: int) -> None:
        """Record that a claim has returned. Call `admit` next if it returned any jobs."""
        self._granted = set_aside
        if set_aside:
            self._asked -= set_aside
            self._count()

    def count_old_jobs(self, jobs: int) -> None:
        self._old_jobs = jobs
        self._count()

    def admit(self, claimed: list[ActiveJob]) -> list[ActiveJob]:
        """Count the long jobs among those just claimed, and return those over the limit, which must be handed back."""
        long = self._reserved.long_among(claimed)
        self._quick_needed -= len(claimed) - len(long)
        if not long:
            return long
        room = max(self._reserved.room(self), self._granted)
        self._long.update(long[:room])
        self._count()
        if surplus := long[room:]:
            self._quick_needed = QUICK_RUNS
        return surplus

    def review(self, finished: Collection[ActiveJob]) -> None:
        """Classify the `finished` jobs as long or quick. A few times a second, also check the running jobs."""
        now = monotonic()
        if now >= self._review_at:
            self._review_at = now + LONG_S / 4
            overrun = {active for active in self._active if now - active.claimed_at > LONG_S}
            for active in overrun - self._overrun:
                self._reserved.ran_long(active)
            self._overrun = overrun
            self._long.intersection_update(self._active)
            self._long.update(active for active in overrun if active.outcome is None)
        elif not self._long:
            return
        for active in self._long.intersection(finished):
            self._long.remove(active)
            if now - active.claimed_at > LONG_S:
                self._reserved.ran_long(active)
            elif type(active.outcome) is Done:  # a run that failed quickly may just have ended early
                self._quick_needed -= self._reserved.ran_quickly(active)
        self._count()

    def _count(self) -> None:
        self._reserved.hold(self, len(self._long) + self._asked + self._old_jobs)
