"""A run of a job that resumes ends as Python code does: after its open steps, and through its `finally` blocks."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from echomq import Depends, Discard, EchoMQ, JobContext, Middleware, State, current_job
from echomq.app.jobs.resuming import memo
from echomq.worker.execution import timeouts
from support.apps import burst, state_is
from support.consumer_scene import until
from support.resuming import death, entries
from support.servers import Server, wait_until

WAITING = "waiting for step 'slow' to finish"


@pytest.fixture(autouse=True)
def log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "echomq")


async def fail() -> None:
    raise OSError("refused")


@pytest.mark.parametrize("with_dependency", [False, True])
def test_a_failing_run_waits_for_its_open_steps_and_starts_no_other(mq: EchoMQ, caplog, with_dependency) -> None:
    ran, began = list[str](), asyncio.Event()

    async def client() -> AsyncIterator[None]:
        try:
            yield
        finally:
            ran.append("closed")

    async def note(what: str) -> None:
        ran.append(f"{what} {current_job().attempt}")

    async def slow() -> None:
        began.set()
        await until(lambda: WAITING in caplog.text)
        await current_job().astep("inner", note, "slow")

    async def branch() -> None:
        await current_job().astep("slow", slow)
        await current_job().astep("next", note, "next")

    async def flaky() -> None:
        await began.wait()
        assert current_job().attempt == 2

    async def bare() -> None:
        await asyncio.gather(branch(), current_job().astep("flaky", flaky))

    async def injected(_: None = Depends(client)) -> None:
        await bare()

    job = mq.job(name="work", backoff=0)(injected if with_dependency else bare).enqueue()
    burst(mq)
    assert job.state() is State.COMPLETED
    assert ran == (["slow 1", "closed", "next 2", "closed"] if with_dependency else ["slow 1", "next 2"])


def test_failing_sync_job_waits_for_steps_running_in_its_threads(mq: EchoMQ, caplog) -> None:
    began = threading.Event()

    def slow() -> None:
        began.set()
        wait_until(lambda: WAITING in caplog.text)

    with ThreadPoolExecutor(1) as threads:

        @mq.job(name="work", max_attempts=1)
        def work() -> None:
            threads.submit(current_job().step, "slow", slow)
            began.wait()
            raise OSError("refused")

        job = work.enqueue()
        burst(mq)
        assert ("OSError: refused" in death(job), entries(job)) == (True, {"step:slow"})


def test_sync_job_does_not_wait_for_steps_on_a_stopped_event_loop(mq: EchoMQ) -> None:
    loop = asyncio.new_event_loop()

    async def main() -> None:
        began = asyncio.Event()

        async def slow() -> None:
            began.set()
            await asyncio.Event().wait()

        tasks.append(asyncio.create_task(current_job().astep("slow", slow)))
        await began.wait()
        await mq.aclose()
        await fail()

    tasks = list[asyncio.Task[None]]()
    job = mq.job(name="work", max_attempts=1)(lambda: loop.run_until_complete(main())).enqueue()
    burst(mq)
    tasks[0].cancel()
    loop.run_until_complete(asyncio.wait(tasks))
    loop.close()
    assert "OSError: refused" in death(job)


@pytest.mark.usefixtures("patient_unwinding")
@pytest.mark.parametrize("limit", ["timeout", "grace", "cancel"])
async def test_open_steps_of_a_failed_run_are_cancelled_on_timeout_shutdown_or_cancel(
    mq, working, caplog, monkeypatch, limit
) -> None:
    began, ended, limits = asyncio.Event(), list[State](), list[timeouts.Limit]()
    monkeypatch.setattr(timeouts.Limit, "start", lambda limit: limits.append(limit))

    async def slow() -> None:
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(await job.astate())

    @mq.job(name="work", max_attempts=1, timeout=600)
    async def work() -> None:
        tasks.append(asyncio.create_task(current_job().astep("slow", slow)))
        await began.wait()
        await fail()

    tasks, job = list[asyncio.Task[None]](), await work.aenqueue()
    async with working(grace=0.01, lease=3):
        await until(lambda: WAITING in caplog.text)
        if limit == "timeout":
            limits[0]._expire()
        elif limit == "cancel":
            await job.acancel()
        if limit != "grace":
            await state_is(job, State.DEAD)
    info = await job.ainfo()
    assert (len(ended), tasks[0].cancelled()) == (1, True)
    expected = {
        "timeout": (State.DEAD, "TimeoutError"),
        "grace": (State.PENDING, ""),
        "cancel": (State.DEAD, "cancelled"),
    }
    assert (info.state, (info.error or "").partition(":")[0]) == expected[limit]


def test_an_error_hook_may_still_run_a_step(mq: EchoMQ) -> None:
    class Report(Middleware):
        def error(self, job: JobContext, error: BaseException) -> None:
            job.step("report", int)

    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        await current_job().astep("fail", fail)

    mq.middleware(Report)
    job = work.enqueue()
    burst(mq)
    assert entries(job) == {"step:report"}


@pytest.mark.parametrize(("has_later_step", "expected"), [(True, [True, False]), (False, [False])])
def test_will_retry_in_an_error_hook_is_accurate_for_a_missing_await(mq: EchoMQ, has_later_step, expected) -> None:
    answers = list[bool]()

    class Ask(Middleware):
        def error(self, job: JobContext, error: BaseException) -> None:
            answers.append(job.will_retry(error))

    @mq.job(name="work", max_attempts=2, backoff=0)
    def work() -> None:
        current_job().asleep("nap", 5)
        if has_later_step:
            current_job().step("ship", int)

    mq.middleware(Ask)
    work.enqueue()
    with pytest.warns(RuntimeWarning, match="never awaited"):
        burst(mq)
    assert answers == expected


DEATHS = {
    "child": (lambda job, child: job.gather("g", [child.s(True)]), "failed: OSError: refused"),
    "result": (lambda job, child: job.gather("g", [child.s(False)]), "its result could not be kept"),
    "value": (lambda job, _: job.step("s", lambda: object()), "the value of step 's' cannot be kept"),
    "twice": (lambda job, _: job.step("reserve", int), "is used twice"),
    "names": (lambda job, _: [job.sleep("nap", 0), *(job.step(str(n), int) for n in range(9))], "over the limit"),
    "bytes": (lambda job, _: [job.step(str(n), str, "x" * 498) for n in range(5)], "values over 2,000 bytes"),
}


@pytest.mark.table
@pytest.mark.parametrize("cause", DEATHS)
def test_cleanup_steps_still_run_after_a_fatal_error_raises_the_discard_exception(
    server: Server, queue, monkeypatch, cause
) -> None:
    monkeypatch.setattr(memo, "MAX_MEMO_NAMES", 8)
    ran, (dying, reason) = list[object](), DEATHS[cause]

    def undo(what: str) -> str:
        ran.append(what)
        return what

    with EchoMQ(server.url, default_queue=queue, max_payload=500) as mq:

        @mq.job(name="child", max_attempts=1)
        def child(fails: bool) -> str:
            if fails:
                raise OSError("refused")
            return "x" * 600

        @mq.job(name="work", backoff=0)
        def work() -> None:
            job = current_job()
            job.step("reserve", int)
            try:
                dying(job, child)
            except Exception as error:
                ran.append((type(error), job.will_retry(error)))
                assert job.step("refund", undo, "refund") == "refund"
                raise
            finally:
                job.step("return", undo, "return")

        job = work.enqueue()
        burst(mq)
        assert reason in death(job)
    assert ran == [(Discard, False), "refund", "return"]


@pytest.mark.table
@pytest.mark.parametrize("then", ["returns", "raises", "steps", "saves", "waits", "waits in finally"])
def test_catching_a_fatal_step_error_does_not_keep_the_job_alive(mq: EchoMQ, then: str) -> None:
    @mq.job(name="work", backoff=0)
    async def work() -> None:
        job = current_job()
        done = await job.acursor("c", 0)
        if then == "waits in finally":
            try:
                await job.astep("s", asyncio.sleep, 0, object())
            finally:
                await job.asleep("nap", 5)
        await asyncio.gather(job.astep("s", asyncio.sleep, 0, object()), return_exceptions=True)
        if then == "raises":
            assert not job.will_retry(OSError())
            raise OSError
        for _ in range(0 if then == "returns" else 3):
            with suppress(Exception):
                await (
                    job.astep("ship", asyncio.sleep, 0)
                    if then == "steps"
                    else done.asave(1)
                    if then == "saves"
                    else job.asleep("nap", 5)
                )

    job = work.enqueue()
    burst(mq)
    assert ("the value of step 's' cannot be kept" in death(job), entries(job)) == (True, set())


def test_cleanup_steps_may_run_in_tasks_after_a_fatal_error(mq: EchoMQ) -> None:
    async def helper() -> None:
        await current_job().astep("b", asyncio.sleep, 0)

    @mq.job(name="work")
    async def work() -> None:
        job = current_job()
        try:
            await job.astep("s", asyncio.sleep, 0, object())
        finally:
            await asyncio.gather(job.astep("a", asyncio.sleep, 0), helper())

    job = work.enqueue()
    burst(mq)
    assert (job.state(), entries(job)) == (State.DEAD, {"step:a", "step:b"})


@pytest.mark.table
@pytest.mark.parametrize("where", ["except", "finally", "task", "guarded", "inside a step", "no error"])
def test_retry_after_a_cleanup_step_logs_a_warning_with_the_step_name(mq: EchoMQ, caplog, where: str) -> None:
    async def attempt() -> None:
        job = current_job()
        try:
            if where != "no error":
                await job.astep("charge", fail)
        except OSError as error:
            if where in ("except", "inside a step") or (where == "guarded" and not job.will_retry(error)):
                await job.astep("undo", asyncio.sleep, 0)
            if where == "task":
                await asyncio.shield(job.astep("undo", asyncio.sleep, 0))
            if where != "inside a step":
                raise
        finally:
            if where in ("finally", "no error"):
                await job.astep("undo", asyncio.sleep, 0)

    @mq.job(name="work", backoff=0, max_attempts=2)
    async def work() -> None:
        await (current_job().astep("outer", attempt) if where == "inside a step" else attempt())
        await fail()

    job = work.enqueue()
    burst(mq)
    assert (job.info().failures, "step:undo" in entries(job)) == (2, True)
    warnings = caplog.text.count("will be retried, but step 'undo' already ran in an except or finally block")
    assert warnings == (where in ("except", "finally", "task"))
