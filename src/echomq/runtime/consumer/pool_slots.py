"""A smaller limit within a worker's concurrency, for the queues whose jobs all need one of its job processes.

Such a queue claims only as many jobs as both limits allow. While it waits for a process, it does not compete for the
worker's slots, so other queues get the slots that it cannot use. For the slots of one queue, see `slots.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Protocol, cast

from echomq.runtime.consumer.reserved_slots import LongJobs
from echomq.runtime.consumer.shared_concurrency import Share, SharedConcurrency, Sharer


class _WithThreads(Protocol):
    timed_out_jobs: Sized


class _Candidate:
    """Stands in for a queue of `process=True` jobs when that queue competes for the worker's slots.

    It asks for a slot only while a job process is free for the queue.
    """

    def __init__(self, member: Sharer, has_process: Callable[[Sharer], bool]) -> None:
        self._member = member
        self._has_process = has_process
        self.wake = member.wake

    @property
    def used(self) -> int:
        return self._member.used

    @property
    def wants(self) -> bool:
        return self._has_process(self._member)


class PoolSlots(SharedConcurrency):
    """Limits its member queues to one worker slot per job process. They share these by weight or in strict order."""

    def __init__(self, worker: SharedConcurrency, processes: int, *, strict: bool) -> None:
        super().__init__(processes, strict=strict)
        self.worker = worker
        self._candidates: dict[Sharer, _Candidate] = {}
        self._next: set[Sharer] = set()
        """The members that are next in line for the free job processes."""

    @property
    def claiming(self) -> bool:
        return self.worker.claiming

    def join(self, member: Sharer, weight: int = 1, long_jobs: LongJobs | None = None) -> None:
        super().join(member, weight)
        self._candidates[member] = _Candidate(member, lambda sharer: sharer in self._next)
        self.worker.join(self._candidates[member], weight, long_jobs)

    def leave(self, member: Sharer) -> None:
        super().leave(member)
        self.worker.leave(self._candidates.pop(member))

    def room(self, member: Sharer) -> int:
        room = super().room(member)
        return room and min(room, self.worker.room(self._candidates[member]))

    def share_ahead(self, member: Sharer) -> float:
        return min(super().share_ahead(member), self.worker.share_ahead(self._candidates[member]))

    def asked(self, member: Sharer, jobs: int) -> None:
        super().asked(member, jobs)
        self.worker.asked(self._candidates[member], jobs)

    def claim_returned(self, member: Sharer, asked: int, jobs: int) -> None:
        super().claim_returned(member, asked, jobs)
        self.worker.claim_returned(self._candidates[member], asked, jobs)

    def changed(self, member: Sharer) -> None:
        self._update(member)
        before, spare = self._next, self._spare()
        self._next = {share.member for share, _ in self._portions(spare)} if self._line and spare > 0 else set()
        for other in ((before ^ self._next) | {member}) & self._candidates.keys():
            self.worker.changed(self._candidates[other])
        for other in self._next - {member}:
            other.wake()

    def _read(self, share: Share) -> None:
        """Update how many job processes a queue is using, which excludes its timed-out threads.

        A job that runs in a thread may be sent to a queue of `process=True` jobs too. If it times out, its thread still
        occupies a worker slot, but no job process.
        """
        super()._read(share)
        timed_out = len(cast("_WithThreads", share.member).timed_out_jobs)
        share.used -= timed_out
        self._used -= timed_out


def worker_limit(shared: SharedConcurrency) -> SharedConcurrency:
    """Return the concurrency limit of the whole worker, given a limit that may cover only its job processes."""
    return shared.worker if isinstance(shared, PoolSlots) else shared
