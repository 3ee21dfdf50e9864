"""A worker runs each job with its arguments, applies its retry rules and settles it."""

from __future__ import annotations

import asyncio
import contextvars
import json
import logging
import threading
import time
from datetime import datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Snooze, Worker, errors, jobs, metrics, mint
from echomq.protocol.replies import Counts, State
from support.apps import Rows, burst, state_is
from support.consumer_scene import until
from support.servers import Server


def counts(mq: EchoMQ, queue: str) -> Counts:
    return mq.run(metrics.counts(queue))


def other_client(mq: EchoMQ, queue: str, **members: Any) -> str:
    """A job that a client in another language wrote."""
    job_id = mint()
    mq.run(jobs.enqueue(queue, job_id, json.dumps({"v": 1} | members)))
    return job_id


def test_sync_async_and_coroutine_returning_jobs_run_with_their_arguments(mq: EchoMQ, queue: str) -> None:
    seen: list[object] = []

    @mq.job
    def plain(a: int, when: datetime | None = None) -> None:
        seen.append((a, when, threading.current_thread() is threading.main_thread()))

    @mq.job
    async def coroutine(a: int, *rest: int, b: str) -> None:
        await asyncio.sleep(0)
        seen.append((a, rest, b, threading.current_thread() is threading.main_thread()))

    @mq.job(name="wrapped")
    def wrapped(a: int):
        async def inner() -> None:
            seen.append((a, "awaited"))

        return inner()

    when = datetime(2026, 1, 1, tzinfo=datetime.now().astimezone().tzinfo)
    plain.enqueue(1, when)
    coroutine.enqueue(2, 3, 4, b="five")
    wrapped.enqueue(6)
    burst(mq)
    assert sorted(seen, key=str) == sorted([(1, when, False), (2, (3, 4), "five", True), (6, "awaited")], key=str)
    assert counts(mq, queue) == Counts(0, 0, 0, 0, completed=3, failed=0)


def test_burst_runs_jobs_enqueued_by_jobs_but_not_future_jobs(mq: EchoMQ, queue: str) -> None:
    seen: list[int] = []

    @mq.job
    async def count_down(n: int) -> None:
        seen.append(n)
        if n:
            await count_down.aenqueue(n - 1)

    @mq.job(queue=f"{queue}-other")
    def bounce(n: int) -> None:
        count_down.enqueue(n)

    count_down.after(hours=1).enqueue(99)
    bounce.enqueue(5)
    burst(mq)
    assert seen == [5, 4, 3, 2, 1, 0]
    assert counts(mq, queue).schedule == 1


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt])
def test_system_exit_from_a_job_or_its_exception_methods_does_not_end_the_worker(
    mq: EchoMQ, dead_rows: Rows, error: type[BaseException]
) -> None:
    class Riddle(Exception):  # noqa: N818
        @property
        def __class__(self) -> Any:
            raise error

        @property
        def __traceback__(self) -> Any:
            raise error

        def __str__(self) -> str:
            raise error

    @mq.job(max_attempts=1)
    async def coroutine(riddle: bool) -> None:
        raise Riddle if riddle else error

    @mq.job(max_attempts=1)
    def plain(riddle: bool) -> None:
        raise Riddle if riddle else error

    for job in (coroutine, plain):
        for riddle in (False, True):
            job.enqueue(riddle)
    burst(mq)
    name = error.__name__
    texts = sorted(row["last_error"].decode().split("\n")[0].rpartition(".")[2] for row in dead_rows())
    assert texts == sorted([name, name, *[f"Riddle: <its text raised {name}>"] * 2])


async def test_no_job_is_claimed_when_a_slot_frees_right_after_stop(mq: EchoMQ, queue: str, working) -> None:
    begun, go = asyncio.Event(), asyncio.Event()

    @mq.job
    async def work() -> None:
        begun.set()
        await go.wait()

    _, waiting = await work.aenqueue(), await work.aenqueue()
    async with working(concurrency=1, grace=60):
        await begun.wait()
        asyncio.get_running_loop().call_soon(go.set)  # leaving the block stops the worker first
    assert (await mq.arun(metrics.row(queue, waiting.id))).get("attempts") == b"0"
    await mq.aclose()


