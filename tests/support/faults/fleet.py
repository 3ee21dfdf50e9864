"""The simulated workers and clients of a scenario. Each process has its own copy of the app."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from echomq import EchoMQ, Worker
from echomq.errors import EchoMQError, EnqueueManyError
from echomq.worker import worker
from echomq.worker.declared_schedules import schedule_declarations
from support.faults.simulation import scheduler
from support.faults.simulation.scheduler import Process
from support.faults.simulation.threads import start_in

App = SimpleNamespace
"""An `EchoMQ` as `mq`, and each of its jobs under the job's name."""
Action = Callable[[App], Any]

_RESTART_S = 1.0


@dataclass(frozen=True)
class Answer:
    """The outcome of a call, as far as its caller can tell."""

    confirmed: bool | None
    """True if the call returned, False if it surely did nothing, and None if the caller can't tell or was killed.

    It is None too if the server has since lost what the call wrote.
    """
    value: Any = None
    error: EchoMQError | None = None

    @staticmethod
    def of_error(error: EchoMQError) -> Answer:
        return Answer(None if getattr(error, "sent", False) else False, error=error)

    def member(self, index: int) -> Answer:
        """Return what the caller knows about one member of a bulk send, or of a group that was sent alone."""
        error = self.error
        if error is None:
            return Answer(True, self.value[index]) if self.confirmed else self
        if isinstance(error, EnqueueManyError):
            return Answer.of_error(error.errors[index]) if index in error.errors else Answer(True, error.jobs[index])
        if index < len(error.added):
            return Answer(True, error.added[index])
        return self if index == len(error.added) else Answer(False)


@dataclass(eq=False)
class Release:
    """The app's code: for each name, a function that adds the job to an `EchoMQ`."""

    number: int = 1
    definitions: dict[str, Callable[[EchoMQ], object]] = field(default_factory=dict)


@dataclass
class _WorkerSlot:
    """One worker, or its successor after a restart."""

    release: Release
    options: dict[str, Any]
    thread: threading.Thread | None = None
    worker: Worker | None = None
    is_stopped: bool = False


class Fleet:
    def __init__(self, on_worker_error: Callable[[EchoMQError], None], *, replicas: bool) -> None:
        self.release = Release()
        self._url_options = "?replicas=1" if replicas else ""
        self._on_worker_error = on_worker_error
        self._apps: dict[Process, App] = {}
        self._slots: dict[Process, _WorkerSlot] = {}
        self._clients: dict[str, Process] = {}
        self._numbers = itertools.count(1)
        # Workers tell releases apart by their source files, which are the same here.
        schedule_declarations.source_digest = lambda _: str(self._own_release().number)
        # No module holds these apps, and searching all modules for one would take much of a run's time.
        worker.address_of = lambda _: None

    def _own_release(self) -> Release:
        slot = self._slots.get(scheduler.current_process())
        return slot.release if slot else self.release

    def own_app(self) -> App:
        """Return the app of the running process."""
        process = scheduler.current_process()
        if process not in self._apps:
            # EchoMQ keeps some state for each address in module globals, so each process gets another address.
            mq = EchoMQ(f"unix:///simulated/{len(self._apps)}{self._url_options}")
            jobs = {name: define(mq) for name, define in self._own_release().definitions.items()}
            self._apps[process] = App(mq=mq, **jobs)
        return self._apps[process]

    def new_release(self) -> Release:
        old, self.release = self.release, Release(self.release.number + 1, dict(self.release.definitions))
        return old

    def start_worker(self, options: dict[str, Any]) -> None:
        self._start(_WorkerSlot(self.release, options), 0)

    def restart(self, process: Process) -> None:
        """Replace a worker that has died, as a supervisor would."""
        if slot := self._slots.get(process):
            self._start(slot, _RESTART_S)

    def _start(self, slot: _WorkerSlot, delay_s: float) -> None:
        def serve() -> None:
            scheduler.wait(delay_s)
            if slot.is_stopped:
                return
            slot.worker = Worker(self.own_app().mq, **slot.options)
            try:
                asyncio.run(slot.worker.serve())
            except EchoMQError as error:
                self._on_worker_error(error)
                self.restart(process)

        process = Process(f"worker{next(self._numbers)}")
        self._slots[process] = slot
        slot.worker, slot.thread = None, start_in(process, serve)

    def stop_workers(self, release: Release) -> None:
        for process, slot in self._slots.items():
            if slot.release is release:
                slot.is_stopped = True
                if slot.worker and slot.thread.process is process:
                    start_in(process, slot.worker.stop)

    def has_workers(self, release: Release) -> bool:
        return any(slot.release is release and slot.thread.is_alive() for slot in self._slots.values())

    def start_call(self, client: str, action: Action) -> Callable[[], Answer | None]:
        """Start an action in a client process. Return a function that returns its `Answer`, or None while it runs."""
        answer = Answer(None)

        def call() -> None:
            nonlocal answer
            try:
                value = action(self.own_app())
                answer = Answer(True, asyncio.run(value) if inspect.iscoroutine(value) else value)
            except EchoMQError as error:
                answer = Answer.of_error(error)

        if client not in self._clients or self._clients[client].is_killed:
            self._clients[client] = Process(client)
        thread = start_in(self._clients[client], call)
        return lambda: None if thread.is_alive() else answer
