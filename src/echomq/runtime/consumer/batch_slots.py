"""The concurrency limit of a queue with batch functions, which is separate from the worker's slots.

Such a queue uses none of those slots, but obeys the worker's `max_jobs` and strict queue order. For the slots of one
queue, see `slots.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, cast

from echomq.runtime.consumer.reserved_slots import LongJobs
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency, Sharer
from echomq.runtime.timed_out_threads import TimedOutThreads


class _Member(Sharer, Protocol):
    @property
    def has_backlog(self) -> bool: ...


class _StrictOrderProxy:
    """Represents a batch queue in a worker's strict order.

    It uses no slot, but blocks later queues while it has jobs.
    """

    used = 0

    def __init__(self, member: _Member, timed_out: TimedOutThreads) -> None:
        self._member = member
        self._timed_out = timed_out
        self.wake: Callable[[], None] = member.wake

    @property
    def wants(self) -> bool:
        return self._member.has_backlog and not self._timed_out.hold_every_slot


class BatchSlots(SharedConcurrency):
    """The concurrency limit of a queue with batch functions: its consumer may hold up to `room` jobs.

    The consumer claims nothing while too many timed-out calls (`timed_out`) are still running.
    """

    def __init__(
        self, worker: SharedConcurrency, room: int, timed_out: TimedOutThreads, *, strict: bool, lane_weight: int
    ) -> None:
        super().__init__(room, strict=strict)
        self.lane_weight = lane_weight
        """How many jobs a lane without a weight gets per turn."""
        self.worker = worker
        self.internal_timed_out = timed_out
        self._proxy: Sharer

    def join(self, member: Sharer, weight: int = 1, long_jobs: LongJobs | None = None) -> None:  # noqa: ARG002
        self._proxy = _StrictOrderProxy(cast("_Member", member), self.internal_timed_out)
        if self._strict:
            self.worker.join(self._proxy, weight)

    def leave(self, member: Sharer) -> None:  # noqa: ARG002
        self.worker.leave(self._proxy)

    def room(self, member: Sharer) -> int:  # noqa: ARG002
        if self.internal_timed_out.hold_every_slot or (self._strict and not self.worker.room(self._proxy)):
            return 0
        return self.worker.internal_jobs_left(self.slots)

    def asked(self, member: Sharer, jobs: int) -> None:  # noqa: ARG002
        self.worker.asked(self._proxy, jobs)

    def claim_returned(self, member: Sharer, asked: int, jobs: int) -> None:  # noqa: ARG002
        self.worker.claim_returned(self._proxy, asked, jobs)

    def changed(self, member: Sharer) -> None:  # noqa: ARG002
        self.worker.changed(self._proxy)