async def test_cancelled_job_can_clean_up_even_with_zero_grace(mq: EchoMQ, working, monkeypatch) -> None:
    monkeypatch.setattr("echomq.runtime.consumer.shutdown.CANCEL_S", 30.0)
    begun, states = asyncio.Event(), list[State]()

    @mq.job
    async def work() -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            states.extend([await job.astate() for _ in range(3)])

    job = await work.aenqueue()
    async with mq, working(grace=0):
        await begun.wait()
    assert states == [State.ACTIVE] * 3


@pytest.mark.slow
def test_burst_on_empty_queues_always_returns(mq: EchoMQ, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("listener", "bundle_waits"):  # a burst that waited for a blocking call to end would hang
        monkeypatch.setattr(f"echomq.runtime.wakes.{module}.BLOCK_S", 3_600)

    @mq.job
    async def never() -> None: ...

    @mq.job(queue=f"{queue}-other")
    async def nowhere() -> None: ...

    for _ in range(20):
        burst(mq)
    assert counts(mq, queue) == Counts(0, 0, 0, 0, completed=0, failed=0)


def test_worker_serves_only_the_given_queues(mq: EchoMQ, queue: str) -> None:
    seen: list[str] = []

    @mq.job
    def here() -> None:
        seen.append("here")

    @mq.job(queue=f"{queue}-there")
    def there() -> None:
        seen.append("there")

    here.enqueue()
    there.enqueue()
    burst(mq, queues=[f"{queue}-there"])
    assert seen == ["there"]
    burst(mq)
    assert seen == ["there", "here"]


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"queues": ["maill"]}, r"uses queue 'maill' \(did you mean 'mail'\?\)"),
        ({"queues": []}, "at least one queue"),
        ({"queues": "mail"}, r"a list of names, not a string: write queues=\['mail'\]"),
        ({"queues": ["mail", 5]}, "each queue name must be a string, not int: 5"),
        ({"concurrency": 100_001}, "concurrency must be from 1 to 100000, not 100001"),
        ({"concurrency": 0}, "concurrency"),
        ({"grace": timedelta(seconds=-1)}, "grace"),
        ({"lease": timedelta(0)}, "lease"),
    ],
)
def test_invalid_worker_options_raise_invalid_input_error(options, why) -> None:
    mq = EchoMQ("valkey://localhost:1")
    with pytest.raises(InvalidInputError, match="no jobs yet"):
        Worker(mq)
    mq.job(queue="mail", name="work")(lambda: None)
    with pytest.raises(InvalidInputError, match=why):
        Worker(mq, **options)


def test_unsupported_annotation_raises_job_definition_error_at_worker_start(mq: EchoMQ) -> None:
    def work(a: datetime | str) -> None: ...

    work.__annotations__["a"] = "Later"  # known only once the job is written
    mq.job(work)
    work.__annotations__["a"] = datetime | str
    with pytest.raises(errors.JobDefinitionError, match="are all text in JSON"):
        burst(mq)


def test_unreachable_server_raises_connect_error_in_burst_mode() -> None:
    mq = EchoMQ("valkey://localhost:1")
    mq.job(name="work")(lambda: None)
    with pytest.raises(errors.ConnectError, match="localhost:1"):
        burst(mq)


