"""The algorithm behind `concurrency="auto"`, without I/O. `auto_slots.py` applies it to a worker.

The worker measures how long each function *usually* takes while it runs with its minimum number of slots. It then
changes the number of slots in *steps*: up while jobs are waiting and take about their usual time, and down when they
take longer or fail more often.

The algorithm compares run times, not throughput. A worker that shares a saturated database can raise its own throughput
by taking the share of other workers, so judging by throughput would make them all grow without limit. The same would
happen if workers measured their usual times under each other's load. Hence all workers measure the usual times at the
same instants of the server's clock.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from math import ceil, exp, inf, log, log2, sqrt
from typing import Final

_GROWTH: Final = 1.6
_FULL_GROWTH_BELOW: Final = 1.12
_TARGET_SLOWDOWN: Final = 1.3
"""Slots are removed when jobs take more than this many times their usual time.

At that point the service that the jobs use is saturated, and a few jobs are waiting for it.
"""
_BUSY_LOAD: Final = 0.85
"""The CPU load, as a fraction of one core, at which no more slots are added."""
_LOOP_DELAY_S: Final = 0.01
"""The delay that a fully busy event loop adds to a job's run time, if the worker has a fast core to itself."""
_MAX_OWN_DELAY_S: Final = 0.04
"""The longest delay that is attributed to the worker itself. A worker that delays its jobs more has too many."""

_MIN_JOBS: Final = 30
_MAX_ERROR: Final = 0.08
_MIN_RUNS: Final = 20
"""The minimum number of runs over which a function's usual run time is averaged.

A rarely run function keeps adding runs to its average until it has this many, even after slots have been added.
"""
_SHORTEST_S: Final = 0.001
"""Added to every run time, so that differences of microseconds don't count."""

_MIN_PERIOD_S: Final = 32
_PERIOD_FACTOR: Final = 80
"""The minimum period between measurements of the usual run times, as a multiple of how long a measurement took."""
_IDLE_S: Final = 10.0

_TOLERATED_FAILURES: Final = 6
_TOLERATED_RATE: Final = 0.03
_DEATH_WEIGHT: Final = 2
"""How many failed attempts a death counts as."""
_MAX_USUAL_FAILURES: Final = 0.2
"""If this share of the jobs fails even with the minimum number of slots, no slots are added."""
_FAILURE_MEMORY: Final = 200
_SHARE_AFTER_FAILURES: Final = 0.9
_SHARE_AFTER_DEATHS: Final = 0.6
_FIRST_HOLD_S: Final = 30.0
_FIRST_HOLD_AFTER_DEATHS_S: Final = 120.0
_LONGEST_HOLD_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class Reading:
    """The state of a worker at one moment."""

    now: float
    """Monotonic seconds."""
    server_s: float
    """The server's clock, which all workers share."""
    processor_s: float
    """The processor time that the process has used."""
    running: int
    median_age_s: float
    """The median time for which the running jobs have been running."""
    has_backlog: bool
    timer_lateness_s: float = 0.0
    """How late the event loop's timers have recently fired, on average."""


@dataclass(slots=True)
class _UsualTime:
    """The mean logarithm of a function's run times. Unlike the plain mean, a few very long runs don't dominate it."""

    runs: int = 0
    mean_log: float = 0.0


@dataclass(slots=True)
class _Sample:
    """Statistics of the jobs completed since `start`. Each job is weighted by its function's usual run time."""

    start: Reading
    is_settled: bool
    """Whether the jobs that started under the previous number of slots had mostly ended by `start`."""
    jobs: int = 0
    weight: float = 0.0
    log_slowdown: float = 0.0
    """The weighted sum of log(run time / usual run time) over the jobs."""
    squares: float = 0.0
    """The sum of the squares of the terms of `log_slowdown`."""
    readings: int = 0
    with_backlog: int = 0

    @property
    def is_conclusive(self) -> bool:
        """Whether the sample is large and consistent enough to base a change in the number of slots on it.

        The standard error of its slowdown must be small, either in absolute terms or compared with the slowdown itself.
        """
        return self.jobs >= _MIN_JOBS and sqrt(self.squares) <= max(_MAX_ERROR * self.weight, self.log_slowdown / 4)


