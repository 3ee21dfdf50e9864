"""`mq.clock` fast-forwards scheduled jobs and schedules, and keeps slots exact."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from echomq import CatchUp, EchoMQ, Every, Fixed, Snooze, State, Worker, current_job, jobs, repeat
from echomq.errors import InvalidInputError
from echomq.protocol.verbs.repeat import Registration
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from support.consumer_scene import until
from support.servers import Server

KOLKATA = ZoneInfo("Asia/Kolkata")  # every day has 24 hours there
HOUR = timedelta(hours=1)


class Scene:
    """An app with a job that notes its slots."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq = mq
        self.slots: list[datetime] = []

        @mq.job(name="tick")
        def tick(what: str = "") -> None:
            if (slot := current_job().slot) is not None:
                self.slots.append(slot)

        self.tick = tick

    def drained(self) -> list[datetime]:
        """The slots that were due."""
        self.slots.clear()
        self.mq.drain_blocking(raise_errors=True, concurrency=1)
        return list(self.slots)

    async def has(self, count: int) -> None:
        """Wait until so many slots have run."""
        await until(lambda: len(self.slots) >= count, f"{count} slots have run")


@asynccontextmanager
async def serving(mq: EchoMQ) -> AsyncIterator[None]:
    """A worker that serves inside the block."""
    worker = Worker(mq, grace=timedelta(seconds=1))
    task = asyncio.ensure_future(worker.serve())
    try:
        yield
    finally:
        worker.stop()
        await task


@pytest.fixture
def scene(server: Server) -> Iterator[Scene]:
    mq = EchoMQ("valkey://localhost:1")
    with mq.testing(server.url):
        yield Scene(mq)


def test_advance_makes_only_jobs_within_the_span_due(scene: Scene) -> None:
    mq, tick = scene.mq, scene.tick
    soon, later = tick.after(minutes=59).enqueue("soon"), tick.after(minutes=61).enqueue("later")
    at = tick.at(datetime.now(UTC) + timedelta(minutes=59)).options(lane="acme").enqueue("at")
    moved = mq.clock.advance(hours=1)
    assert (moved.jobs, moved.recurrences, mq.clock.ahead) == (3, 0, HOUR)
    assert mq.drain_blocking().completed == 2
    assert (soon.state(), at.state(), later.state()) == (State.COMPLETED, State.COMPLETED, State.SCHEDULED)
    mq.clock.advance(timedelta(minutes=2))
    assert mq.drain_blocking().completed == 1


def test_advance_also_makes_retries_and_snoozed_jobs_due(scene: Scene) -> None:
    mq = scene.mq
    runs: list[str] = []

    @mq.job(name="fails", backoff=[600])
    def fails() -> None:
        runs.append("fails")
        if len(runs) < 3:
            raise ValueError

    @mq.job(name="naps")
    def naps() -> None:
        runs.append("naps")
        if runs.count("naps") == 1:
            raise Snooze(minutes=10)

    fails.enqueue()
    naps.enqueue()
    assert mq.drain_blocking(concurrency=1).scheduled == 2
    mq.clock.advance(minutes=9)
    assert mq.drain_blocking().runs == ()
    mq.clock.advance(minutes=1)
    assert mq.drain_blocking(concurrency=1).completed == 2


@pytest.mark.slow
@pytest.mark.deadline(120)
def test_cron_schedule_keeps_exact_times_over_repeated_advances(scene: Scene) -> None:
    mq = scene.mq
    far_hour = (datetime.now(KOLKATA).hour + 12) % 24
    scene.tick.cron(f"30 {far_hour} * * *", name="nightly", tz=KOLKATA.key).register()
    first = mq.schedule("nightly").info()
    assert first is not None
    assert first.next_slot is not None
    slot = first.next_slot.astimezone(KOLKATA)
    mq.clock.advance(first.next_slot - datetime.now(UTC) - timedelta(minutes=2))
    assert scene.drained() == []
    for day in range(4):
        mq.clock.advance(minutes=5)
        (found,) = scene.drained()
        assert found.astimezone(KOLKATA) == slot + timedelta(days=day)
        mq.clock.advance(hours=23, minutes=55)
        assert scene.drained() == []
    info = mq.schedule("nightly").info()
    assert info is not None
    assert info.next_run == info.next_slot == first.next_slot + timedelta(days=4)
    assert info.runs == 4


def test_periodic_schedule_fires_once_each_time_the_clock_advances_by_its_period(scene: Scene) -> None:
    mq = scene.mq
    first = scene.tick.every(hours=1, name="hourly").register().next_run
    assert first is not None
    assert scene.drained() == [first]
    for n in (1, 2, 3):
        mq.clock.advance(hours=1)
        assert scene.drained() == [first + n * HOUR]
    assert [info.next_run for info in mq.schedules()] == [first + 4 * HOUR]


