"""Limits, rates and pauses of lanes agree with a plain model to the millisecond, whatever happens in any order."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from echomq.protocol.lane_rules import rule_of
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin, admission, jobs, lanes
from support.call_runner import Runner, Scene
from support.frozen_clock import FrozenClock
from support.invariants import check_queue_invariants
from support.packed_options import packed_options
from support.servers import chosen, wire_6

PERIOD_MS = 10
START_MS = 1_900_000_000_000


@dataclass
class Lane:
    """Limits and rates are numbers, with `math.inf` for none. An operator's are None until they are set."""

    name: str
    sent: tuple[float, float] = (math.inf, math.inf)
    limit: float | None = None
    rate: float | None = None
    paused: bool = False
    paused_until: int = 0
    waiting: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By id, the job's priority and when it is due."""
    active: dict[str, tuple[int, Claimed]] = field(default_factory=dict)
    starts: list[int] = field(default_factory=list)

    @property
    def id(self) -> str:
        return lanes.lane_id(self.name)

    def may_start(self, now_ms: int) -> list[str]:
        """The jobs that may start now, in their order."""
        if self.paused or self.paused_until > now_ms:
            return []
        in_window = sum(now_ms - start <= PERIOD_MS for start in self.starts)
        room = min((self.limit or self.sent[0]) - len(self.active), (self.rate or self.sent[1]) - in_window)
        due = sorted((-priority, job_id) for job_id, (priority, at) in self.waiting.items() if at <= now_ms)
        return [job_id for place, (_, job_id) in enumerate(due) if place < room]

    def start(self, job: Claimed, now_ms: int) -> None:
        self.active[job.id] = self.waiting.pop(job.id)[0], job
        if (rate := self.rate or self.sent[1]) != math.inf:
            self.starts = [*self.starts, now_ms][-int(rate) :]


