"""The settings that differ between the four hosts that run jobs: a worker, a drain, a job process and eager mode."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Any

from echomq.app.client.server_clock import QueueClock, host_clock
from echomq.app.jobs.decorator_options import JobOptions
from echomq.app.jobs.middleware import Layer
from echomq.runtime.cancellation import CancelToken
from echomq.worker.child_processes.process_pool import ProcessPool
from echomq.worker.execution.batches import Batches
from echomq.worker.execution.declining import Declining
from echomq.worker.execution.lapsed_jobs import Isolation
from echomq.worker.execution.lifespan import Lifespan
from echomq.worker.execution.side_threads import SideThreads


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """The settings and resources with which a worker, a drain, a job process or eager mode runs jobs.

    The host opens and closes the resources. The dispatcher reads all other settings from the app.
    """

    worker: str | None = None
    """The name of the worker that claims the jobs."""
    lifespan: Lifespan
    layers: tuple[Layer, ...] = ()
    """The host's own middleware, which runs inside the app's."""
    has_server: bool = True
    is_job_process: bool = False
    """Whether the host is a job process.

    A job process leaves it to its worker to create callbacks, postpone jobs and time out plain functions.
    """

    # The threads, batches and processes in which jobs run
    side_threads: SideThreads
    batch_threads: SideThreads = field(default_factory=lambda: SideThreads(most=10_000, name="echomq batch"))
    """The threads for plain batch functions. In practice the `calls` option and `MAX_TIMED_OUT` limit their number."""
    in_threads: set[object] = field(default_factory=set[object])
    """The calls of plain (non-async) job functions that are still running in threads."""
    batches: Batches = field(default_factory=Batches)
    pool: ProcessPool | None = None
    """The pool of job processes. If None, every job runs in this process."""
    interruptible: Callable[[Callable[..., Any], CancelToken, JobOptions], Callable[..., Any]] | None = None
    """In a job process, wraps the function of a job with `cleanup`, so that a timeout or a cancel raises in it."""

    # Settings that decide whether a claimed job may start
    declining: Declining | None = None
    """Leaves the jobs that the host cannot run to other workers. If None, they are dead at once."""
    set_aside: Container[str] = ()
    """In a drain, the names of the jobs that belong to another app of the test."""
    isolation: Isolation | None = None
    server_ms: QueueClock = host_clock
    """The clock from which a callback's `expires` counts."""
    expiry_ms: QueueClock | None = host_clock
    """The clock against which a job's `expires` is checked. If None, no job expires."""
    hours_ms: QueueClock | None = None
    """The clock against which a job's hours (`during`) are checked. If None, hours are ignored."""
