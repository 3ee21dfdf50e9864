"""Random jobs that combine every option about time and order, and what the manual promises for them.

Times are minutes from the start. The clock moves in steps of 10, and every duration ends in 5, so no job starts near a
boundary, and the real time that a run takes does not matter.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass, field

TICK, DAY = 10, 24 * 60
MAX_ATTEMPTS = 3
DURATIONS = (5, 25, 65, 305, 725, DAY + 5)


@dataclass
class Limits:
    """The limits of a lane or of the queue, and their current usage."""

    at_once: float = math.inf
    rate: tuple[int, int] | None = None
    """The rate limit, as (starts, minutes)."""
    has_fixed_window: bool = False
    is_ordered: bool = False
    starts: list[int] = field(default_factory=list)
    running: int = 0

    def _in_window(self, now: int) -> list[int]:
        period = self.rate[1] if self.rate else 0
        if self.has_fixed_window:
            return self.starts if self.starts and now < self.starts[0] + period else []
        return [start for start in self.starts if now < start + period]

    def objection(self, now: int) -> str | None:
        if self.running >= self.at_once:
            return "over a limit"
        return "over a rate" if self.rate and len(self._in_window(now)) >= self.rate[0] else None

    def start(self, now: int) -> None:
        self.starts, self.running = [*self._in_window(now), now], self.running + 1


@dataclass
class ModelJob:
    number: int
    lane: str | None
    priority: int
    delay: int
    expires: int | None
    hours: tuple[int, int] | None
    """The minute at which the hours open each day, and how long they stay open."""
    script: list[tuple[str, int]]
    """How its runs end before the one that succeeds: `fail` or `snooze`, with a delay."""
    due: int = 0
    expiry: float = math.inf
    runs: int = 0
    failures: int = 0
    end: str | None = None

    def objection(self, now: int) -> str | None:
        if self.end or now > self.expiry:
            return "after its end or its expiry"
        if self.hours and (now - self.hours[0]) % DAY >= self.hours[1]:
            return "outside its hours"
        return "early" if now < self.due else None


class Model:
    """A queue with three lanes. `violations` has each start that broke a promise."""

    def __init__(self, chance: random.Random, *, jobs_expire: bool) -> None:
        self._chance, self._jobs_expire = chance, jobs_expire
        self.now, self.jobs, self.violations = 0, list[ModelJob](), list[str]()
        self.queue = Limits(chance.choice([math.inf, math.inf, 1, 3]), self._rate(0.3, 8), has_fixed_window=True)
        self.lanes: dict[str | None, Limits] = {None: Limits()}
        for name in "abc":
            is_ordered = chance.random() < 0.5
            at_once = 1 if is_ordered else chance.choice([math.inf, 1, 2])
            self.lanes[name] = Limits(at_once, self._rate(0.6, 4), is_ordered=is_ordered)

    def _rate(self, likelihood: float, most: int) -> tuple[int, int] | None:
        chance = self._chance
        return (chance.randint(1, most), chance.choice(DURATIONS)) if chance.random() < likelihood else None

    def new_job(self) -> ModelJob:
        chance = self._chance
        setbacks = chance.choice([0, 0, 0, 1, 1, 2, 4])
        job = ModelJob(
            number=len(self.jobs),
            lane=chance.choice(list(self.lanes)),
            priority=chance.choice([0, 0, 0, 0, -1, 2]),
            delay=chance.choice(DURATIONS) if chance.random() < 0.2 else 0,
            expires=chance.choice(DURATIONS) if chance.random() < 0.3 else None,
            hours=(chance.randrange(5, DAY, TICK), chance.choice([60, 480, 1200])) if chance.random() < 0.4 else None,
            script=[(chance.choice(["fail", "fail", "snooze"]), chance.choice(DURATIONS)) for _ in range(setbacks)],
        )
        job.due = self.now + job.delay
        if job.expires and job.delay:
            job.expires += 5  # so that their sum ends in a five
        if job.expires and self._jobs_expire:
            job.expiry = job.due + job.expires
        self.jobs.append(job)
        return job

    def can_move(self, job: ModelJob) -> bool | None:
        """Return whether `reschedule` moves the job, or None if that depends on when a worker last claimed it."""
        if job.end or (job.runs and self.lanes[job.lane].is_ordered):
            return False
        if self.now < job.due:
            return True
        return None if job.hours else False

    def move(self, job: ModelJob, delay: int) -> None:
        job.expiry += max(0, self.now + delay - job.due)
        job.due = self.now + delay

    def unfinished(self, now: int) -> list[ModelJob]:
        return [job for job in self.jobs if not job.end and now < job.expiry]

    def _in_ordered_lane(self, lane: str | None, now: int) -> list[ModelJob]:
        """Return the jobs that hold a position in an ordered lane. A delayed job gets its position when it is due."""
        jobs = self.unfinished(now) if self.lanes[lane].is_ordered else []
        return [job for job in jobs if job.lane == lane and (job.runs or job.due <= now)]

    def _objection(self, job: ModelJob, now: int) -> str | None:
        for other in self._in_ordered_lane(job.lane, now):
            is_ahead = not other.delay and (-other.priority, other.number) < (-job.priority, job.number)
            if other is not job and (is_ahead or now < other.due):
                return f"out of order, before job {other.number}"
        return job.objection(now) or self.lanes[job.lane].objection(now) or self.queue.objection(now)

    def may_start(self, now: int) -> list[ModelJob]:
        return [job for job in self.unfinished(now) if not self._objection(job, now)]

    def overdue(self) -> list[ModelJob]:
        """Return the jobs that nothing holds back. An ordered lane may be waiting for the hours of any of its jobs."""
        now = self.now
        return [
            job
            for job in self.may_start(now)
            if not any(other.objection(now) for other in self._in_ordered_lane(job.lane, now))
        ]

    def until_next_chance(self) -> int:
        """Return the minutes until a currently blocked job may start, at most a day."""
        held = self.may_start(self.now)
        waits = range(TICK, DAY, TICK)
        return next(
            (wait for wait in waits if any(job not in held for job in self.may_start(self.now + wait))), DAY - TICK
        )

    def start(self, job: ModelJob) -> None:
        if objection := self._objection(job, self.now):
            self.violations.append(f"at minute {self.now}, {objection}: {job}")
        job.runs += 1
        for limits in (self.queue, self.lanes[job.lane]):
            limits.start(self.now)

    def finish(self, job: ModelJob) -> tuple[str, int]:
        """Return how this run ends."""
        for limits in (self.queue, self.lanes[job.lane]):
            limits.running -= 1
        how, delay = job.script.pop(0) if job.script else ("succeed", 0)
        job.due, job.failures = self.now + delay, job.failures + (how == "fail")
        job.end = "completed" if how == "succeed" else "failed" if job.failures == MAX_ATTEMPTS else None
        return how, delay