@pytest.mark.parametrize(
    ("catch_up", "expected"),
    [("skip", []), ("one", [5]), (CatchUp.all(3), [3, 4, 5]), (CatchUp.all(9), [1, 2, 3, 4, 5])],
)
def test_large_advance_applies_the_catch_up_policy(scene: Scene, catch_up: CatchUp, expected: list[int]) -> None:
    mq, anchor = scene.mq, datetime.now(UTC) + 5 * HOUR
    first = scene.tick.every(hours=10, name="n", anchor=anchor, catch_up=catch_up).register().next_run
    assert first is not None
    mq.clock.advance(hours=4)
    assert scene.drained() == []
    mq.clock.advance(hours=46)
    assert scene.drained() == [first + (n - 1) * 10 * HOUR for n in expected]


def test_jittered_run_fires_at_next_run_with_its_unjittered_slot(scene: Scene) -> None:
    mq = scene.mq
    scene.tick.every(days=1, name="n", anchor=datetime.now(UTC) - 12 * HOUR, jitter=3_600).register()
    for _ in range(3):
        info = mq.schedule("n").info()
        assert info is not None
        assert info.next_run is not None
        assert info.next_slot is not None
        put_off = info.next_run - info.next_slot
        mq.clock.advance(info.next_run - mq.clock.ahead - datetime.now(UTC) - timedelta(minutes=1))
        assert scene.drained() == []
        mq.clock.advance(minutes=2)
        assert scene.drained() == [info.next_slot]
        assert timedelta(0) <= put_off <= HOUR


def test_max_runs_and_end_follow_the_advanced_clock(scene: Scene) -> None:
    mq = scene.mq
    end = datetime.now(UTC) + timedelta(days=10)
    scene.tick.every(days=1, name="runs", max_runs=2).register()
    scene.tick.every(days=7, name="ends", end=end).register()
    for _ in range(5):
        scene.drained()
        mq.clock.advance(days=4)
    found = [mq.schedule(name).info() for name in ("runs", "ends")]
    assert [info and info.over for info in found] == [True, True]
    assert [info and info.runs for info in found] == [2, 2]


def test_register_pause_resume_and_run_now_use_the_advanced_clock(scene: Scene) -> None:
    mq = scene.mq
    mq.clock.advance(hours=5, minutes=7)
    now = datetime.now(UTC) + mq.clock.ahead
    hourly = scene.tick.every(hours=1, name="hourly")
    first = hourly.register().next_run
    assert first is not None
    assert now - timedelta(milliseconds=1) <= first <= now + timedelta(minutes=1)
    assert hourly.register().verdict is Registration.UNCHANGED
    assert scene.drained() == [first]
    assert hourly.pause()
    mq.clock.advance(minutes=150)
    assert scene.drained() == []
    assert hourly.resume()
    info = hourly.info()
    assert info is not None
    assert info.next_run == first + 3 * HOUR
    mq.clock.advance(minutes=30)
    assert scene.drained() == [first + 3 * HOUR]
    job = hourly.run_now()
    (slot,) = scene.drained()
    assert job.state() is State.COMPLETED
    assert timedelta(0) <= datetime.now(UTC) + mq.clock.ahead - slot < timedelta(minutes=1)


def test_drain_registers_declared_schedules_only_with_schedules_true(scene: Scene) -> None:
    mq = scene.mq

    @mq.job(name="declared", schedule=Every(hours=2, first_in=timedelta(hours=2)))
    def declared() -> None: ...

    assert mq.drain_blocking().runs == ()
    assert mq.schedule("declared").info() is None
    mq.drain_blocking(schedules=True)
    mq.clock.advance(hours=2)
    assert [run.name for run in mq.drain_blocking(schedules=True).runs] == ["declared"]


async def test_running_worker_fires_each_scheduled_time_once_as_the_clock_advances(server: Server) -> None:
    mq = EchoMQ("valkey://localhost:1")
    async with mq.testing(server.url):
        scene = Scene(mq)
        first = (await scene.tick.every(hours=1, name="plain").aregister()).next_run
        assert first is not None
        await scene.tick.every(hours=1, name="rich", anchor=first, catch_up=CatchUp.all(1_000)).aregister()
        async with serving(mq):
            await scene.has(1)
            for n in range(1, 41):
                await mq.clock.aadvance(hours=1)
                await scene.has(1 + 2 * n)
        assert sorted(scene.slots) == sorted([first, *(first + n * HOUR for n in range(1, 41) for _ in range(2))])


