"""Worker heartbeats, which `echomq workers` and `echomq health` show (protocol §2, workers)."""

from __future__ import annotations

import itertools
import json
import os
import secrets
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Final, cast

from echomq.helpers.version import __version__
from echomq.identity.minter import wall_clock_ms
from echomq.protocol.call import Call, Plan
from echomq.protocol.keys import check_queue
from echomq.protocol.stored_schedules import SchedulePlace
from echomq.protocol.verbs import workers
from echomq.protocol.verbs.declined import Lack
from echomq.protocol.verbs.jobs import LEASE_MS
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.timed_out_threads import TimedOutThreads
from echomq.wire import AsyncConnector

HEARTBEAT_S: Final = 5.0
"""Seconds between heartbeats."""

_MAX_IDS: Final = 20
"""The most active job ids that a heartbeat lists."""

_MAX_QUEUES: Final = 20
"""The most queues that a heartbeat lists. With more, each queue's heartbeat lists only that queue."""

_MAX_UNKNOWN_JOBS: Final = 50
"""The most jobs that a heartbeat lists as unknown to the worker although a schedule sends them."""

_WRONG_CLOCK_MS: Final = 10_000
"""The local clock counts as wrong if it is off by more than this. A smaller difference may be just a slow reply."""
_MAX_NAMES: Final = 5_000
"""The maximum number of job names that a worker lists, summed over the heartbeats of all its queues."""


@cache
def _nonces(_pid: int) -> Iterator[int]:
    """Return a process's source of worker name suffixes. Each fork gets its own, since pids are reused.

    It is a counter, so that two workers in one process never share a name.
    """
    return itertools.count(secrets.randbits(16))


@dataclass(frozen=True, slots=True)
class WorkerIdentity:
    """Identifies a worker across its queues. The consumers of a process share one."""

    queues: tuple[str, ...]
    host: str = field(default_factory=socket.gethostname)
    pid: int = field(default_factory=os.getpid)
    started_ms: int = field(default_factory=wall_clock_ms)
    nonce: str = field(default_factory=lambda: f"{next(_nonces(os.getpid())) % 0x10000:04x}")
    jobs: Collection[str] | None = field(default=None, compare=False)
    """The names of the jobs that the worker can run, or None if it accepts any job."""
    schedules: Mapping[str, Mapping[str, str]] | None = field(default=None, compare=False)
    """A digest of the source code of each schedule that the worker declares, by queue and schedule name."""

    @property
    def name(self) -> str:
        """The worker's unique name."""
        return f"{self.host}:{self.pid}:{self.nonce}"


@dataclass(frozen=True, slots=True)
class DeclaringWorker(WorkerIdentity):
    """The identity of an app's worker, which also reports the version of each schedule that it declares."""

    versions: Mapping[str, Mapping[str, str]] = field(default_factory=dict[str, Mapping[str, str]], compare=False)
    load_report: Callable[[], Mapping[str, object]] = field(default=dict[str, object], compare=False)
    """Returns extra heartbeat fields while the worker's job processes have not loaded."""
    signatures: str = ""
    """A digest of the signatures of the jobs that the worker had at its start, and of the names of its codecs."""
    imported: Callable[[], Mapping[str, str]] = field(default=dict[str, str], compare=False)
    """Returns the digests of the jobs that the worker has imported since its start, by name."""
    main_name: Callable[[str], str] = field(default=str, compare=False)
    """Returns the name of the job that an alias or another import path refers to, or else the given name."""
    retire: Callable[[SchedulePlace], Plan[bool]] | None = field(default=None, compare=False)
    """Returns the plan that lets a schedule rest if it was deleted from the code, and no live worker declares it."""
    import_job: Callable[[str], None] | None = field(default=None, compare=False)
    """Tries to import the job with this name. It is None unless the worker imports jobs on demand."""

    def digest_for(self, name: str) -> str:
        """Return the digest of the worker's version of a job."""
        return self.imported().get(self.main_name(name), self.signatures)

    def lack_for(self, name: str) -> Lack | None:
        """Return what the worker lacks to run jobs with this name, or None if it can run them."""
        if (name := self.main_name(name)) not in (self.jobs or ()):
            return "name"
        return "process" if name in cast("Collection[str]", self.load_report().get("cannot_run", ())) else None


def identity(
    queues: Iterable[str], jobs: Collection[str] | None = None, schedules: Mapping[str, Mapping[str, str]] | None = None
) -> WorkerIdentity:
    """Create an identity for a worker in this process that serves `queues`."""
    return WorkerIdentity(tuple(check_queue(queue) for queue in queues), jobs=jobs, schedules=schedules)


