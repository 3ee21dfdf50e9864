"""`mq.drain()` runs every job that is ready and reports the outcomes."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from types import SimpleNamespace

import pytest

from echomq import (
    Cancel,
    Depends,
    Discard,
    EchoMQ,
    Failure,
    JobContext,
    JobFailed,
    Snooze,
    State,
    Success,
    chain,
    current_job,
    flow,
    jobs,
    previous,
    results,
)
from echomq.errors import DrainTimeoutError, InvalidInputError
from echomq.testing import End
from support.apps import state_is
from support.consumer_scene import until
from support.servers import Server


@pytest.fixture
def mq(server: Server) -> Iterator[EchoMQ]:
    mq = EchoMQ("valkey://localhost:1")
    with mq.testing(server.url):
        yield mq


class OddError(Exception):
    """One that nobody else raises."""


def test_drain_runs_jobs_enqueued_by_other_jobs(mq: EchoMQ) -> None:
    ran: list[int] = []

    @mq.job(name="down", queue="a")
    def down(n: int) -> None:
        ran.append(n)
        if n:
            (down if n % 2 else adown).enqueue(n - 1)

    @mq.job(name="adown", queue="b")
    async def adown(n: int) -> None:
        ran.append(n)
        if n:
            await down.aenqueue(n - 1)

    down.enqueue(9)
    done = mq.drain_blocking()
    assert (ran, done.completed, done.scheduled) == ([9, 8, 7, 6, 5, 4, 3, 2, 1, 0], 10, 0)
    # Not in that order: one that sends another may end after it.
    assert Counter((run.name, run.attempt, run.end) for run in done.runs) == {
        ("down", 1, End.DONE): 6,
        ("adown", 1, End.DONE): 4,
    }
    assert mq.drain_blocking().runs == ()


@pytest.mark.filterwarnings("ignore::echomq.errors.UndeclaredQueueWarning")
def test_drain_runs_jobs_in_undeclared_queues(mq: EchoMQ) -> None:
    ran: list[str] = []

    @mq.job(name="go")
    def go(queue: str) -> None:
        ran.append(current_job().queue)
        if queue:
            go.options(queue=queue).options(lane="acme").enqueue("")

    go.options(queue="first").enqueue("second")
    assert mq.drain_blocking().completed == 2
    assert ran == [mq.queue_name("first"), mq.queue_name("second")]


async def test_drain_result_counts_each_kind_of_outcome(mq: EchoMQ) -> None:
    @mq.job(name="ends", backoff=3_600)
    async def ends(how: str) -> None:
        match how:
            case "fail":
                raise OddError(how)
            case "discard":
                raise Discard("not wanted")
            case "cancel":
                raise Cancel("by itself")
            case "snooze":
                raise Snooze(minutes=1)

    for how in ("done", "fail", "discard", "cancel", "snooze", "done"):
        await ends.aenqueue(how)
    await ends.options(max_attempts=1).aenqueue("fail")
    await ends.after(hours=1).aenqueue("later")
    done = await mq.drain(concurrency=1)
    assert (done.completed, done.failed, done.dead, done.cancelled, done.snoozed, done.lapsed) == (2, 1, 2, 1, 1, 0)
    assert done.scheduled == 3
    assert [run.end for run in done.runs] == [
        *(End.DONE, End.FAILED, End.DEAD, End.CANCELLED, End.SNOOZED, End.DONE, End.DEAD)
    ]
    first, discarded, last = done.errors
    assert isinstance(first, OddError)
    assert isinstance(discarded, Discard)
    assert isinstance(last, OddError)
    assert "2 done, 1 failed" in str(done)
    assert str(done.runs[1]) == "ends attempt 1 failed: OddError: fail"


def test_raise_errors_reraises_the_original_exception_or_an_exception_group(mq: EchoMQ) -> None:
    @mq.job(name="fails", backoff=3_600)
    def fails(n: int) -> None:
        raise OddError(n)

    fails.enqueue(1)
    with pytest.raises(OddError) as caught:
        mq.drain_blocking(raise_errors=True)
    assert caught.traceback[-1].name == "fails"
    for n in (2, 3):
        fails.enqueue(n)
    with pytest.raises(ExceptionGroup, match="2 jobs failed") as group:
        mq.drain_blocking(raise_errors=True, concurrency=1)
    assert [error.args for error in group.value.exceptions] == [(2,), (3,)]


@pytest.mark.slow
def test_drain_skips_retry_backoff_only_with_retries_true(mq: EchoMQ) -> None:
    tries: list[int] = []

    @mq.job(name="flaky", backoff=3_600, max_attempts=5)
    def flaky(until: int) -> int:
        tries.append(current_job().attempt)
        if len(tries) < until:
            raise OddError
        return len(tries)

    job = flaky.enqueue(3)
    done = mq.drain_blocking()
    assert (done.failed, done.scheduled, tries) == (1, 1, [1])
    mq.clock.advance(hours=1)
    done = mq.drain_blocking(retries=True, raise_errors=True)
    assert (done.failed, done.completed, done.errors, tries) == (1, 1, (), [1, 2, 3])
    assert job.get() == 3
    flaky.enqueue(99)
    done = mq.drain_blocking(retries=True)
    assert (done.failed, done.dead, done.scheduled) == (4, 1, 0)
    assert len(done.errors) == 1


def test_unrunnable_payloads_are_dead_and_reported_in_errors(mq: EchoMQ) -> None:
    @mq.job(name="known")
    def known(n: int) -> None: ...

    queue = mq.default_queue
    mq.run(jobs.enqueue(queue, "JOB0NgWEfAEJfs", b"no envelope"))
    mq.run(jobs.enqueue(queue, "JOB0NgWEfAEJft", b'{"v": 1, "job": "unknown"}'))
    mq.run(jobs.enqueue(queue, "JOB0NgWEfAEJfu", b'{"v": 1, "job": "known", "args": ["text"]}'))
    done = mq.drain_blocking(concurrency=1)
    assert (done.dead, done.scheduled) == (3, 0)
    assert [run.name for run in done.runs] == ["", "unknown", "known"]
    output = [str(error) for error in done.errors]
    assert "payload is not an envelope" in output[0]
    assert "unknown job 'unknown'" in output[1]
    assert "argument 'n' does not fit" in output[2]


def test_drain_runs_flows_and_callbacks_to_completion(mq: EchoMQ) -> None:
    told: list[object] = []

    @mq.job(name="told")
    def tell(what: Success | Failure) -> None:
        told.append(what.name)

    @mq.job(name="part", queue="parts", on_success=tell)
    def part(n: int) -> int:
        return n

    @mq.job(name="total")
    async def total(found: list[int]) -> int:
        return sum(found)

    @mq.job(name="double")
    def double(n: int) -> int:
        return n * 2

    found = chain(flow(total.s(results()), [part.s(n) for n in range(4)]), double.s(previous())).enqueue()
    done = mq.drain_blocking(raise_errors=True)
    assert found.job.get() == 12
    assert (done.completed, told) == (4 + 1 + 1 + 4, ["part"] * 4)


def test_drain_runs_hooks_middleware_and_dependencies(server: Server) -> None:
    mq, output = EchoMQ("valkey://localhost:1"), list[str]()

    @mq.on_startup
    def up() -> None:
        output.append("up")

    @mq.on_shutdown
    async def down() -> None:
        output.append("down")

    @mq.middleware
    class Says:
        def before(self, job: JobContext) -> None:
            output.append(f"before {job.attempt}")

        def error(self, job: JobContext, error: BaseException) -> None:
            output.append(f"error {error!r}")

    def number() -> int:
        return 7

    @mq.job(name="odd", max_attempts=1)
    def odd(n: int = Depends(number)) -> None:
        raise OddError(n)

    with mq.testing(server.url):
        odd.enqueue()
        with pytest.raises(OddError, match="7"):
            mq.drain_blocking(raise_errors=True)
    assert output == ["up", "before 1", "error OddError(7)", "down"]


def test_drain_with_concurrency_1_runs_jobs_in_enqueue_order(mq: EchoMQ) -> None:
    ran: list[int] = []

    @mq.job(name="notes")
    async def notes(n: int) -> None:
        await asyncio.sleep(0)
        ran.append(n)

    mq.enqueue_many(notes.s(n) for n in range(50))
    assert mq.drain_blocking(concurrency=1).completed == 50
    assert ran == list(range(50))


def test_drain_timeout_raises_and_hands_back_active_jobs(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    began = threading.Event()

    @mq.job(name="forever")
    async def forever(n: int) -> None:
        if n == 0:
            began.set()
            await asyncio.Event().wait()

    async def wait_from_then_on(tasks: list[asyncio.Future[None]], **limit: float) -> object:
        """The drain's time counts from when one job has ended and the other is stuck."""
        await until(began.is_set)
        await state_is(quick, State.COMPLETED)
        return await asyncio.wait(tasks, **limit)

    quick, stuck = forever.enqueue(1), forever.enqueue(0)
    patient = SimpleNamespace(**vars(asyncio) | {"wait": wait_from_then_on})
    monkeypatch.setattr("echomq.testing.drain.asyncio", patient)
    with pytest.raises(DrainTimeoutError, match=r"within 0:00:01.*1 active job was returned.*forever attempt 1 done"):
        mq.drain_blocking(timeout=timedelta(seconds=1))
    assert stuck.state() is State.PENDING
    assert mq.enqueued()[0].failures == 0


