"""Schedules with random downtime, pauses and changes never double a run, and their intervals join."""

from __future__ import annotations

import asyncio
import json
import random
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any, NamedTuple

import pytest

from echomq import CatchUp, EchoMQ, jobs
from echomq.protocol.discovery import clock
from echomq.protocol.replies import Claimed
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect

HOUR, DAY = 3_600_000, 86_400_000
ZONES = ("UTC", "America/Los_Angeles", "America/New_York", "Europe/Berlin", "Asia/Kolkata", "Pacific/Auckland")
DAILY = ("0 9 * * *", "30 23 * * *", "30 2 * * *", "FREQ=DAILY;BYHOUR=6;BYMINUTE=0")
LINES = (*DAILY, "0 9,17 * * *", "0 */6 * * *", "15 8 * * mon-fri")
TIMES: tuple[dict[str, Any], ...] = (
    *({"line": line} for line in (*LINES, "0 * * * *")),
    {"hours": 5},
    {"hours": 24},
    {"hours": 7, "first_in": 7_200},
    {"hours": 11, "anchor": datetime(2026, 1, 1, tzinfo=UTC)},
)


class Run(NamedTuple):
    since_ms: int
    slot_ms: int
    wall_ms: int
    follows_pause: bool


@dataclass
class Story:
    """One schedule. Its `kind` says what may happen to it besides downtime and changes of zone."""

    name: str
    kind: str
    times: dict[str, Any]
    tz: str
    options: dict[str, Any]
    is_paused: bool = False
    was_paused: bool = False
    runs: list[Run] = field(default_factory=list[Run])
    events: list[str] = field(default_factory=list[str])


class World:
    """Plays the worker and the users of many schedules."""

    def __init__(self, mq: EchoMQ, url: str, seed: int) -> None:
        self.mq, self.url, self.random = mq, url, random.Random(seed)
        self.job: Any = mq.job(name="export")(lambda name: None)
        self.running: list[Claimed] = []
        # The clocks of most of the zones change within a few weeks of this.
        now = datetime.now(UTC)
        mq.clock.advance(datetime(now.year + 1, 3, self.random.randint(1, 28), 0, 7, tzinfo=UTC) - now)
        kinds = ("every date", "zones", "times", "times", "pauses")
        self.stories = {str(n): self.new_story(str(n), kind) for n, kind in enumerate(kinds * 3)}

    def new_story(self, name: str, kind: str) -> Story:
        choose = self.random.choice
        options = choose([{}, {}, {"overlap": "skip"}, {"overlap": "wait"}, {"jitter": 600}, {"max_runs": 10_000}])
        if kind == "every date":
            times, options = {"line": choose(DAILY)}, {"catch_up": CatchUp.all(100), "jitter": choose([0, 600])}
        else:
            times = {"line": choose(LINES)} if kind == "zones" else choose(TIMES)
        story = Story(name, kind, times, choose(ZONES), options)
        self.register(story)
        return story

    def register(self, story: Story) -> None:
        options = story.times | story.options | {"name": story.name}
        story.events.append(f"{self.now:%m-%d %H:%M} {options} {story.tz}")
        if "line" in options:
            self.job.cron(options.pop("line"), tz=story.tz, **options).register(story.name)
        else:
            self.job.every(**options).register(story.name)

    @property
    def now(self) -> datetime:
        return datetime.now(UTC) + self.mq.clock.ahead

    def change(self, story: Story) -> None:
        what = self.random.choice(["zone", "zone", "times", "pause", "days off", "restart"])
        if what == "pause" and story.kind == "pauses":
            story.is_paused, story.was_paused = not story.is_paused, True
            story.events.append(f"{self.now:%m-%d %H:%M} paused={story.is_paused}")
            self.set_paused(story)
            return
        if what == "zone":
            story.tz = self.random.choice(ZONES)
        elif what == "times" and story.kind in ("times", "pauses"):
            story.times = self.random.choice(TIMES)
        elif what == "days off" and "line" in story.times:
            story.times = story.times | {"exclude": self.now.date() - timedelta(days=self.random.randint(100, 200))}
        self.register(story)

    def set_paused(self, story: Story) -> None:
        schedule = self.mq.schedule(story.name)
        assert schedule.pause() if story.is_paused else schedule.resume()

    async def fire(self) -> None:
        runner = ScheduleRunner(self.job.queue, clock=self.mq.ahead_ms)
        async with aconnect(self.url) as conn:
            while await runner.fire(conn, await conn.run(clock(self.job.queue))):
                pass

    def record_runs(self) -> None:
        while claimed := self.mq.run(jobs.claim_many(self.job.queue, 100, lease_ms=DAY)).jobs:
            self.running += claimed
            for payload in (json.loads(job.payload) for job in claimed):
                story, slot_ms = self.stories[payload["args"][0]], payload["slot_ms"]
                wall_ms = slot_ms + payload.get("slot_offset_ms", 0)
                story.runs.append(Run(payload["since_ms"], slot_ms, wall_ms, story.was_paused))
                story.was_paused = story.is_paused

    def step(self) -> None:
        self.mq.clock.advance(hours=self.random.choice([0.1, 1, 1, 3, 5, 9, 60]), seconds=self.random.randint(1, 50))
        if self.random.random() < 0.7:  # otherwise no worker is running
            asyncio.run(self.fire())
            self.record_runs()
        for story in self.random.sample(list(self.stories.values()), 5):
            self.change(story)
            self.record_runs()
        for job in self.random.sample(self.running, len(self.running) * 3 // 4 + bool(self.running)):
            self.running.remove(job)
            self.mq.run(jobs.complete(self.job.queue, job.id, job.token))


def faults(story: Story) -> list[str]:
    found: list[str] = []
    for earlier, later in pairwise(sorted(story.runs, key=lambda run: run.slot_ms)):
        checks = {
            "doubled": later.slot_ms == earlier.slot_ms,
            "overlap": later.since_ms < earlier.slot_ms,
            "gap": later.since_ms > earlier.slot_ms and not later.follows_pause,
            "local time repeated": story.kind in ("every date", "zones") and later.wall_ms <= earlier.wall_ms,
            "not the next date": story.kind == "every date" and later.wall_ms // DAY != earlier.wall_ms // DAY + 1,
        }
        times = [f"{datetime.fromtimestamp(ms / 1_000, UTC):%m-%d %H:%M}" for ms in (earlier.slot_ms, *later[:2])]
        found += [f"{fault} at {times}, after {story.events}" for fault, is_found in checks.items() if is_found]
    return found


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_no_run_is_doubled_and_intervals_join(server, queue: str, seed: int) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq, mq.testing(server.url):
        world = World(mq, server.url, seed)
        for _ in range(50):
            world.step()

    assert sum(len(story.runs) for story in world.stories.values()) > 100
    assert [fault for story in world.stories.values() for fault in faults(story)] == []