async def test_failed_job_is_retried_with_its_own_backoff(mq: EchoMQ, working, queue: str) -> None:
    times: list[int] = []

    @mq.job(max_attempts=3, backoff=lambda failures: timedelta(milliseconds=20 * failures))
    async def flaky() -> None:
        times.append(time.time_ns() // 1_000_000)  # whole milliseconds, as the server counts
        if len(times) < 3:
            raise ValueError("not yet")

    job = await flaky.aenqueue()
    async with working():
        await state_is(job, State.COMPLETED)
    assert len(times) == 3
    assert times[1] - times[0] >= 20
    assert times[2] - times[1] >= 40


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_last_failure_makes_the_job_dead_with_error_and_traceback(mq: EchoMQ, dead_rows: Rows, kind: str) -> None:
    if kind == "plain":

        @mq.job(max_attempts=1)
        def fails() -> None:
            raise ValueError("so not")
    else:

        @mq.job(max_attempts=1)
        async def fails() -> None:
            raise ValueError("so not")

    fails.enqueue()
    burst(mq)
    (row,) = dead_rows()
    first, _, trace = row["last_error"].decode().partition("\n")
    assert first == "ValueError: so not"
    assert "in fails" in trace
    assert "dispatch.py" not in trace
    assert row["failures"] == b"1"


class Odd(BaseException):
    pass


@pytest.mark.table
@pytest.mark.parametrize(
    "error", [SystemExit(3), Odd("x"), asyncio.CancelledError(), StopIteration(1), GeneratorExit()]
)
@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_base_exception_in_a_job_fails_the_job_but_not_the_worker(
    mq: EchoMQ, dead_rows: Rows, queue: str, kind, error
) -> None:
    def plain() -> None:
        raise error

    async def coroutine() -> None:
        raise error

    job = mq.job(name="odd", max_attempts=1)(plain if kind == "plain" else coroutine)
    job.enqueue()
    mq.job(name="even")(lambda: None).enqueue()
    burst(mq)
    (row,) = dead_rows()
    # Python itself turns a StopIteration in a coroutine into a RuntimeError.
    expected = "RuntimeError" if kind == "coroutine" and isinstance(error, StopIteration) else type(error).__name__
    assert row["last_error"].decode().startswith(expected)
    assert counts(mq, queue).completed == 1


def test_invalid_backoff_delay_is_logged_and_the_job_still_retries(
    mq: EchoMQ, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    @mq.job(backoff=lambda failures: timedelta(hours=-1 if failures == 1 else 1))  # a slow burst runs it again
    def fails() -> None:
        raise ValueError

    fails.enqueue()
    burst(mq)
    assert counts(mq, queue).schedule == 1
    assert "did not return a valid delay" in caplog.text


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_snooze_delays_the_job_without_using_an_attempt(mq: EchoMQ, queue: str, kind: str) -> None:
    def plain() -> None:
        raise Snooze(minutes=5)

    async def coroutine() -> None:
        raise Snooze(timedelta(minutes=5))

    job = mq.job(name="snoozes", max_attempts=1)(plain if kind == "plain" else coroutine)
    sent = job.enqueue()
    for turn in range(1, 4):
        before = time.time() * 1_000
        burst(mq)
        row = mq.run(metrics.row(queue, sent.id))
        assert (row["state"], row["attempts"], row.get("failures", b"0")) == (b"scheduled", b"%d" % turn, b"0")
        assert "last_error" not in row
        score = float(mq.connection().execute("ZSCORE", f"emq:{{{queue}}}:schedule", sent.id))  # type: ignore[arg-type]
        assert before + 300_000 - 1 <= score <= time.time() * 1_000 + 300_000
        mq.run(jobs.reschedule(queue, sent.id, at_ms=0))
    assert counts(mq, queue).schedule == 1


def test_expiry_timeout_and_max_attempts_from_other_clients_are_honored(
    mq: EchoMQ, queue: str, dead_rows: Rows
) -> None:
    seen: list[str] = []

    @mq.job(name="work")
    async def work(what: str = "ok") -> None:
        seen.append(what)
        if what == "fail":
            raise ValueError("no")
        if what == "sleep":
            await asyncio.sleep(60)

    now = time.time_ns() // 1_000_000
    other_client(mq, queue, job="work", expires_ms=now - 1)
    other_client(mq, queue, job="work", kwargs={"what": "fresh"}, expires_ms=now + 60_000, future={"a": 1})
    other_client(mq, queue, job="work", kwargs={"what": "fail"}, max_attempts=1)
    other_client(mq, queue, job="work", args=["sleep"], timeout_ms=20, max_attempts=1)
    burst(mq)
    assert seen == ["fresh", "fail", "sleep"]
    texts = [row["last_error"].decode().partition("\n")[0] for row in dead_rows()]
    assert texts[0].startswith("expired: it was not to start after")
    assert texts[1:] == ["ValueError: no", "TimeoutError: not done after 20 ms"]


@pytest.mark.parametrize("member", ["max_attempts", "timeout_ms"])
@pytest.mark.parametrize("number", [2**53, 2**63, 10**300])
def test_huge_max_attempts_or_timeout_does_not_mask_the_jobs_error(
    mq: EchoMQ, queue: str, member: str, number: int
) -> None:
    @mq.job(name="work", max_attempts=2**53 - 1, backoff=3_600)
    async def work() -> None:
        raise ValueError("my own")

    job_id = other_client(mq, queue, job="work", **{member: number})
    burst(mq)
    row = mq.run(metrics.row(queue, job_id))
    assert row["last_error"].decode().startswith("ValueError: my own")
    assert (row["state"], row["failures"]) == (b"scheduled", b"1")


def test_timeout_error_raised_by_the_job_is_not_reported_as_a_job_timeout(
    mq: EchoMQ, queue: str, dead_rows: Rows
) -> None:
    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        async with asyncio.timeout(0.01):
            await asyncio.sleep(60)

    other_client(mq, queue, job="work", timeout_ms=60_000)
    burst(mq)
    (row,) = dead_rows()
    assert row["last_error"].startswith(b"TimeoutError\n")


def test_worker_context_variables_are_visible_in_thread_jobs(mq: EchoMQ) -> None:
    seen: list[str] = []
    variable = contextvars.ContextVar("variable", default="unset")

    @mq.job
    def work() -> None:
        seen.append(variable.get())

    work.enqueue()
    context = contextvars.copy_context()
    context.run(variable.set, "set")
    context.run(burst, mq)
    assert seen == ["set"]


async def test_jobs_run_concurrently_up_to_the_concurrency_limit(mq: EchoMQ, working) -> None:
    running, most = 0, 0
    gate = asyncio.Event()
    full = asyncio.Event()

    @mq.job
    async def work() -> None:
        nonlocal running, most
        running += 1
        most = max(most, running)
        if running == 3:
            full.set()
        await gate.wait()
        running -= 1

    await asyncio.gather(*(work.aenqueue() for _ in range(9)))
    async with working(concurrency=3, queues=[work.queue]) as worker:
        await full.wait()
        gate.set()
        await until(lambda: sum(each.tally.completed for each in worker.consumers) == 9)
    assert most == 3


def test_each_job_logs_one_line_without_its_arguments(mq: EchoMQ, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "echomq.worker")

    @mq.job(name="send")
    def send(secret: str) -> None: ...

    job = send.enqueue("hush")
    burst(mq)
    lines = [record.getMessage() for record in caplog.records if job.id in record.getMessage()]
    assert len(lines) == 1
    assert lines[0].startswith(f"{job.id} send attempt 1 done, ")
    assert "hush" not in caplog.text


def test_worker_run_can_be_called_twice(mq: EchoMQ, queue: str) -> None:
    @mq.job
    def work() -> None: ...

    worker = Worker(mq, burst=True)
    for _ in range(2):
        work.enqueue()
        worker.run()
    assert counts(mq, queue).completed == 2


async def test_worker_survives_a_server_restart(start_server, queue: str) -> None:
    server: Server = start_server(aof=True)
    seen: asyncio.Queue[int] = asyncio.Queue()
    mq = EchoMQ(server.url, default_queue=queue)

    @mq.job
    async def work(n: int) -> None:
        await seen.put(n)

    worker = Worker(mq, grace=timedelta(seconds=1))
    serving = asyncio.ensure_future(worker.serve())
    await work.aenqueue(1)
    assert await seen.get() == 1
    await asyncio.to_thread(server.restart)
    while True:
        try:
            await work.aenqueue(2)
            break
        except errors.WireError:
            await asyncio.sleep(0.05)
    assert await seen.get() == 2
    worker.stop()
    await serving
    await mq.aclose()
