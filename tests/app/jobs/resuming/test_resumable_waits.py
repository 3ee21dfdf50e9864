"""Sleeps and signals: a waiting job is a scheduled job, which holds no worker and has not failed."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from echomq import (
    Dedup,
    Depends,
    EchoMQ,
    JobContext,
    Middleware,
    Signal,
    State,
    Suspended,
    current_job,
    metrics,
)
from echomq.errors import EagerError, InvalidInputError, StateError
from echomq.protocol.limits import MAX_MEMO_NAMES
from echomq.protocol.verbs import memo
from echomq.protocol.verbs.for_tests import keys_with_windows, make_due
from support.apps import burst, envelope
from support.consumer_scene import until
from support.resuming import after, death, entries, row
from support.servers import Server


@dataclass
class Payment:
    cents: int


PAID = Signal("paid", Payment)


def sleeper(mq: EchoMQ, ran: list[object], **options):
    @mq.job(name="sleeper", **options)
    def work(what: object = None) -> None:
        current_job().step("before", ran.append, what)
        current_job().sleep("nap", hours=2)
        ran.append("woke")

    return work


def receiver(mq: EchoMQ, timeout: float = 7_200):
    @mq.job(name="receiver")
    async def work() -> Payment | None:
        payment = await current_job().areceive(PAID, timeout=timeout)
        await current_job().asleep("nap", hours=1)
        return payment

    return work


def test_sleep_keeps_its_original_wake_time_and_uses_no_attempt(mq: EchoMQ) -> None:
    hours, attempts = [2], list[int]()
    instant = (datetime.now(UTC) + timedelta(days=9)).replace(microsecond=0)

    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        attempts.append(current_job().attempt)
        current_job().sleep("past", datetime(2001, 1, 1, tzinfo=UTC))
        current_job().sleep("span", hours=hours[0])
        current_job().sleep("instant", instant)

    job = work.enqueue()
    burst(mq)
    hours[0] = 50
    after(mq, hours=1)
    assert row(job)["waits"] == b"sleep:span"
    after(mq, hours=1)
    assert (job.state(), job.info().due, attempts) == (State.SCHEDULED, instant, [1, 1, 1])


def test_failures_count_over_the_whole_job_and_each_run_has_a_fresh_timeout(mq: EchoMQ) -> None:
    left = list[timedelta]()

    @mq.job(name="work", max_attempts=2, backoff=0, timeout=600)
    def work() -> None:
        job = current_job()
        left.append((job.deadline or job.enqueued) - datetime.now(UTC))
        assert job.attempt > 1
        job.sleep("nap", hours=1)
        raise OSError

    job = work.enqueue()
    burst(mq)
    after(mq, hours=1)
    assert (job.state(), job.info().failures, len(left)) == (State.DEAD, 2, 3)
    assert min(left) > timedelta(seconds=500)


@pytest.mark.table
@pytest.mark.parametrize("instead", [None, ValueError("in its place"), asyncio.CancelledError()])
@pytest.mark.parametrize("is_async", [False, True])
def test_job_that_swallows_the_suspended_exception_is_still_suspended(mq, is_async, instead) -> None:
    seen = list[object]()

    class Watch(Middleware):
        def after(self, job: JobContext, result: object) -> None:
            seen.append("after")

        def error(self, job: JobContext, error: BaseException) -> None:
            seen.append(type(error))

    @contextmanager
    def deaf() -> Iterator[None]:
        with suppress(Suspended):
            yield
        if instead is not None:
            raise instead

    def plain() -> None:
        with deaf():
            current_job().sleep("nap", hours=1)

    async def awaited() -> None:
        with deaf():
            await current_job().asleep("nap", hours=1)

    work = mq.job(name="work")(awaited if is_async else plain)
    bare = work.enqueue()
    burst(mq)
    mq.middleware(Watch)
    watched = work.enqueue()
    burst(mq)
    assert [(each.state(), each.info().failures) for each in (bare, watched)] == 2 * [(State.SCHEDULED, 0)]
    assert seen == [Suspended]


def test_finally_block_runs_at_every_wait_but_its_steps_only_at_the_end(mq: EchoMQ) -> None:
    ran = list[str]()

    def session() -> Iterator[None]:
        try:
            yield
        except Suspended:
            ran.append("rolled back")
            raise

    @mq.job(name="work")
    def work(_: None = Depends(session)) -> None:
        job = current_job()
        done = job.cursor("c", 0)
        try:
            job.sleep("nap", hours=1)
        except Exception:  # noqa: BLE001
            ran.append("caught")
        finally:
            ran.append(f"finally {done.value}")
            with suppress(Suspended):
                done.save(1)
            job.step("close", ran.append, "close")

    work.enqueue()
    burst(mq)
    after(mq, hours=1)
    assert ran == ["finally 0", "rolled back", "finally 0", "close"]


async def nap() -> None:
    await current_job().asleep("nap", hours=1)


async def in_a_step() -> None:
    await current_job().astep("outer", nap)


async def beside_a_step() -> None:
    over = asyncio.Event()
    step = asyncio.ensure_future(current_job().astep("other", over.wait))
    try:
        await nap()
    finally:
        over.set()
        await asyncio.gather(step, return_exceptions=True)


async def in_a_task() -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(nap())


@pytest.mark.parametrize("function", [in_a_step, beside_a_step, in_a_task])
def test_wait_inside_or_concurrent_with_a_step_or_task_makes_the_job_dead(mq: EchoMQ, function) -> None:
    job = mq.job(name="work")(function).enqueue()
    burst(mq)
    assert "sleep 'nap' is inside or beside a step or task" in death(job)


@pytest.mark.parametrize(
    ("wait", "why"),
    [
        (lambda job: job.sleep(5), "needs a name and a time, as in sleep"),
        (lambda job: job.sleep("nap", datetime(2030, 1, 1)), "is naive"),  # noqa: DTZ001
        (lambda job: job.receive("paid", timeout=5), "'paid' is not a signal"),
        (lambda job: job.receive(PAID, timeout=None), "math.inf to wait forever"),
    ],
)
def test_invalid_sleep_or_receive_arguments_fail_the_job_with_the_reason(mq: EchoMQ, wait, why: str) -> None:
    job = mq.job(name="work", max_attempts=1)(lambda: wait(current_job())).enqueue()
    burst(mq)
    assert why in death(job)


def test_first_signal_is_stored_until_received_even_for_a_dead_job(mq: EchoMQ) -> None:
    work = receiver(mq)
    early, dead = work.enqueue(), work.enqueue()
    assert [early.signal(PAID, Payment(cents)) for cents in (1, 2)] == [True, False]
    burst(mq)
    dead.cancel()
    assert dead.signal(PAID, Payment(3))
    assert dead.state() is State.DEAD
    dead.retry()
    burst(mq)
    after(mq, hours=1)
    assert (early.get(0), dead.get(0)) == (Payment(1), Payment(3))
    assert not early.signal(Signal("other", int), 1)


def test_a_signal_is_too_late_once_the_job_has_resumed_by_timeout_or_promotion(mq: EchoMQ) -> None:
    work = receiver(mq)
    promoted, timed_out = work.enqueue(), work.enqueue()
    burst(mq)
    assert promoted.promote()
    burst(mq)
    assert (promoted.signal(PAID, Payment(1)), entries(timed_out)) == (False, set())
    after(mq, hours=2)
    assert not timed_out.signal(PAID, Payment(1))
    assert timed_out.promote()  # out of its sleep
    burst(mq)
    assert (promoted.get(0), timed_out.get(0)) == (None, None)


@pytest.mark.slow
def test_a_signal_can_be_awaited_again_after_each_timeout(mq: EchoMQ) -> None:
    reminders = list[int]()

    @mq.job(name="work")
    def work() -> list[Payment | None]:
        job, seen = current_job(), list[Payment | None]()
        while not any(seen):
            seen.append(job.receive(PAID, timeout=600))
            job.step(f"remind:{len(seen)}", reminders.append, len(seen))
            job.sleep(f"nap:{len(seen)}", 100)
        return seen

    job = work.enqueue()
    burst(mq)
    for _ in range(2):
        after(mq, seconds=600)
        assert not job.signal(PAID, Payment(1)), "the job has gone on without it"
        after(mq, seconds=100)
    assert [job.signal(PAID, Payment(cents)) for cents in (2, 3)] == [True, False]
    burst(mq)
    assert [each.name for each in job.info().steps or () if each.kind == "signal"] == 3 * ["paid"]
    after(mq, seconds=100)
    assert (job.get(0), reminders) == ([None, None, Payment(2)], [1, 2, 3])


@pytest.mark.parametrize("comes", [False, True])
def test_endless_receive_loop_makes_the_job_dead_whether_or_not_the_signal_arrives(mq, monkeypatch, comes) -> None:
    monkeypatch.setattr("echomq.app.jobs.resuming.memo.MAX_MEMO_NAMES", 3)

    @mq.job(name="work")
    async def work() -> None:
        while True:
            await current_job().areceive(PAID, timeout=0)

    job = work.enqueue()
    if comes:
        job.signal(PAID, Payment(1))
    burst(mq)
    assert ("it has come already" if comes else "signal 'paid' is over the limit of 3 names") in death(job)


async def test_a_signal_from_any_handle_wakes_an_idle_worker(server: Server, mq: EchoMQ, queue: str, working) -> None:
    @mq.job(name="work")
    async def work() -> list[int | None]:
        return [await current_job().areceive(Signal(name, int), timeout=math.inf) for name in "abc"]

    async def waits_for(entry: str) -> bool:
        return (await mq.arun(metrics.row(queue, job.id))).get("waits") == entry.encode()

    async with working(), EchoMQ(server.url, default_queue=f"{queue}-web") as web:
        job = await work.options(own_id="order:7").aenqueue()
        handles = (
            await web.afind("order:7", queue=queue),
            web.remote("work", queue=queue).handle(job.id),
            mq.handle(job.id),
        )
        for number, (name, handle) in enumerate(zip("abc", handles, strict=True)):
            await until(partial(waits_for, f"signal:{name}"), f"the wait for {name}")
            assert handle is not None
            assert await handle.asignal(Signal(name, int), number)
        assert await job.result(40) == [0, 1, 2]


def test_invalid_signal_or_value_is_rejected_when_sent(mq: EchoMQ) -> None:
    job = receiver(mq).enqueue()
    for signal, value, why in (
        (PAID, 7, "the value of signal 'paid' does not fit"),
        (PAID, Payment("7"), "the value of signal 'paid' does not fit"),  # type: ignore[arg-type]
        (PAID, None, "send True"),
        (Signal("text", str), "x" * 2**20, "max_payload"),
        ("paid", 7, "is not a signal"),
    ):
        with pytest.raises(InvalidInputError, match=why):
            job.signal(signal, value)  # type: ignore[arg-type]
    for name, kind in (("", int), ("n" * 201, int), ("paid", Payment(1))):
        with pytest.raises(InvalidInputError):
            Signal(name, kind)  # type: ignore[arg-type]
    assert entries(job) == set()
    mq.connection().run_many(
        memo.signal(job.queue, job.id, str(n), b"1", max_bytes=9_999) for n in range(MAX_MEMO_NAMES)
    )
    with pytest.raises(StateError, match="reached their limit in number or size"):
        job.signal(PAID, Payment(1))


def test_expiry_is_removed_at_the_first_step_or_wait(mq: EchoMQ) -> None:
    @mq.job(name="work", expires=600, backoff=3_600)
    def work(waits: bool) -> None:
        if waits:
            current_job().sleep("nap", hours=1)
        current_job().step("s", int)
        raise OSError

    jobs = [work.enqueue(waits) for waits in (True, False)]
    assert all("expires_ms" in envelope(mq, job) for job in jobs)
    burst(mq)
    assert not any("expires_ms" in envelope(mq, job) for job in jobs)


@pytest.mark.parametrize("way", ["replace", "debounce"])
def test_waiting_job_keeps_its_dedup_key_and_a_replacing_send_runs_after_it(mq: EchoMQ, way: str) -> None:
    ran = list[object]()
    work = sleeper(mq, ran)
    first = work.options(dedup="k").enqueue(1)
    burst(mq)
    assert work.options(dedup="k").enqueue(2).id == first.id
    newer = work.options(dedup=Dedup("k", replace=True)) if way == "replace" else work.debounce("k", seconds=1)
    assert len({first.id, newer.enqueue(3).id, newer.enqueue(4).id}) == 2
    after(mq, hours=1)
    assert ran == [1]
    after(mq, hours=1)
    assert ran == [1, "woke", 4]


@pytest.mark.table
@pytest.mark.parametrize(("overlap", "expected"), [("skip", [1]), ("wait", [1]), ("cancel", [1, 1])])
def test_schedule_overlap_treats_a_waiting_job_as_unfinished(mq: EchoMQ, overlap, expected) -> None:
    ran = list[object]()
    work = sleeper(mq, ran)
    with mq.testing():
        work.every(minutes=90, name="n", overlap=overlap).register(1)
        for _ in range(2):
            mq.clock.advance(minutes=90)
            mq.drain_blocking()
        assert ran == expected


def test_waiting_job_frees_its_concurrency_slot_and_waking_counts_against_the_rate(mq: EchoMQ) -> None:
    ran = list[object]()
    work = sleeper(mq, ran, lane="acme", lane_limit=1, lane_rate="2/1d")
    mq.queue(work.queue).set(ceiling=1)
    for number in (1, 2):
        work.enqueue(number)
    burst(mq)
    after(mq, hours=2)
    assert ran == [1, 2]
    mq.run(make_due(work.queue, 86_400_000, mq.run(keys_with_windows(work.queue))))
    burst(mq)
    assert ran == [1, 2, "woke", "woke"]


@pytest.mark.parametrize("lane", [None, "acme"])
def test_a_waking_job_keeps_its_priority(mq: EchoMQ, lane: str | None) -> None:
    ran = list[object]()

    @mq.job(name="work", lane=lane)
    def work(priority: int) -> None:
        current_job().receive(PAID, timeout=60)
        ran.append(priority)

    jobs = [work.options(priority=priority).enqueue(priority) for priority in (-1, 0, 1)]
    burst(mq)
    for job in jobs:
        job.signal(PAID, Payment(1))
    burst(mq, concurrency=1)
    assert ran == [1, 0, -1]


def test_retried_sleeping_job_keeps_its_wake_time_on_the_test_clock(mq: EchoMQ) -> None:
    ran = list[object]()
    work = sleeper(mq, ran)
    with mq.testing():
        job = work.enqueue(1)
        assert mq.drain_blocking(retries=True).errors == ()
        mq.clock.advance(minutes=50)
        assert job.cancel().value == "dead"
        mq.clock.advance(minutes=50)
        job.retry()
        mq.clock.advance(minutes=10)
        assert (mq.drain_blocking().runs, ran) == ((), [1])
        mq.clock.advance(minutes=10)
        assert (mq.drain_blocking().completed, ran) == (1, [1, "woke"])


def test_eager_mode_skips_a_sleep_but_restarts_the_function_and_refuses_other_waits(mq: EchoMQ) -> None:
    ran = list[object]()
    work, receives = sleeper(mq, ran), receiver(mq)

    @mq.job(name="gathers")
    def gathers() -> None:
        ran.append("top")
        current_job().sleep("nap", days=1)
        current_job().gather("g", [work.s()])

    with mq.eager(raise_errors=True):
        assert work.enqueue(1).state() is State.COMPLETED
        for job, what in ((receives, "receive"), (gathers, "gather")):
            with pytest.raises(EagerError, match=f"^{what} needs a server"):
                job.enqueue()
    assert ran == [1, "woke", "top", "top"]
