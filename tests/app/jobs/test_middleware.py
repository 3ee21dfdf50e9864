"""Plain and async middleware nests around every job, and its later hooks never change the outcome."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, JobContext, Middleware, Sending, Snooze, Worker, current_job
from echomq.app.jobs.middleware import MiddlewareStack
from support.apps import Rows, burst
from support.servers import wait_until

variable: ContextVar[str] = ContextVar("variable", default="nothing")


def plain(name: str, trace: list[str], raises: tuple[str, ...] = ()) -> Middleware:
    """Middleware whose hooks are plain, and say where they run."""

    def say(what: str) -> None:
        trace.append(f"{name} {what}")
        if what.split(" ")[0] in raises:
            raise RuntimeError(f"{name} {what}")

    class Plain(Middleware):
        def before(self, job: JobContext) -> None:
            say(f"before {job.name}")

        def after(self, job: JobContext, result: object) -> None:
            say(f"after {result}")

        def error(self, job: JobContext, error: BaseException) -> None:
            say(f"error {type(error).__name__}")

    return Plain()


def awaited(name: str, trace: list[str], raises: tuple[str, ...] = ()) -> Middleware:
    inner = plain(name, trace, raises)

    class Awaited(Middleware):
        async def before(self, job: JobContext) -> None:
            await asyncio.sleep(0)
            inner.before(job)

        async def after(self, job: JobContext, result: object) -> None:
            await asyncio.sleep(0)
            inner.after(job, result)

        async def error(self, job: JobContext, error: BaseException) -> None:
            await asyncio.sleep(0)
            inner.error(job, error)

    return Awaited()


KINDS = {"plain": plain, "awaited": awaited}


def job_of(mq: EchoMQ, kind: str, body: Callable[[], Any], **options: Any) -> Any:
    """A job, plain or a coroutine, that does `body`."""
    if kind == "plain":
        return mq.job(name="work", **options)(lambda: body())

    async def work() -> Any:
        return body()

    return mq.job(name="work", **options)(work)


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
@pytest.mark.parametrize("hooks", KINDS)
def test_before_hooks_run_outermost_first_and_after_hooks_in_reverse(mq: EchoMQ, kind: str, hooks: str) -> None:
    trace: list[str] = []
    mq.middleware(KINDS[hooks]("outer", trace))
    mq.middleware(plain("inner", trace))
    job_of(mq, kind, lambda: trace.append("job") or 7).enqueue()
    burst(mq)
    assert trace == ["outer before work", "inner before work", "job", "inner after 7", "outer after 7"]


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
@pytest.mark.parametrize("hooks", KINDS)
def test_error_hooks_run_innermost_first(mq: EchoMQ, kind: str, hooks: str, dead_rows: Rows) -> None:
    trace: list[str] = []

    def body() -> None:
        raise KeyError("no")

    mq.middleware(plain("outer", trace))
    mq.middleware(KINDS[hooks]("inner", trace))
    job_of(mq, kind, body, max_attempts=1).enqueue()
    burst(mq)
    assert trace[2:] == ["inner error KeyError", "outer error KeyError"]
    assert dead_rows()[0]["last_error"].startswith(b"KeyError: 'no'")


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
@pytest.mark.parametrize("hooks", KINDS)
def test_exception_in_a_before_hook_fails_the_job(mq: EchoMQ, kind: str, hooks: str, dead_rows: Rows) -> None:
    trace: list[str] = []
    mq.middleware(plain("outer", trace))
    mq.middleware(KINDS[hooks]("inner", trace, raises=("before",)))
    mq.middleware(plain("never", trace))
    job_of(mq, kind, lambda: trace.append("job"), max_attempts=1).enqueue()
    burst(mq)
    # Only those hear of the end whose beginning was whole.
    assert trace == ["outer before work", "inner before work", "outer error RuntimeError"]
    assert dead_rows()[0]["last_error"].startswith(b"RuntimeError: inner before work")


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
@pytest.mark.parametrize("hooks", KINDS)
def test_exception_in_an_after_or_error_hook_is_logged_and_ignored(
    mq: EchoMQ, kind: str, hooks: str, dead_rows: Rows, caplog: pytest.LogCaptureFixture
) -> None:
    trace: list[str] = []
    mq.middleware(plain("outer", trace))
    mq.middleware(KINDS[hooks]("inner", trace, raises=("after", "error")))
    work = job_of(mq, kind, lambda: 1 // int(not current_job().meta), max_attempts=1)
    work.enqueue()
    work.options(meta={"fail": True}).enqueue()
    burst(mq, concurrency=1)
    assert trace[3:4] + trace[7:8] == ["outer after 1", "outer error ZeroDivisionError"]
    assert [row["last_error"].split(b":")[0] for row in dead_rows()] == [b"ZeroDivisionError"]
    logged = [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
    assert sum("hook" in line and "which does not change the job's outcome" in line for line in logged) == 2


def test_before_hook_can_snooze_the_job(mq: EchoMQ) -> None:
    class Closed(Middleware):
        async def before(self, job: JobContext) -> None:
            raise Snooze(hours=1)

    mq.middleware(Closed())
    work = job_of(mq, "plain", lambda: None)
    work.enqueue()
    worker = Worker(mq, burst=True)
    worker.run()
    tally = worker.consumers[0].tally
    assert (tally.snoozed, tally.completed) == (1, 0)


def test_sync_hooks_run_in_threads_and_async_hooks_on_the_event_loop(mq: EchoMQ) -> None:
    where: dict[str, str] = {}

    class Where(Middleware):
        def before(self, job: JobContext) -> None:
            where[f"plain hook of {job.name}"] = threading.current_thread().name

        async def after(self, job: JobContext, result: object) -> None:
            where[f"awaited hook of {job.name}"] = threading.current_thread().name

    mq.middleware(Where())

    @mq.job(name="thread")
    def in_thread() -> None:
        where["thread"] = threading.current_thread().name

    @mq.job(name="loop")
    async def on_loop() -> None: ...

    in_thread.enqueue()
    on_loop.enqueue()
    burst(mq)
    loop = threading.current_thread().name
    assert where["plain hook of thread"] == where["thread"] != loop
    assert where["plain hook of loop"] != loop
    assert where["awaited hook of thread"] == where["awaited hook of loop"] == loop


def test_a_hook_that_blocks_does_not_block_the_loop(mq: EchoMQ) -> None:
    gate = threading.Event()

    class Blocks(Middleware):
        def before(self, job: JobContext) -> None:
            if job.name == "held":
                wait_until(gate.is_set)

    mq.middleware(Blocks())

    @mq.job(name="held")
    async def held() -> None: ...

    @mq.job(name="opens")
    async def opens() -> None:
        gate.set()

    job = held.enqueue()
    opens.enqueue()
    burst(mq)
    assert job.state() == "completed"


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
@pytest.mark.parametrize("hooks", KINDS)
def test_context_variables_and_state_are_shared_between_hooks_and_the_job(mq: EchoMQ, kind: str, hooks: str) -> None:
    seen: list[object] = []

    class Sets(Middleware):
        def before(self, job: JobContext) -> object:
            return self._set(job) if hooks == "awaited" else self._here(job)

        async def _set(self, job: JobContext) -> None:
            self._here(job)

        def _here(self, job: JobContext) -> None:
            variable.set(job.name)
            job.state["began"] = "now"

        def after(self, job: JobContext, result: object) -> None:
            seen.append((variable.get(), job.state["began"], result))

    mq.middleware(Sets())
    job_of(mq, kind, lambda: (variable.get(), current_job().state["began"])).enqueue()
    burst(mq)
    assert seen == [("work", "now", ("work", "now"))]
    assert variable.get() == "nothing"


@pytest.mark.usefixtures("patient_unwinding")
async def test_error_hook_receives_cancelled_error_at_worker_shutdown(mq: EchoMQ, working) -> None:
    trace: list[str] = []
    mq.middleware(awaited("it", trace))
    started = asyncio.Event()

    @mq.job(name="work")
    async def work() -> None:
        started.set()
        await asyncio.Event().wait()

    await work.aenqueue()
    async with working(grace=timedelta(0)):
        await started.wait()
    assert trace == ["it before work", "it error CancelledError"]


@pytest.mark.usefixtures("patient_unwinding")
def test_job_timeout_includes_the_before_hooks(mq: EchoMQ, dead_rows: Rows, may_time_out: threading.Event) -> None:
    trace: list[str] = []

    class Slow(Middleware):
        async def before(self, job: JobContext) -> None:
            may_time_out.set()
            await asyncio.Event().wait()

    mq.middleware(plain("outer", trace))
    mq.middleware(Slow())
    work = job_of(mq, "coroutine", lambda: None, max_attempts=1)
    work.options(timeout=timedelta(milliseconds=50)).enqueue()
    burst(mq)
    assert trace == ["outer before work", "outer error TimeoutError"]
    assert dead_rows()[0]["last_error"].startswith(b"TimeoutError: not done after 50 ms")


# Registering


def test_middleware_class_is_instantiated_and_must_define_a_hook() -> None:
    mq = EchoMQ("valkey://localhost", middleware=[plain("one", [])])

    @mq.middleware
    class Duck:
        def after(self, job: JobContext, result: object) -> None: ...

    assert len(mq.middleware_stack.around) == 2
    assert mq.middleware_stack.around[1].before is None
    assert isinstance(Duck, type)
    for wrong in (object(), 5, type("Empty", (Middleware,), {})()):
        with pytest.raises(InvalidInputError, match="none of the methods before, after, error, before_enqueue"):
            mq.middleware(wrong)
    with pytest.raises(InvalidInputError, match="before of"):
        mq.middleware(type("Bad", (), {"before": 5}))


def test_job_without_middleware_skips_the_middleware_runner(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.worker.execution.dispatcher.MiddlewareRunner", None)  # nobody may ask for one
    done: list[int] = []
    job_of(mq, "plain", lambda: done.append(1)).enqueue()
    burst(mq)
    assert done == [1]


# In the sender


class Traced(Middleware):
    def __init__(self) -> None:
        self.sent: list[tuple[str, str]] = []

    def before_enqueue(self, sending: Sending) -> None:
        self.sent.append((sending.name, sending.queue))
        sending.meta["trace"] = variable.get()


def test_meta_set_by_before_enqueue_reaches_the_job(mq: EchoMQ, queue: str) -> None:
    traced = mq.middleware(Traced())
    seen: list[dict[str, object]] = []
    work = job_of(mq, "plain", lambda: seen.append(dict(current_job().meta)))
    token = variable.set("t1")
    work.enqueue()
    work.options(meta={"tenant": 7}).enqueue()
    asyncio.run(work.aenqueue())
    mq.enqueue_many([work.s()])
    variable.reset(token)
    burst(mq)
    assert sorted(seen, key=str) == sorted([{"trace": "t1"}] * 3 + [{"tenant": 7, "trace": "t1"}], key=str)
    assert traced.sent == [("work", queue)] * 4
    assert not mq.middleware_stack.around


def test_before_enqueue_aborts_the_send_by_raising_and_cannot_be_async(mq: EchoMQ) -> None:
    class Refuses(Middleware):
        def before_enqueue(self, sending: Sending) -> None:
            raise PermissionError(sending.name)

    class Awaits:
        async def before_enqueue(self, sending: Sending) -> None: ...

    mq.middleware(Refuses())
    with pytest.raises(PermissionError, match="work"):
        job_of(mq, "plain", lambda: None).enqueue()
    with pytest.raises(InvalidInputError, match="must be a plain function"):
        MiddlewareStack([Awaits()])


def test_before_enqueue_reads_the_arguments(mq: EchoMQ) -> None:
    seen = []

    @mq.middleware
    class Audit:
        def before_enqueue(self, sending: Any) -> None:
            seen.append((sending.args, dict(sending.kwargs)))
            with pytest.raises(TypeError):
                sending.kwargs["times"] = 9

    send = mq.job(name="send")(lambda to, times=1: None)
    send.enqueue("ada", times=2)
    send.s("bob")
    assert seen == [(("ada",), {"times": 2}), (("bob",), {})]