async def test_cancelled_drain_hands_back_jobs_and_leaves_no_consumer_task(mq: EchoMQ) -> None:
    began = asyncio.Event()

    @mq.job(name="forever")
    async def forever() -> None:
        began.set()
        await asyncio.Event().wait()

    job = await forever.aenqueue()
    draining = asyncio.ensure_future(mq.drain())
    await began.wait()
    draining.cancel()
    with pytest.raises(asyncio.CancelledError):
        await draining
    assert await job.astate() is State.PENDING
    assert [task for task in asyncio.all_tasks() if "consumer" in task.get_name()] == []


async def test_drain_blocking_is_refused_on_a_running_event_loop(mq: EchoMQ) -> None:
    with pytest.raises(InvalidInputError, match=r"await mq\.drain\(\)"):
        mq.drain_blocking()


def test_drain_blocking_works_in_any_thread_and_with_no_jobs(mq: EchoMQ) -> None:
    assert mq.drain_blocking().runs == ()
    found: list[int] = []

    @mq.job(name="job")
    def job() -> None: ...

    job.enqueue()
    thread = threading.Thread(target=lambda: found.append(mq.drain_blocking().completed))
    thread.start()
    thread.join()
    assert found == [1]


def test_drain_logs_one_line_per_run(mq: EchoMQ, caplog: pytest.LogCaptureFixture) -> None:
    @mq.job(name="job")
    def job() -> None: ...

    job.enqueue()
    with caplog.at_level(logging.INFO, "echomq"):
        mq.drain_blocking()
    assert [record.message.split()[1:4] for record in caplog.records if record.name == "echomq.worker.jobs"] == [
        ["job", "attempt", "1"]
    ]