class Run:
    """Does the same to a queue and to the model."""

    def __init__(self, scene: Scene, clock: FrozenClock, seed: int) -> None:
        self.scene, self.clock, self.random = scene, clock, random.Random(seed)
        self.now_ms = START_MS + seed * 1_000_000
        self.lanes = [Lane(name) for name in "abc"]
        self.claims = 0
        self.wait(0)

    def wait(self, ms: int) -> None:
        self.now_ms += ms
        self.clock.set(self.now_ms)
        while self.scene.now_ms() != self.now_ms:  # a server may keep the time for a millisecond
            pass

    def number(self) -> float:
        return self.random.choice((1, 2, 3, 5, math.inf))

    def step(self) -> None:
        steps = {self.send: 6, self.claim: 8, self.end: 8, self.tick: 6, self.operate: 2}
        self.random.choices(list(steps), list(steps.values()))[0](self.random.choice(self.lanes))

    def tick(self, _: Lane) -> None:
        self.wait(self.random.choice((1, 1, 2, 4, PERIOD_MS, PERIOD_MS + 1)))

    def send(self, lane: Lane) -> None:
        scene, rule, ids = self.scene, None, self.scene.minter.mint_many(self.random.randint(1, 4))
        if not (lane.waiting or lane.active):
            lane.sent = math.inf, math.inf
        if self.random.random() < 0.7:
            if lane.sent == (math.inf, math.inf) or self.random.random() < 0.2:
                lane.sent = self.number(), self.number()
            rule = rule_of(lane.sent[0], written(lane.sent[1]))
        priority, delay_ms = self.random.choice((0, 0, 5, -5)), self.random.choice((None, None, 3))
        options = {"at_ms": None, "delay_ms": delay_ms, "group": lane.id, "lane_text": lane.name, "priority": priority}
        if len(ids) == 1:
            call = admission.admit(scene.queue, ids[0], b"p", **options)
            scene.run(admission.with_lane_rule(call, rule) if rule else call)
        else:
            packed = packed_options(**options, lane_rule=rule)
            scene.run(admission.admit_many(scene.queue, ids, [b"p"] * len(ids), [packed] * len(ids)))
        lane.waiting |= dict.fromkeys(ids, (priority, self.now_ms + (delay_ms or 0)))

    def claim(self, _: Lane, n: int | None = None) -> None:
        scene, n = self.scene, n or self.random.choice((1, 2, 50))
        scene.run(jobs.promote(scene.queue, 1_000))
        allowed = {lane.id: lane.may_start(self.now_ms) for lane in self.lanes}
        claimed = scene.run(jobs.claim_many(scene.queue, n)).jobs
        assert len(claimed) == min(n, sum(map(len, allowed.values())))
        self.claims += len(claimed)
        for lane in self.lanes:
            own = [job for job in claimed if job.group == lane.id]
            assert [job.id for job in own] == allowed[lane.id][: len(own)]
            for job in own:
                lane.start(job, self.now_ms)

    def end(self, lane: Lane, ways: tuple[str, ...] = ("done", "done", "done", "retry", "snooze", "lapse")) -> None:
        scene = self.scene
        for priority, job in [lane.active.pop(each) for each in list(lane.active) if self.random.random() < 0.7]:
            way = self.random.choice(ways)
            if way == "done":
                scene.run(jobs.complete_many(scene.queue, [(job.id, job.attempts)]))
                continue
            if way == "retry":
                scene.run(jobs.retry(scene.queue, job.id, job.attempts, delay_ms=2, max_attempts=999, error="e"))
            elif way == "snooze":
                scene.run(jobs.delay(scene.queue, job.id, job.attempts, delay_ms=0))
            else:
                scene.lapse(job.id)
                scene.run(jobs.sweep(scene.queue, max_stalled=999))
            lane.waiting[job.id] = priority, self.now_ms + (2 if way == "retry" else 0)

    def operate(self, lane: Lane) -> None:
        scene, value = self.scene, self.random.choice((None, self.number()))
        match self.random.choice(("limit", "rate", "weight", "pause", "pause for", "pause for", "resume", "resume")):
            case "limit":
                lane.limit = value
                scene.run(lanes.limit(scene.queue, lane.id, value, name=lane.name))
            case "rate":
                lane.rate = value
                scene.run(lanes.rate(scene.queue, lane.id, value and written(value), name=lane.name))
            case "weight":
                scene.run(lanes.weight(scene.queue, lane.id, self.random.choice((None, 2, 4)), name=lane.name))
            case "pause":
                lane.paused = True
                scene.run(lanes.pause(scene.queue, lane.id, name=lane.name))
            case "pause for":
                span_ms = self.random.randint(0, 3 * PERIOD_MS)
                lane.paused_until = max(lane.paused_until, self.now_ms + span_ms)
                scene.run(lanes.pause_for(scene.queue, lane.id, span_ms, name=lane.name))
            case _:
                lane.paused, lane.paused_until = False, 0
                scene.run(lanes.resume(scene.queue, lane.id))

    def finish(self) -> None:
        """Take back what operators have said, and complete every job."""
        for lane in self.lanes:
            lane.limit, lane.rate, lane.paused, lane.paused_until = None, None, False, 0
            self.scene.run(lanes.resume(self.scene.queue, lane.id))
            for verb in (lanes.limit, lanes.rate, lanes.weight):
                self.scene.run(verb(self.scene.queue, lane.id, None))
        while any(lane.waiting or lane.active for lane in self.lanes):
            self.claim(self.lanes[0], 50)
            for lane in self.lanes:
                self.end(lane, ("done",))
            self.wait(PERIOD_MS + 2)


def written(rate: float) -> str | float:
    return rate if rate == math.inf else f"{rate}/{PERIOD_MS}ms"


@pytest.fixture(scope="module")
def frozen(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Runner, FrozenClock]]:
    clock = FrozenClock(tmp_path_factory.mktemp("clock"))
    clock.set(START_MS)
    with clock.server(chosen(), module=wire_6()) as server, server.client() as client:
        yield Runner(client), clock


@pytest.mark.slow
@pytest.mark.usefixtures("server")  # so that it runs on every kind of server
@pytest.mark.parametrize("seed", range(8))
def test_claims_under_random_lane_limits_and_rates_match_a_reference_model(
    frozen: tuple[Runner, FrozenClock], queue: str, seed: int
) -> None:
    runner, clock = frozen
    run = Run(Scene(runner, queue), clock, seed)
    for step in range(400):
        run.step()
        if step % 10 == 0:
            assert check_queue_invariants(runner.client, queue) == []
    assert run.claims > 20
    run.finish()
    run.scene.run(admin.retain(queue))
    base = run.scene.keys.base
    left = {key.decode().removeprefix(base) for key in runner.execute("KEYS", base + "*")}
    assert left <= {"metrics:completed", "metrics:failing", "wake", "turn", "withdrawn:scan"}