class Heartbeat:
    """Builds the calls that maintain a consumer's entry among its queue's live workers."""

    def __init__(
        self,
        queue: str,
        who: WorkerIdentity,
        active: Callable[[], Collection[ActiveJob]],
        concurrency: Callable[[], int],
        lease_ms: Callable[[], int] = lambda: LEASE_MS,
        server_ms: Callable[[], int] = wall_clock_ms,
        timed_out: TimedOutThreads | None = None,
        unknown_jobs: Mapping[str, list[str]] = frozendict(),
    ) -> None:
        self._unknown_jobs = unknown_jobs
        self._reported_unknown: Mapping[str, list[str]] = {}
        self._timed_out = timed_out or TimedOutThreads(1)
        self._reported_timed_out = self._reported_concurrency = 0
        self._load_report = who.load_report if isinstance(who, DeclaringWorker) else dict[str, object]
        self._reported_loads: Mapping[str, object] = {}
        self._imported = who.imported if isinstance(who, DeclaringWorker) else dict[str, str]
        self._reported_imports: Mapping[str, str] = {}
        self._server_ms = server_ms
        self._queue = queue
        self._identity = who
        self._active = active
        self._concurrency = concurrency
        self._lease_ms = lease_ms
        self._due_at = 0.0
        self._clock_error_ms = 0
        self._lists_jobs = False
        self.workers = 0
        """How many workers the queue had at the last heartbeat."""

    @property
    def needs_correcting(self) -> bool:
        """Whether another heartbeat must follow even if the worker is idle, because the last one won't stay accurate.

        That is so if it listed active jobs, or if it is already outdated.
        """
        return self._lists_jobs or self._is_misleading()

    def take_turn(self, now: float, ahead_s: float = 0.0) -> bool:
        """Return whether a heartbeat is due within `ahead_s` of the loop time `now`. If so, restart the interval."""
        if now + ahead_s < self._due_at and not self._is_misleading():
            return False
        self._due_at = now + HEARTBEAT_S
        return True

    def _is_misleading(self) -> bool:
        """Whether the last heartbeat is outdated, for example because it does not show that the worker is stuck.

        It is also outdated if the worker has imported a job or found schedules of an unknown job since, if the loading
        state of the job processes has changed, or if it reported more timed-out threads or more slots than the worker
        has now. Reporting too few slots is harmless, because readers take the highest number among a worker's queues.
        """
        if len(self._reported_imports) != len(self._imported()) or self._reported_unknown != self._unknown_scheduled():
            return True
        if self._reported_loads != self._load_report() or self._reported_concurrency > self._concurrency():
            return True
        reported, current = self._reported_timed_out, self._timed_out.count
        return current < reported or (current > reported and self._timed_out.hold_every_slot)

    def _unknown_scheduled(self) -> dict[str, list[str]]:
        return dict(itertools.islice(self._unknown_jobs.items(), _MAX_UNKNOWN_JOBS))

    def beat(self) -> Call[int]:
        who, active = self._identity, self._active()
        self._lists_jobs, self._reported_concurrency = bool(active), self._concurrency()
        ahead_ms = self._server_ms() - wall_clock_ms()
        # Ignore small changes in the estimate. They would make each heartbeat differ, so that the server rewrites it.
        if abs(ahead_ms - self._clock_error_ms) > _WRONG_CLOCK_MS:
            self._clock_error_ms = ahead_ms
        info: dict[str, object] = {
            "host": who.host,
            "pid": who.pid,
            "queues": who.queues if len(who.queues) <= _MAX_QUEUES else (self._queue,),
            "in_hand": len(active),
            "ids": sorted(active_job.job.id for active_job in active)[:_MAX_IDS],
            "concurrency": self._reported_concurrency,
            "lease_ms": self._lease_ms(),
            "version": __version__,
            "started_ms": who.started_ms + self._clock_error_ms,
        }
        self._reported_timed_out = self._timed_out.count
        if self._reported_timed_out:
            info |= {"timed_out": self._reported_timed_out, "stuck": self._timed_out.hold_every_slot}
        self._reported_loads = self._load_report()
        info |= self._reported_loads
        if who.jobs is not None and len(who.jobs) * len(who.queues) <= _MAX_NAMES:
            info["jobs"] = sorted(who.jobs)
        info["schedules"] = (who.schedules or {}).get(self._queue, {})
        if isinstance(who, DeclaringWorker):
            self._reported_imports = self._imported()
            info |= {"signatures": who.signatures, "imported": self._reported_imports}
            self._reported_unknown = self._unknown_scheduled()
            info |= {"unknown_scheduled": self._reported_unknown, "imports_on_demand": who.import_job is not None}
            if self._queue in who.versions:
                info["schedule_versions"] = who.versions[self._queue]
        return workers.beat(self._queue, who.name, json.dumps(info))

    async def send(self, conn: AsyncConnector) -> None:
        self.workers = await conn.run(self.beat())

    def unregister(self) -> Call[int]:
        return workers.unregister(self._queue, self._identity.name)
