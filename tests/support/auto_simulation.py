"""Simulates workers with automatic concurrency, whose jobs all use one service of limited capacity (`places`)."""

from __future__ import annotations

import heapq
import itertools
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from statistics import median_low

from echomq.worker.concurrency.auto_concurrency import AutoConcurrency, Reading

REFUSAL_S = 0.002
REVIEW_S = 0.01

Jobs = Callable[[Random, float], tuple[str, float]]
"""Takes the time, and returns the next job's function and how long the service needs for it."""


@dataclass(eq=False)
class Job:
    worker: SimulatedWorker
    function: str
    seconds: float
    started: float


@dataclass(eq=False)
class SimulatedWorker:
    auto: AutoConcurrency
    running: dict[Job, None] = field(default_factory=dict)
    processor_s: float = 0.0
    review_at: float = 0.0


@dataclass
class Simulation:
    """A simulated service and its workers.

    A full service makes jobs wait, unless it `refuses` them. The backlog is endless, unless `arrivals` returns the jobs
    per second at each time. `trickle` adds that many quick jobs per second, which go first and skip the service. With
    `is_fatal`, a failed job is dead. Each running job adds `lateness_s` of lag to the worker's event loop, and a job
    waits for the loop twice.
    """

    jobs: Jobs
    seed: int = 0
    places: float = math.inf
    refuses: bool = False
    is_fatal: bool = False
    failing: Callable[[float], float] = lambda _: 0.0
    arrivals: Callable[[float], float] | None = None
    trickle: float = 0.0
    processor_s: float = 0.0
    lateness_s: float = 0.0
    workers: int = 1
    start_gap_s: float = 0.0
    most: int = 200

    def __post_init__(self) -> None:
        self.now = 0.0
        self.failures = 0
        self.history: list[tuple[float, int, int]] = []
        """Sampled ten times a second: the time, the slots of all workers, and the places in use."""
        self._random = Random(self.seed)
        self._epoch = self._random.uniform(0, 1e6)
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._workers: list[SimulatedWorker] = []
        self._line: deque[Job] = deque()
        self._served = 0
        self._pending = math.inf if self.arrivals is None else 0.0
        self._quick = 0.0
        for number in range(self.workers):
            self._after(number * self.start_gap_s, self._add_worker)
        self._after(0.0, self._tick)

    def run(self, seconds: float) -> Simulation:
        while self._events[0][0] < seconds:
            self.now, _, event = heapq.heappop(self._events)
            event()
        return self

    def slots(self, since: float = 0.0, until: float = math.inf) -> list[int]:
        return [slots for at, slots, _ in self.history if since <= at < until]

    def share_used(self, since: float) -> float:
        """The mean share of the service's places that were in use, or of all possible slots if those are fewer."""
        used = [served for at, _, served in self.history if at >= since]
        return sum(used) / len(used) / min(self.places, self.most * self.workers)

    def _after(self, seconds: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._order), event))

    def _add_worker(self) -> None:
        start = Reading(self.now, self._epoch + self.now, 0.0, 0, 0.0, has_backlog=False)
        self._workers.append(SimulatedWorker(AutoConcurrency(10, self.most, start)))

    def _tick(self) -> None:
        self._quick += self.trickle / 10
        self._pending += 0 if self.arrivals is None else self.arrivals(self.now) / 10
        for worker in self._workers:
            self._review(worker)
            self._fill(worker)
        self.history.append((self.now, sum(worker.auto.slots for worker in self._workers), self._served))
        self._after(0.1, self._tick)

    def _review(self, worker: SimulatedWorker) -> None:
        worker.review_at = self.now + REVIEW_S
        age_s = self.now - median_low([job.started for job in worker.running] or [self.now])
        running, has_backlog = len(worker.running), self._pending >= 1
        lateness_s = running * self.lateness_s
        worker.auto.review(
            Reading(self.now, self._epoch + self.now, worker.processor_s, running, age_s, has_backlog, lateness_s)
        )

    def _fill(self, worker: SimulatedWorker) -> None:
        while len(worker.running) < worker.auto.slots and (self._quick >= 1 or self._pending >= 1):
            if self._quick >= 1:
                self._quick -= 1
                job = Job(worker, "quick", 0.01, self.now)
                self._after(job.seconds, partial(self._end, job, failed=False))
            else:
                self._pending -= 1
                self._line.append(job := Job(worker, *self.jobs(self._random, self.now), self.now))
            worker.running[job] = None
        while self._line and (self._served < self.places or self.refuses):
            job = self._line.popleft()
            if self._served < self.places:
                self._served += 1
                self._after(job.seconds, partial(self._leave_service, job))
            else:
                self._after(REFUSAL_S, partial(self._end, job, failed=True))

    def _leave_service(self, job: Job) -> None:
        self._served -= 1
        end = partial(self._end, job, failed=self._random.random() < self.failing(self.now))
        if self.lateness_s:
            self._after(2 * len(job.worker.running) * self.lateness_s, end)
            self._fill(job.worker)
        else:
            end()

    def _end(self, job: Job, *, failed: bool) -> None:
        worker, took_s = job.worker, self.now - job.started
        del worker.running[job]
        worker.processor_s += self.processor_s
        self.failures += failed
        if not failed:
            worker.auto.completed(job.function, took_s, self.now)
        if (failed and worker.auto.failed(took_s, self.now, is_dead=self.is_fatal)) or self.now >= worker.review_at:
            self._review(worker)
        self._fill(worker)