@dataclass(slots=True)
class _FailureRate:
    """Compares how often jobs fail, or die, with how often they do so with the minimum number of slots."""

    weight: int
    usual: float = 1.0
    """A moving average of the rate. It starts with one failure, since a few successes prove little."""
    usual_jobs: int = 1
    excess: float = 0.0
    """The number of recent failures in excess of the tolerated rate."""

    def add_usual(self, *, failed: bool) -> None:
        self.usual_jobs = min(self.usual_jobs + 1, _FAILURE_MEMORY)
        self.usual += (failed - self.usual) / self.usual_jobs

    def add(self, *, failed: bool) -> None:
        self.excess = max(self.excess + failed - (2 * self.usual + _TOLERATED_RATE / self.weight), 0.0)

    @property
    def is_too_high(self) -> bool:
        """Whether the rate has been noticeably higher since slots were added.

        The threshold grows with the usual rate, so that a chance streak of failures doesn't reach it.
        """
        return self.excess > _TOLERATED_FAILURES / self.weight + 100 * self.usual


def _own_delay_s(load: float, reading: Reading) -> float:
    """Return how much of a job's run time is spent waiting for the worker, and so says nothing about a service.

    The CPU load understates this on a slow or shared core. There, a job waits for the event loop twice: once to start,
    and once to continue after its `await`.
    """
    return min(max(load * _LOOP_DELAY_S, 2 * reading.timer_lateness_s), _MAX_OWN_DELAY_S)