@pytest.mark.repeated
async def test_rapid_advances_with_a_running_worker_neither_lose_nor_duplicate_runs(server: Server) -> None:
    mq = EchoMQ("valkey://localhost:1")
    async with mq.testing(server.url):
        scene = Scene(mq)
        anchor = datetime.now(UTC).replace(microsecond=0) + timedelta(minutes=30)
        await scene.tick.every(hours=1, name="n", anchor=anchor, catch_up=CatchUp.all(1_000)).aregister()
        async with serving(mq):
            for n in range(60):
                await mq.clock.aadvance(minutes=20 + n)
            passed = (datetime.now(UTC) + mq.clock.ahead - anchor) // HOUR + 1
            await scene.has(passed)
        assert sorted(scene.slots) == [anchor + n * HOUR for n in range(passed)]


async def test_schedules_do_not_fire_while_an_advance_is_in_progress(server: Server, queue: str) -> None:
    now_ms = int(datetime.now(UTC).timestamp() * 1_000)
    moving = {"while": lambda: None, "meanwhile": iter([0, 3_600_000]).__next__}
    async with EchoMQ(server.url) as mq:
        await mq.arun(repeat.register(queue, "n", every_ms=3_600_000, template=b"{}", first_run_ms=1))
        conn = await mq.aconnection()
        for ahead in moving.values():
            assert await ScheduleRunner(queue, clock=ahead).fire(conn, now_ms) == 1, "so that it looks again"
            assert await mq.arun(jobs.pending_size(queue)) == 0
        await ScheduleRunner(queue, clock=lambda: 0).fire(conn, now_ms)
        assert await mq.arun(jobs.pending_size(queue)) == 1


def test_advance_affects_only_the_queues_of_the_test(server: Server) -> None:
    with EchoMQ(server.url) as other:
        other.run(jobs.enqueue_in("default", "JOB0NgWEfAEJfs", b"{}", delay_ms=3_600_000))
        other.run(repeat.register("default", "n", every_ms=1_000, template=b"{}", first_run_ms=10**13))
        mq = EchoMQ("valkey://localhost:1")
        with mq.testing(server.url), server.client() as client:
            Scene(mq).tick.after(hours=1).enqueue()
            before = client.execute("ZRANGE", "emq:{default}:schedule", 0, -1, "WITHSCORES")
            moved = mq.clock.advance(days=2)
            assert (moved.jobs, moved.recurrences) == (1, 0)
            assert client.execute("ZRANGE", "emq:{default}:schedule", 0, -1, "WITHSCORES") == before
            assert client.execute("ZSCORE", "emq:{default}:repeat", "n") == b"10000000000000"


@pytest.mark.slow
def test_advance_shifts_thousands_of_jobs_by_exactly_the_same_amount(scene: Scene) -> None:
    mq, tick = scene.mq, scene.tick
    sent = mq.enqueue_many(tick.after(hours=1, milliseconds=n).s(str(n)) for n in range(2_500))
    paused = tick.every(hours=1, name="paused")
    paused.register()
    paused.pause()
    before = {each.id: each.run_at for each in mq.enqueued()}
    assert mq.clock.advance(minutes=30).jobs == 2_500
    after = {each.id: each.run_at for each in mq.enqueued()}
    assert {each.id for each in sent} == after.keys()
    assert {a - b for job in sent if (a := after[job.id]) and (b := before[job.id])} == {timedelta(minutes=-30)}
    info = paused.info()
    assert info is not None
    assert (info.paused, info.next_run) == (True, None)


def test_advance_refuses_missing_negative_or_too_large_spans(scene: Scene) -> None:
    clock = scene.mq.clock
    for wrong in ({}, {"hours": -1}, {"days": 20 * 366 + 1}):
        with pytest.raises(InvalidInputError, match="advance"):
            clock.advance(**wrong)
    clock.advance(days=20 * 366)
    with pytest.raises(InvalidInputError, match="exceed the limit of 20 years"):
        clock.advance(days=1)
    assert clock.ahead == timedelta(days=20 * 366)


@pytest.mark.slow
def test_drain_starts_a_run_held_by_the_overlap_policy_once_the_previous_job_ends(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The drain must not depend on how soon the wake arrives.
    monkeypatch.setattr("echomq.runtime.consumer.fetcher.Fetcher.on_wake", lambda _: None)
    with EchoMQ(server.url, default_queue=queue) as mq, mq.testing(server.url):
        errors: list[Exception] = []

        @mq.job(name="flaky", backoff=Fixed(HOUR * 1.25))
        async def flaky() -> None:
            await asyncio.sleep(0.03)  # so that the schedule finds it still running
            if errors:
                raise errors.pop()

        flaky.every(HOUR, name="n", overlap="wait").register()
        for _ in range(3):
            errors.append(OSError())
            completed = []
            for hours in (1, 0.5, 0.5):
                completed.append(mq.drain_blocking().completed)
                mq.clock.advance(hours=hours)
            assert completed == [0, 0, 2]
