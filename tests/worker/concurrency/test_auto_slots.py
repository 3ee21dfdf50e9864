"""A worker with `concurrency="auto"`. In most of these tests the test chooses the number of slots, not the rule."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from echomq import Discard, EchoMQ, InvalidInputError, Snooze, Worker, admin, current_job, metrics
from echomq.worker.concurrency import auto_slots
from echomq.worker.concurrency.auto_concurrency import Reading
from echomq.worker.concurrency.concurrency_option import slot_range
from echomq.worker.execution import django_connections
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.servers import Server
from support.subprocesses import NOTING, noted, starting

pytestmark = pytest.mark.filterwarnings("ignore::echomq.errors.BlockingCallWarning")


class ManualRule:
    """Records what the worker reports. The test sets `slots`."""

    def __init__(self) -> None:
        self.slots = 10
        self.ends: list[str] = []
        self.readings: list[Reading] = []

    def completed(self, function: str, *_: float) -> None:
        self.ends.append(function)

    def failed(self, *_: float, is_dead: bool) -> bool:
        self.ends.append("died" if is_dead else "failed")
        return False

    def review(self, reading: Reading) -> None:
        self.readings.append(reading)

    async def next_reading(self) -> Reading:
        self.readings.clear()
        await until(lambda: self.readings)
        return self.readings[0]


@pytest.fixture
def rule(monkeypatch: pytest.MonkeyPatch) -> ManualRule:
    manual = ManualRule()
    monkeypatch.setattr(auto_slots, "AutoConcurrency", lambda *_: manual)
    monkeypatch.setattr(auto_slots, "_TICK_S", 0.005)
    return manual


class Held:
    """Jobs that run until the test ends them, the oldest first."""

    def __init__(self, mq: EchoMQ, **options: Any) -> None:
        self.mq = mq
        self.running: list[tuple[str, asyncio.Event]] = []

        @mq.job(name="held", **options)
        async def held() -> None:
            self.running.append((current_job().queue, end := asyncio.Event()))
            await end.wait()

        self.job = held

    def send(self, count: int, **options: Any) -> None:
        self.mq.enqueue_many(self.job.options(**options).s() for _ in range(count))

    def end(self, count: int) -> None:
        for _ in range(count):
            self.running.pop(0)[1].set()

    async def reach(self, count: int) -> None:
        await until(lambda: len(self.running) >= count)
        assert len(self.running) == count


@pytest.mark.parametrize(
    ("given", "pool", "expected"),
    [
        (7, 16, (7, 7)),
        ("auto", None, (10, 200)),
        ("auto:50", None, (10, 50)),
        ("auto:4", None, (4, 4)),
        ("auto", 16, (16, 200)),
        ("auto:12", 16, (12, 12)),
    ],
)
def test_slot_range_derives_min_and_max_slots_from_concurrency(
    given: Any, pool: int | None, expected: tuple[int, int]
) -> None:
    assert slot_range(given, pool) == expected


@pytest.mark.parametrize("given", ["Auto", "auto:", "auto:0", "auto:100001", "auto:-5", "auto:5\n", "10", "", None])
def test_an_invalid_concurrency_is_refused(mq: EchoMQ, given: Any) -> None:
    Held(mq)
    with pytest.raises(InvalidInputError, match="concurrency"):
        Worker(mq, concurrency=given)


async def test_auto_concurrency_grows_to_the_maximum_under_a_backlog(mq: EchoMQ, queue: str, working) -> None:
    running, most = set[str](), 0

    @mq.job(name="call")
    async def call() -> None:
        nonlocal most
        running.add(current_job().id)
        most = max(most, len(running))
        await asyncio.sleep(0.04)  # its work
        running.remove(current_job().id)

    def keep_backlog() -> bool:
        if mq.run(metrics.counts(queue)).pending < 100:
            mq.enqueue_many(call.s() for _ in range(200))
        return most >= 14

    async with working(concurrency="auto:14", queues=[queue]):
        await until(keep_backlog)
    assert most == 14


@pytest.mark.parametrize("queues", [1, 2])
async def test_raising_slots_starts_jobs_and_lowering_lets_running_jobs_finish(
    mq: EchoMQ, queue: str, working, rule: ManualRule, queues: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.consumer.reserved_slots.LONG_S", 0)  # so one slot stays free for another queue
    held = Held(mq)
    held.send(100)
    kept_free = queues - 1
    async with working(concurrency="auto", grace=0, queues=[queue, f"{queue}-other"][:queues]) as worker:
        await held.reach(10 - kept_free)
        rule.slots = 40
        await held.reach(40 - kept_free)
        rule.slots = 15
        await rule.next_reading()
        held.end(25)
        await until(lambda: worker.consumers[0].tally.completed == 25)
        await held.reach(15 - kept_free)
        assert mq.run(metrics.counts(queue)).active == 15 - kept_free
    counts = mq.run(metrics.counts(queue))
    assert (counts.pending, counts.active) == (75, 0)


async def test_queues_share_the_new_slots_by_weight(mq: EchoMQ, queue: str, working, rule: ManualRule) -> None:
    held, other = Held(mq), f"{queue}-other"
    held.send(100)
    held.send(100, queue=other)
    async with working(concurrency="auto", grace=0, queues={queue: 3, other: 1}):
        await held.reach(10)
        rule.slots = 80
        await held.reach(80)
        assert Counter(name for name, _ in held.running) == {queue: 60, other: 20}


@pytest.mark.parametrize("limit", ["ceiling", "rate", "lane limit"])
async def test_jobs_held_by_a_rate_or_concurrency_limit_neither_fill_new_slots_nor_count_as_backlog(
    mq: EchoMQ, queue: str, working, rule: ManualRule, limit: str
) -> None:
    held = Held(mq, **{"lane": "acme", "lane_limit": 25} if limit == "lane limit" else {})
    mq.run(admin.set_ceiling(queue, 25 if limit == "ceiling" else None))
    if limit == "rate":
        mq.run(admin.set_rate(queue, 25, period_ms=3_600_000))
    held.send(100)
    async with working(concurrency="auto", grace=0, queues=[queue]):
        await held.reach(10)
        assert (await rule.next_reading()).has_backlog
        rule.slots = 60
        await held.reach(25)
        await until(lambda: not rule.readings[-1].has_backlog)
        assert (rule.readings[-1].running, mq.run(metrics.counts(queue)).active) == (25, 25)


async def test_auto_concurrency_tells_deaths_from_retries_and_ignores_cancelled_batch_and_unknown_jobs(
    mq: EchoMQ, queue: str, rule: ManualRule
) -> None:
    @mq.job(name="ends", backoff=3_600)
    async def ends(how: str) -> None:
        if how == "sleeps":
            await current_job().asleep("rest", hours=1)
        if how == "is cancelled":
            await mq.handle(current_job().id).acancel()
            await asyncio.Event().wait()
        if error := {"raises": OSError(), "snoozes": Snooze(3_600), "discards": Discard("no")}.get(how):
            raise error

    @mq.batch(name="batch", queue=f"{queue}-other", size=2, wait=0)
    async def batch(items: list[int]) -> None: ...

    mq.enqueue_many(map(ends.s, ["returns", "sleeps", "is cancelled", "raises", "snoozes", "discards"]))
    ends.options(max_attempts=1).enqueue("raises")
    mq.enqueue_many([batch.s(1), batch.s(2), mq.remote("unknown").s()])
    await Worker(mq, concurrency="auto", burst=True, unknown_patience=0).serve()
    assert Counter(rule.ends) == {"ends": 2, "failed": 2, "died": 2}


async def test_busy_event_loop_is_reported_as_late_timers(mq: EchoMQ, queue: str, working, rule: ManualRule) -> None:
    @mq.job(queue=queue)
    async def block() -> None:
        time.sleep(0.02)
        await block.aenqueue()

    await block.aenqueue()
    async with working(concurrency="auto"):
        await until(lambda: any(reading.timer_lateness_s > 0.005 for reading in rule.readings))


async def test_inspect_workers_shows_the_current_slot_count(
    mq: EchoMQ, queue: str, working, rule: ManualRule, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.heartbeat.HEARTBEAT_S", 0.01)
    held = Held(mq)
    held.send(20)
    rule.slots = 42
    async with working(concurrency="auto", grace=0) as worker:
        await held.reach(20)
        await worker.consumers[0].beat()
        await until(lambda: [info.concurrency for info in mq.inspect.workers()] == [42])
        held.end(20)
        await until(lambda: [info.in_hand for info in mq.inspect.workers()] == [0])
        rule.slots = 10  # an idle queue sends no heartbeat unless its last one is outdated
        await until(lambda: [info.concurrency for info in mq.inspect.workers()] == [10])


async def test_plain_functions_get_more_threads_which_end_when_idle(
    mq: EchoMQ, queue: str, working, rule: ManualRule
) -> None:
    together, threads = threading.Barrier(30), set[threading.Thread]()

    @mq.job(name="meet")
    def meet() -> None:
        threads.add(threading.current_thread())
        together.wait()

    rule.slots = 30
    async with working(concurrency="auto", queues=[queue]) as worker:
        for done in (30, 60):
            mq.enqueue_many(meet.s() for _ in range(30))
            await until(lambda done=done: worker.consumers and worker.consumers[0].tally.completed == done)
            await until(lambda: not any(thread.is_alive() for thread in threads))
    assert len(threads) == 60


@pytest.mark.parametrize("shrinks", ["after the jobs", "during the jobs"])
async def test_surplus_threads_close_their_connections_and_end_when_the_slots_shrink(
    mq: EchoMQ, queue: str, working, rule: ManualRule, monkeypatch: pytest.MonkeyPatch, shrinks: str
) -> None:
    go, threads, closed = threading.Event(), list[threading.Thread](), list[threading.Thread]()
    monkeypatch.setattr(auto_slots, "_TICKS_TO_END_THREADS", 10**9)  # no thread ends just because it is idle
    monkeypatch.setattr(django_connections, "close_all", lambda: closed.append(threading.current_thread()))

    @mq.job(name="hold")
    def hold() -> None:
        threads.append(threading.current_thread())
        go.wait()

    mq.enqueue_many(hold.s() for _ in range(30))
    rule.slots = 30
    async with working(concurrency="auto", queues=[queue]) as worker:
        try:
            await until(lambda: len(threads) == 30)
            if shrinks == "during the jobs":
                rule.slots = 12
                await rule.next_reading()
        finally:
            go.set()
        await until(lambda: worker.consumers[0].tally.completed == 30)
        rule.slots = 12
        await until(lambda: sum(thread.is_alive() for thread in threads) <= 12)
        ended = {thread for thread in threads if not thread.is_alive()}
        assert (len(ended), set(closed) & set(threads)) == (18, ended)


async def test_worker_is_stuck_only_if_timed_out_threads_hold_all_current_slots(
    mq: EchoMQ, queue: str, working, rule: ManualRule
) -> None:
    go = threading.Event()
    hang = mq.job(name="hang", timeout=0.01, max_attempts=1)(lambda: go.wait() and None)
    mq.enqueue_many(hang.s() for _ in range(12))
    rule.slots = 20
    try:
        async with working(concurrency="auto", queues=[queue]) as worker:
            await until(lambda: worker.consumers and worker.consumers[0].late == 12)
            assert not worker.consumers[0].internal_is_stuck
            rule.slots = 12
            await until(lambda: worker.consumers[0].internal_is_stuck)
    finally:
        go.set()


@pytest.mark.slow
async def test_raising_slots_starts_more_jobs_on_a_cluster(
    cluster: ClusterServers, queue: str, rule: ManualRule
) -> None:
    queues = [f"{queue}-{number}" for number in range(3)]
    async with EchoMQ(cluster.url, default_queue=queues[0], queues=queues) as mq:
        held = Held(mq)
        for name in queues:
            held.send(30, queue=name)
        worker = Worker(mq, concurrency="auto", grace=0)
        serving = asyncio.ensure_future(worker.serve())
        try:
            await held.reach(10)
            rule.slots = 60
            await held.reach(60)
        finally:
            worker.stop()
            await serving


TASKS = f"""{NOTING}
@mq.job(name="apart", process=True)
def apart(number):
    note("ran", number)
"""


@pytest.mark.slow
def test_a_supervisor_replaces_auto_workers_and_their_pools_keep_their_size(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    mq.enqueue_many(mq.remote("apart").s(number) for number in range(150))
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        supervisor = start("--concurrency", "auto:50", "--pool", "1", "--max-jobs", "100", "--burst")
        assert supervisor.wait() == 0
    ran = noted(tmp_path / "ran")
    assert (sorted(number for number, _ in ran), len({pid for _, pid in ran})) == (list(range(150)), 2)
    assert supervisor.log.count("10 to 50 at once") == 2
