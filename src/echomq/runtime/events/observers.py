"""In-process observers, and the events (`Step`s) about jobs and workers that they receive.

An observer is a callable that takes a `Step`. It is called on the consumer's event loop after the server has confirmed
the step, and must not block. If it raises, that is logged once and the job is unaffected. Without observers the cost is
one attribute lookup.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, TypeAlias

from echomq.identity.errors import InvalidInputError
from echomq.protocol.replies import Admission, Idle
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import error_line, log


@dataclass(frozen=True, slots=True)
class Step:
    """The base class of the events that observers receive. It is unrelated to the steps of a job that resumes."""

    queue: str


@dataclass(frozen=True, slots=True)
class JobStep(Step):
    """Something that has happened to a job. Here and in the subclasses, `job` is the job's id."""

    job: str


@dataclass(frozen=True, slots=True)
class Added(JobStep):
    """The job was enqueued or already existed. Reported by its sender, or by the process that fired its schedule."""

    admission: Admission


@dataclass(frozen=True, slots=True)
class Started(JobStep):
    """The job is about to run. `attempt` starts at 1 and grows with each failure."""

    attempt: int


@dataclass(frozen=True, slots=True)
class Completed(JobStep):
    """The job has completed."""

    attempt: int


@dataclass(frozen=True, slots=True)
class Failed(JobStep):
    """An attempt failed; `Retried`, `Dead` or `Cancelled` says what follows."""

    attempt: int
    error: str


@dataclass(frozen=True, slots=True)
class Retried(JobStep):
    """Another attempt is scheduled."""

    attempt: int
    error: str


@dataclass(frozen=True, slots=True)
class Delayed(JobStep):
    """The job has snoozed, started a wait or been postponed until its hours. This does not use up an attempt."""

    delay_ms: int


@dataclass(frozen=True, slots=True)
class Dead(JobStep):
    """The job has failed for good."""

    error: str


@dataclass(frozen=True, slots=True)
class Stalled(JobStep):
    """The job's lease expired. If `dead` is true, that ended the job, and `Dead` or `Cancelled` follows."""

    dead: bool


@dataclass(frozen=True, slots=True)
class Cancelled(JobStep):
    """The job is dead because of a cancel request.

    Reported by the worker if the job was active, otherwise by the process that cancelled it. A worker that learns of
    the request only when the run ends reports the reason `cancelled`; the job's stored error has the full reason.
    """

    reason: str


@dataclass(frozen=True, slots=True)
class WorkerStarted(Step):
    """A worker has begun to serve the queue. `worker` is its name among the live workers."""

    worker: str


@dataclass(frozen=True, slots=True)
class WorkerStopped(Step):
    """A worker has stopped serving the queue."""

    worker: str


@dataclass(frozen=True, slots=True)
class LimitHit(Step):
    """A limit of the queue kept jobs from starting. `limit` is `"ceiling"`, the concurrency limit, or `"rate"`."""

    limit: Idle


Observer: TypeAlias = Callable[[Step], object]
"""A function that is called with each `Step`."""


class Telemetry:
    """A set of observers. Most programs need only the one in `hub`."""

    __slots__ = ("_faulty", "observers")

    def __init__(self, *observers: Observer) -> None:
        self.observers = observers
        self._faulty = list[Observer]()

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Add an observer, and return a function that removes it."""
        if not callable(observer):
            raise InvalidInputError(f"an observer must be callable, not {observer!r}")
        self.observers = (*self.observers, observer)

        def end() -> None:
            self.observers = tuple(other for other in self.observers if other is not observer)

        return end

    def emit(self, step: Step) -> None:
        """Pass `step` to every observer."""
        for observer in self.observers:
            try:
                observer(step)
            except Exception as error:  # noqa: BLE001  (an observer may raise anything; the jobs go on)
                if not any(faulty is observer for faulty in self._faulty):
                    self._faulty.append(observer)
                    log.error(
                        "the observer %s raised an exception on %s; it stays registered, but its further errors will "
                        "not be logged: %s",
                        one_line(observer),
                        one_line(step),
                        error_line(error),
                    )


hub: Final = Telemetry()
"""The observers of this process. Add yours with `hub.observe(function)`."""