class AutoConcurrency:
    """Chooses `slots` between `least` and `most`. Report every job that ends, and call `review` often."""

    def __init__(self, least: int, most: int, start: Reading) -> None:
        self.slots: int = least
        self._previous_slots = self._least = least
        self._most = most
        self._ceiling: int = most
        """The current upper limit on slots. Failures lower it, and it rises again after `_holds_until`."""
        self._usual = defaultdict[object, _UsualTime](_UsualTime)
        self._usual_until: float | None = None
        """When the usual run times expire, on the server's clock. None while they are being measured."""
        self._period_s = _MIN_PERIOD_S
        self._sample = _Sample(start, is_settled=False)
        self._changed_at = self._busy_at = start.now
        self._failures, self._deaths = _FailureRate(weight=1), _FailureRate(weight=_DEATH_WEIGHT)
        self._holds_until, self._hold_s = -inf, _FIRST_HOLD_S

    def completed(self, function: object, took_s: float, now: float) -> None:
        self._count(took_s, now, failed=False)
        sample = self._sample
        if not sample.is_settled:
            return
        usual, log_time = self._usual[function], log(took_s + _SHORTEST_S)
        if self._usual_until is None or usual.runs < _MIN_RUNS:
            usual.runs += 1
            usual.mean_log += (log_time - usual.mean_log) / usual.runs
        # Cap the weight, so that one long job doesn't outweigh all the others.
        weight = min(exp(usual.mean_log), now - self._changed_at + _SHORTEST_S)
        log_slowdown = weight * (log_time - usual.mean_log)
        sample.jobs += 1
        sample.weight += weight
        sample.log_slowdown += log_slowdown
        sample.squares += log_slowdown * log_slowdown

    def failed(self, took_s: float, now: float, *, is_dead: bool = False) -> bool:
        """Record a failed job, and return whether to call `review` immediately.

        The review is urgent because an overloaded service refuses requests quickly, so one slot too many could fail a
        whole backlog.
        """
        self._count(took_s, now, failed=True, is_dead=is_dead)
        return self._fails_too_often()

    def review(self, reading: Reading) -> None:
        """Change `slots` if the measurements call for it."""
        sample = self._sample
        sample.readings += 1
        sample.with_backlog += reading.has_backlog
        if reading.has_backlog or reading.running >= self._least:
            self._busy_at = reading.now
        if self._fails_too_often():
            self._back_off(reading)
        elif self._must_measure_again(reading):
            self._usual.clear()
            self._usual_until = None
            self._resize(self._least, reading)
        elif reading.now - sample.start.now <= 2 * reading.median_age_s:
            pass  # too early to judge: the jobs that occupy most of the slots haven't ended yet
        elif not sample.is_settled:
            self._sample = _Sample(reading, is_settled=True)
        elif sample.is_conclusive:
            self._end_step(reading)

    def _count(self, took_s: float, now: float, *, failed: bool, is_dead: bool = False) -> None:
        if now - took_s < self._changed_at:
            return  # the job started before the number of slots last changed
        if self.slots == self._least:
            self._failures.add_usual(failed=failed)
            self._deaths.add_usual(failed=is_dead)
        else:
            self._failures.add(failed=failed)
            self._deaths.add(failed=is_dead)

    def _fails_too_often(self) -> bool:
        return self._failures.is_too_high or self._deaths.is_too_high

    def _back_off(self, reading: Reading) -> None:
        """Remove slots because too many jobs are failing, and don't add them again for a while.

        The worker returns to its previous number of slots, or fewer. The pause gets longer each time this happens. If
        the jobs are dying, the worker stays further from the limit that it has hit, and for longer.
        """
        share = _SHARE_AFTER_FAILURES
        if self._deaths.is_too_high:
            share, self._hold_s = _SHARE_AFTER_DEATHS, max(self._hold_s, _FIRST_HOLD_AFTER_DEATHS_S)
        if reading.now >= self._holds_until:
            self._holds_until, self._hold_s = reading.now + self._hold_s, min(2 * self._hold_s, _LONGEST_HOLD_S)
        self._resize(min(self._previous_slots, int(self.slots * share)), reading)
        self._ceiling = self.slots

    def _must_measure_again(self, reading: Reading) -> bool:
        """Whether to return to the minimum number of slots and measure the usual run times again.

        At the end of a period, it does so only if jobs were waiting most of the time. It also does so once no job has
        waited, and fewer than the minimum have run at once, for `_IDLE_S`.
        """
        if self._usual_until is None:
            return False
        if reading.server_s >= self._usual_until:
            self._usual_until = self._next_period_start(reading)
            return self._sample.with_backlog > self._sample.readings / 2
        return reading.now - self._busy_at >= _IDLE_S

    def _next_period_start(self, reading: Reading) -> float:
        """Return the server time at which the next measurement period starts.

        Periods are powers of two, so the measurements of workers with different periods still coincide.
        """
        return (reading.server_s // self._period_s + 1) * self._period_s

    def _end_step(self, reading: Reading) -> None:
        sample = self._sample
        span_s = reading.now - sample.start.now
        if self._usual_until is None:
            self._period_s = 2 ** ceil(log2(max(_PERIOD_FACTOR * sample.weight / self._least, _MIN_PERIOD_S)))
            self._usual_until = self._next_period_start(reading)
            sample.log_slowdown = 0.0
        if reading.now >= self._holds_until:
            self._ceiling = min(ceil(self._ceiling * 1.1), self._most)
            self._hold_s = _FIRST_HOLD_S if self._ceiling == self._most else self._hold_s
        load = min((reading.processor_s - sample.start.processor_s) / span_s, 1.0)
        slowdown = exp(sample.log_slowdown / sample.weight) - _own_delay_s(load, reading) * sample.jobs / sample.weight
        factor = _GROWTH if slowdown < _FULL_GROWTH_BELOW else max(_TARGET_SLOWDOWN / slowdown, 0.5)
        has_backlog = sample.with_backlog >= 0.8 * sample.readings
        if not (has_backlog and load < _BUSY_LOAD and self._failures.usual < _MAX_USUAL_FAILURES):
            factor = min(factor, 1.0)
        self._resize(round(self.slots * factor), reading)

    def _resize(self, slots: int, reading: Reading) -> None:
        slots = max(min(slots, self._ceiling), self._least)
        self._sample = _Sample(reading, is_settled=slots == self.slots and self._usual_until is not None)
        if slots != self.slots:
            self._previous_slots, self.slots, self._changed_at = self.slots, slots, reading.now
            self._failures.excess = self._deaths.excess = 0.0
