"""Finished jobs share a round trip while claimed jobs keep the slots busy, and each way in which that wait ends."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from echomq import admin
from echomq.protocol.backoff import Fixed
from echomq.runtime import Claimed, Consumer, Done
from echomq.runtime.consumer import claim_ahead
from echomq.runtime.consumer.fetcher import Fetcher
from echomq.runtime.consumer.handler_runner import Router
from support.claiming_ahead import claim_greedily
from support.consumer_scene import ConsumerScene, until

HOUR_MS = 3_600_000
SLOTS = 4
QUICK = 40
"""How many jobs end at once, so that the consumer begins to claim ahead."""

pytestmark = pytest.mark.usefixtures("no_early_markers", "no_timed_commands")


class Backlog:
    """Jobs that end one at a time, when the test says so. No beat and no timer settles them meanwhile."""

    consumer: Consumer

    def __init__(self, scene: ConsumerScene, held: int) -> None:
        self.scene = scene
        self.ids = scene.enqueue(count=QUICK + held, token=False)
        self.started: list[str] = []
        self.running: list[asyncio.Event] = []
        self.is_free = False
        self.end_at_once = 0
        """How many of the next jobs end as soon as they start."""

    def route(self, job: Claimed) -> object:
        """Return an outcome for a job that ends at its start."""
        if not self.end_at_once:
            return self._run(job)
        self.end_at_once -= 1
        self.started.append(job.id)
        return Done()

    async def _run(self, job: Claimed) -> None:
        self.started.append(job.id)
        if len(self.started) > QUICK and not self.is_free:
            self.running.append(turn := asyncio.Event())
            await turn.wait()

    @asynccontextmanager
    async def consuming(self, **options: Any) -> AsyncIterator[Consumer]:
        """Start a consumer, and wait until it has settled the quick jobs and claimed all that it may."""
        options = {"concurrency": SLOTS, "claim_ahead": True, "beat_ms": HOUR_MS, "lease_ms": HOUR_MS} | options
        async with self.scene.consuming(Router(self.route), **options) as self.consumer:
            await until(lambda: len(self.running) == options["concurrency"], "every slot in use")
            await until(self._is_quiet_after_beat, "the quick jobs' completions")
            yield self.consumer

    async def _is_quiet_after_beat(self) -> bool:
        await self.consumer.beat()
        await self.consumer._chores.join()  # their scripts would count as transitions
        await until(lambda: not self.consumer._fetcher.under_way)
        return self.settled() == 0

    async def finish(self, count: int) -> None:
        """End the oldest running jobs. After each, wait until the next job has its slot."""
        for _ in range(count):
            running = len(self.running)
            self.running.pop(0).set()
            await until(lambda running=running: len(self.running) == running, "the next job's start")

    async def gather(self, count: int) -> None:
        await self.finish(count)
        assert (len(self.consumer._settler.waiting), self.settled()) == (count, 0)

    def settled(self) -> int:
        """Return how many jobs the server has recorded as completed, apart from the quick ones."""
        return self.scene.completed() - QUICK

    def release(self) -> None:
        self.is_free = True
        for turn in self.running:
            turn.set()

    async def drain(self) -> None:
        """Let all jobs end, and check that none has run twice."""
        self.release()
        await until(lambda: not self.scene.size("pending") and not self.scene.size("active"), "an empty queue")
        assert set(Counter(self.started).values()) == {1}


@pytest.fixture
def backlog(scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch) -> Backlog:
    """A backlog of which 20 jobs wait for a slot, and as many are left in the queue."""
    claim_greedily(monkeypatch)
    monkeypatch.setattr(claim_ahead, "MAX_AHEAD", 20)
    return Backlog(scene, SLOTS + 40)


async def test_finished_jobs_share_one_call_once_they_fill_half_a_round_trip(backlog: Backlog) -> None:
    async with backlog.consuming() as consumer:
        enough, calls = consumer._fetcher.overlap_from, backlog.scene.transitions()
        assert 3 < enough < 10
        await backlog.gather(enough - 1)
        assert backlog.scene.transitions() == calls
        await backlog.finish(1)
        await until(lambda: backlog.settled() == enough)
        assert backlog.scene.size("active") == SLOTS + 20  # the same round trip has claimed their replacements
        await backlog.drain()


async def test_job_that_ends_at_its_start_frees_its_slot_at_once_while_another_keeps_running(backlog: Backlog) -> None:
    async with backlog.consuming() as consumer:
        in_use, after_starts = [], consumer._claim_ahead._after_starts
        # Count as each round of starts ends, because any later wake of the consumer would fill a forgotten slot too.
        consumer._claim_ahead._after_starts = lambda: (in_use.append(len(consumer._slots.running())), after_starts())
        backlog.end_at_once = 1
        for _ in range(2):
            backlog.running.pop(0).set()
        await until(lambda: len(backlog.running) == SLOTS, "every slot in use again")
        assert (len(backlog.started), set(in_use)) == (QUICK + SLOTS + 3, {SLOTS})
        await backlog.drain()


async def test_gathering_ends_when_as_many_jobs_have_finished_as_still_wait_for_a_slot(
    backlog: Backlog, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(claim_ahead, "MAX_AHEAD", 6)
    async with backlog.consuming(concurrency=12) as consumer:
        assert consumer._fetcher.overlap_from > 3
        await backlog.gather(2)
        await backlog.finish(1)
        await until(lambda: backlog.settled() == 3)
        await backlog.drain()


@pytest.mark.repeated
async def test_gathered_jobs_are_settled_when_the_other_jobs_turn_long(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(claim_ahead, "_MAX_COOL_DOWN_S", claim_ahead.COOL_DOWN_S)  # after a stall of this machine
    gathered: list[str] = []
    go = asyncio.Event()

    async def handler(_: Claimed) -> None:
        if not gathered and consumer._fetcher._is_gathering() and consumer._slots.ahead > 3 * SLOTS:
            gathered.extend(active.job.id for active in consumer._settler.waiting)
        await (go.wait() if gathered else asyncio.sleep(0))

    async with scene.consuming(handler, concurrency=SLOTS, claim_ahead=True, beat_ms=HOUR_MS) as consumer:
        await until(lambda: gathered or (scene.size("pending") < 200 and not scene.enqueue(count=200)))
        await until(lambda: scene.size("active") == consumer.in_hand == SLOTS)
        assert [scene.row(job_id) for job_id in gathered] == [{}] * len(gathered)
        go.set()
        await until(lambda: not scene.size("pending") and not scene.size("active"))


async def test_gathering_ends_when_the_claimed_jobs_have_been_cancelled(backlog: Backlog) -> None:
    async with backlog.consuming() as consumer:
        await backlog.gather(2)
        cancelled = [*consumer._slots.unstarted]
        for active in cancelled:
            await consumer.submit(admin.cancel_job(backlog.scene.queue, active.job.id))
        await until(lambda: all(active.reason for active in cancelled))
        await backlog.finish(1)
        await until(lambda: backlog.settled() == 3 and consumer.tally.buried == len(cancelled))
        await backlog.drain()
    assert {active.job.id for active in cancelled}.isdisjoint(backlog.started)


async def test_cancel_request_does_not_change_the_outcome_of_a_gathered_job(backlog: Backlog) -> None:
    async with backlog.consuming(interrupt=True) as consumer:
        await backlog.gather(1)
        (finished,) = consumer._settler.waiting
        await consumer.submit(admin.cancel_job(backlog.scene.queue, finished.job.id))
        await until(lambda: finished.reason)
        await backlog.drain()
    assert backlog.scene.completed() == len(backlog.ids)


async def test_pause_ends_the_gathering_at_the_next_round_trip(backlog: Backlog) -> None:
    scene = backlog.scene
    async with backlog.consuming() as consumer:
        enough = consumer._fetcher.overlap_from
        await backlog.gather(2)
        await consumer.submit(admin.pause_queue(scene.queue))
        await backlog.finish(enough - 2)
        await until(lambda: backlog.settled() == enough and scene.size("active") == SLOTS)
        backlog.running.pop(0).set()
        await until(lambda: backlog.settled() == enough + 1)
        await consumer.submit(admin.resume_queue(scene.queue))
        await backlog.drain()


async def test_lost_connection_ends_the_gathering_and_every_finished_job_is_settled(backlog: Backlog) -> None:
    scene = backlog.scene
    async with backlog.consuming() as consumer:
        enough, consumer._backoff = consumer._fetcher.overlap_from, Fixed(1)
        await backlog.gather(enough - 1)
        scene.raw.execute("CLIENT", "PAUSE", HOUR_MS, "WRITE")
        try:
            await backlog.finish(1)
            await until(lambda: re.search(rb":consumer .* flags=b", scene.raw.execute("CLIENT", "LIST")))
            assert scene.kill_clients(":consumer") == 1
            await until(lambda: consumer.degraded.count)
        finally:
            scene.raw.execute("CLIENT", "UNPAUSE")
        await until(lambda: consumer.tally.completed == QUICK + enough)
        assert (backlog.settled(), consumer.tally.released) == (enough, 20 - enough)
        await backlog.drain()


async def test_stop_settles_the_gathered_jobs_before_the_running_jobs_end(backlog: Backlog) -> None:
    async with backlog.consuming() as consumer:
        await backlog.gather(2)
        stopping = asyncio.ensure_future(consumer.stop(HOUR_MS))
        await until(lambda: backlog.settled() == 2 and backlog.scene.size("active") == SLOTS)
        backlog.running.pop(0).set()
        await until(lambda: backlog.settled() == 3)
        backlog.release()
        await stopping
    assert (backlog.settled(), backlog.scene.size("active")) == (2 + SLOTS, 0)


async def test_beat_settles_the_gathered_jobs(backlog: Backlog) -> None:
    async with backlog.consuming() as consumer:
        await backlog.gather(2)
        await consumer.beat()
        assert backlog.settled() == 2


async def test_no_second_round_trip_leaves_while_a_beat_waits_for_the_first(backlog: Backlog, monkeypatch) -> None:
    async with backlog.consuming() as consumer:
        await backlog.gather(2)
        fetcher = consumer._fetcher
        with monkeypatch.context() as patch:
            patch.setattr(fetcher, "under_way", [None])
            patch.setattr(fetcher, "overlap_from", 2)
            assert [fetcher.ready(now) for now in (fetcher.beat_at - 1, fetcher.beat_at)] == [True, False]
        await backlog.drain()


async def test_due_job_ends_the_gathering(backlog: Backlog) -> None:
    scene = backlog.scene
    async with backlog.consuming() as consumer:
        await backlog.gather(2)
        # A real due time could pass before the gathering begins, so set the timer as a claim's reply would have.
        due_ms = consumer._fetcher.timer.next_ms = consumer.server_ms() + 20
        delayed = scene.schedule(due_ms, token=False)
        consumer._nudge.set()
        await until(lambda: scene.row(delayed)["state"] != "scheduled")
        assert backlog.settled() == 2


async def test_gathering_consumer_sleeps_and_leaves_wakes_to_other_consumers(
    backlog: Backlog, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene, checks, ready = backlog.scene, [], Fetcher.ready
    async with backlog.consuming() as consumer:
        parked = consumer.parked.count
        scene.enqueue(count=5)
        await backlog.gather(2)
        consumer._nudge.set()
        await until(lambda: not consumer._nudge.is_set())
        monkeypatch.setattr(Fetcher, "ready", lambda *args: checks.append(args) or ready(*args))
        for _ in range(20):
            await asyncio.to_thread(scene.size, "wake")
        assert (checks, consumer.parked.count, scene.size("wake")) == ([], parked, 5)
        await backlog.drain()


async def test_wake_that_reaches_a_gathering_consumer_is_passed_on(backlog: Backlog) -> None:
    scene = backlog.scene
    async with backlog.consuming() as consumer:
        consumer._source.listen_once()  # as if it had begun to wait before the backlog
        await backlog.gather(2)
        wakes = consumer._fetcher.wakes
        scene.enqueue()
        await until(lambda: consumer._fetcher.wakes > wakes and scene.size("wake") == 1)
        await backlog.drain()


@pytest.mark.table
@pytest.mark.parametrize("reason", ["no backlog", "no claiming ahead", "rate", "ceiling"])
async def test_finished_job_is_settled_at_once_if_no_claimed_job_waits(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    claim_greedily(monkeypatch)
    slots = 20  # enough for overlapping round trips
    backlog = Backlog(scene, slots if reason == "no backlog" else 3 * slots)
    with scene.dial.connect("limits") as conn:
        if reason == "rate":
            conn.run(admin.set_rate(scene.queue, 1_000_000, period_ms=1_000))
        elif reason == "ceiling":
            conn.run(admin.set_ceiling(scene.queue, 1_000))
    async with backlog.consuming(concurrency=slots, claim_ahead=reason != "no claiming ahead"):
        for finished in (1, 2, 3):
            backlog.running.pop(0).set()
            await until(lambda finished=finished: backlog.settled() == finished)
        await backlog.drain()