dying = EchoMQ("valkey://localhost:1")


@dying.job(process=True, name="dies")
def dies(how: str) -> None:
    if how == "exit":
        os._exit(3)
    raise OddError(how)


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_process_job_error_is_reported_as_job_failed_with_traceback_text(server: Server) -> None:
    with dying.testing(server.url):
        dies.options(max_attempts=1).enqueue("raise")
        done = dying.drain_blocking()
        (error,) = done.errors
        assert isinstance(error, JobFailed)
        assert error.error == "OddError: raise"
        assert "in dies" in error.traceback


@pytest.mark.slow
def test_job_that_crashes_its_process_is_dead_after_three_lapses(server: Server) -> None:
    with dying.testing(server.url):
        job = dies.enqueue("exit")
        done = dying.drain_blocking()
        assert (done.lapsed, done.dead, done.failed, done.cancelled) == (3, 1, 0, 0)
        assert [(run.end, run.buried) for run in done.runs] == [(End.LAPSED, n == 2) for n in range(3)]
        assert str(done) == "<drained: 3 lapsed, 1 dead, 0 scheduled>"
        assert "dies attempt 1 lapsed and dead: JobFailed: " in str(done.runs[-1])
        assert (job.state(), len(done.errors)) == (State.DEAD, 1)
        assert dying.drain_blocking().runs == ()


def test_blocking_drains_share_one_event_loop_that_closes_with_the_test(server: Server) -> None:
    mq, other, loops = EchoMQ("valkey://localhost:1"), EchoMQ("valkey://localhost:1"), []

    async def note() -> None:
        loops.append(asyncio.get_running_loop())

    job, others_job = mq.job(name="note")(note), other.job(name="other")(note)
    with mq.testing(server.url), other.testing(server.url):
        for each, app in [(job, mq), (job, mq), (others_job, other)]:
            each.enqueue()
            app.drain_blocking(raise_errors=True)
        assert loops == [loops[0]] * 3
    assert loops[0].is_closed()


async def test_a_blocking_drain_may_run_in_a_thread_of_an_async_test(server: Server) -> None:
    mq = EchoMQ("valkey://localhost:1")
    job = mq.job(name="work")(lambda: None)
    with mq.testing(server.url):
        await job.aenqueue()
        assert (await asyncio.to_thread(mq.drain_blocking)).completed == 1
        await mq.aclose()


def test_drain_of_some_queues_leaves_the_others(mq: EchoMQ) -> None:
    bill = mq.job(name="bill")(lambda: None)

    @mq.job(name="mail", queue="mail")
    def mail() -> None:
        bill.enqueue()

    mq.job(name="text", queue="text")(lambda: None).enqueue()
    for job in (mail, bill, mail.after(hours=1), bill.after(hours=1)):
        job.enqueue()
    drained = mq.drain_blocking(queues=(name for name in ("mail", "text", "mail")))
    assert (sorted(run.name for run in drained.runs), drained.scheduled) == (["mail", "text"], 1)
    mail.enqueue()
    assert [run.name for run in asyncio.run(mq.drain(queues=["default"])).runs] == ["bill"] * 2


@pytest.mark.parametrize(
    ("queues", "why"), [("mail", r"queues=\['mail'\]"), ([], "empty"), (["mial"], "mial'.*mail"), ([5], "name.*5")]
)
def test_drain_refuses_wrong_queues(mq: EchoMQ, queues, why: str) -> None:
    mq.job(name="mail", queue="mail")(lambda: None)
    with pytest.raises(InvalidInputError, match=why):
        mq.drain_blocking(queues=queues)
