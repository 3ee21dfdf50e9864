"""Whatever the options, no job starts when it must not, and every job runs or dies for a stated reason.

`support.time_model` makes the jobs and judges their starts. For fresh seeds, set ECHOMQ_TEST_SEEDS=FIRST-LAST.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, Hours, Job, Retry, Snooze, State, Worker
from echomq.protocol import discovery
from echomq.protocol.keys import keys
from support.frozen_clock import FrozenClock
from support.invariants import check_queue_invariants
from support.servers import Server, chosen, wire_6
from support.time_model import DAY, DURATIONS, MAX_ATTEMPTS, TICK, Limits, Model, ModelJob

FIRST, LAST = map(int, os.environ.get("ECHOMQ_TEST_SEEDS", "1-6").split("-"))
MINUTE_MS = 60_000


class OnTestClock:
    """`mq.clock`, on which expiries stay on real time. So does the queue's rate, whose window is moved by hand."""

    jobs_expire = False

    def __init__(self, mq: EchoMQ, server: Server) -> None:
        self._mq, self._server = mq, server

    def advance(self, minutes: int) -> None:
        self._mq.clock.advance(minutes=minutes)
        limiter = keys(self._mq.default_queue).limiter
        with self._server.client() as client:
            client.execute("HDEL", keys(self._mq.default_queue).meta, "window")
            client.execute("PEXPIRE", limiter, client.execute("PTTL", limiter) - minutes * MINUTE_MS)

    def work(self, concurrency: int) -> None:
        self._mq.drain_blocking(concurrency=concurrency)


class OnServerClock:
    """A server whose own clock is set, with two ordinary workers."""

    jobs_expire = True

    def __init__(self, mq: EchoMQ, clock: FrozenClock) -> None:
        self._mq, self._clock = mq, clock

    def advance(self, minutes: int) -> None:
        now_ms = self._mq.run(discovery.clock()) + minutes * MINUTE_MS
        self._clock.move(now_ms, lambda: self._mq.run(discovery.clock()))
        self._mq.run(self._mq.backend.server_clock.read())

    def work(self, concurrency: int) -> None:
        async def serve() -> None:
            await asyncio.gather(*(Worker(self._mq, burst=True, concurrency=concurrency).serve() for _ in range(2)))

        self._mq.wait_for(serve())


def app_for(server: Server, queue: str, seed: int) -> EchoMQ:
    """Return an app with one, three or five queues. To keep slots free for the others, a worker hands jobs back."""
    return EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-{number}" for number in range(seed % 3 * 2)])


def rate_text(limits: Limits) -> str | None:
    return limits.rate and "{}/{}m".format(*limits.rate)


class Scenario:
    def __init__(self, mq: EchoMQ, clock: OnTestClock | OnServerClock, seed: int) -> None:
        self.mq, self.clock, self.chance = mq, clock, random.Random(seed)
        self.model = Model(self.chance, jobs_expire=clock.jobs_expire)
        self.began = self.server_time()
        self.functions = {lane: self.define(lane, limits) for lane, limits in self.model.lanes.items()}
        self.handles: list[Job[None]] = []
        ceiling = self.model.queue.at_once
        mq.queue(mq.default_queue).set(
            rate=rate_text(self.model.queue), ceiling=None if ceiling == math.inf else ceiling
        )

    def define(self, lane: str | None, limits: Limits) -> Any:
        async def run(number: int) -> None:
            self.model.start(job := self.model.jobs[number])
            await self.mq.arun(discovery.clock())  # lets other jobs overlap
            how, delay = self.model.finish(job)
            if how != "succeed":
                raise Retry("failed", minutes=delay) if how == "fail" else Snooze(minutes=delay)

        options = {"lane_limit": limits.at_once, "lane_rate": rate_text(limits), "lane_ordered": limits.is_ordered}
        return self.mq.job(name=f"in {lane}", lane=lane, max_attempts=MAX_ATTEMPTS, **options if lane else {})(run)

    def call(self, job: ModelJob) -> Any:
        hours = None
        if job.hours:
            ends = (self.began + timedelta(minutes=each) for each in (job.hours[0], sum(job.hours)))
            opens, closes = (f"{each:%H:%M}" for each in ends)
            passes_midnight = "00:00" < closes < opens  # written as two spans, which no twelve-hour clock has
            hours = Hours(f"{opens}-24:00,00:00-{closes}" if passes_midnight else f"{opens}-{closes}", tz="UTC")
        function = self.functions[job.lane].options(
            priority=job.priority, during=hours, expires=job.expires and timedelta(minutes=job.expires)
        )
        return (function.after(minutes=job.delay) if job.delay else function).s(job.number)

    def move_some(self) -> None:
        """Reschedule some jobs in any state, by a datetime or a timedelta."""
        for job in self.model.jobs:
            if self.chance.random() < 0.3 and (moves := self.model.can_move(job)) is not None:
                delay = self.chance.choice(DURATIONS)
                span = timedelta(minutes=delay)
                when = self.chance.choice([span, self.server_time() + span])
                assert self.handles[job.number].reschedule(when) is moves, f"at minute {self.model.now}: {job}"
                if moves:
                    self.model.move(job, delay)

    def server_time(self) -> datetime:
        return datetime.fromtimestamp(self.mq.run(discovery.clock()) / 1_000, UTC)

    def work_after(self, minutes: int) -> None:
        self.model.now += minutes
        self.clock.advance(minutes)
        self.clock.work(self.chance.choice([1, 3, 10]))
        assert self.model.violations == []
        overdue = [f"{job}: {self.handles[job.number].info()}" for job in self.model.overdue()]
        assert not overdue, f"not started at minute {self.model.now}, with {self.model.queue}: {overdue}"

    def end_of(self, handle: Job[None]) -> str:
        info = handle.info()
        if info.state is State.DEAD:
            return "expired" if info.error.startswith("expired: ") else "failed"
        return "completed" if info.state is State.ABSENT else info.state.value

    def run(self) -> None:
        model, chance = self.model, self.chance
        for _ in range(6):
            self.handles += self.mq.enqueue_many([self.call(model.new_job()) for _ in range(chance.randint(0, 6))])
            self.work_after(chance.choice([0, 0, TICK, 6 * TICK, 50 * TICK]))
            self.move_some()
        for _ in range(1_000):
            if not model.unfinished(model.now):
                break
            self.work_after(model.until_next_chance())
        assert model.unfinished(model.now) == []
        self.work_after(2 * DAY)  # a scheduled job that has expired dies when it is due
        assert list(map(self.end_of, self.handles)) == [job.end or "expired" for job in model.jobs]


@pytest.mark.parametrize(
    "seed", [FIRST, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(FIRST + 1, LAST + 1))]
)
def test_random_jobs_obey_timing_rules_and_limits_on_the_test_clock(server: Server, queue: str, seed: int) -> None:
    with app_for(server, queue, seed) as mq, mq.testing(server.url):
        Scenario(mq, OnTestClock(mq, server), seed).run()


@pytest.fixture(scope="module")
def frozen(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, FrozenClock]]:
    clock = FrozenClock(tmp_path_factory.mktemp("clock"))
    clock.set(1_900_000_000_000)
    with clock.server(chosen(), module=wire_6()) as server:
        yield server, clock


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_random_jobs_obey_timing_rules_and_limits_on_a_controlled_server_clock(
    frozen: tuple[Server, FrozenClock], queue: str, seed: int
) -> None:
    server, clock = frozen
    with app_for(server, queue, seed) as mq, server.client() as client:
        Scenario(mq, OnServerClock(mq, clock), seed).run()
        assert check_queue_invariants(client, queue) == []
