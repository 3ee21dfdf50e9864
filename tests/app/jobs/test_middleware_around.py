"""`around` and `aaround` enclose a job in its own thread or task, and cannot swallow its errors."""

from __future__ import annotations

import asyncio
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from typing import Any

import pytest

from echomq import Discard, EchoMQ, InvalidInputError, Middleware
from support.apps import burst

variable: ContextVar[str] = ContextVar("variable", default="nothing")

kinds = pytest.mark.parametrize("kind", ["plain", "async"])
hooks = pytest.mark.parametrize("hook", ["around", "aaround"])


def job_of(mq: EchoMQ, kind: str, body: Any, **options: Any) -> Any:
    def plain() -> None:
        body()

    async def awaited() -> None:
        body()

    return mq.job(name="work", **{"max_attempts": 1} | options)(plain if kind == "plain" else awaited)


def middleware_of(hook: str, manager: Any) -> Middleware:
    """Middleware with only this hook, which enters `manager()`."""

    class Plain(Middleware):
        @contextmanager
        def around(self, job):
            with manager():
                yield

    class Awaited(Middleware):
        @asynccontextmanager
        async def aaround(self, job):
            await asyncio.sleep(0)
            with manager():
                yield

    return Plain() if hook == "around" else Awaited()


def place() -> tuple[int, object]:
    with suppress(RuntimeError):
        return threading.get_ident(), asyncio.current_task()
    return threading.get_ident(), None


@kinds
def test_around_hook_encloses_its_before_and_after_hooks_and_inner_middleware(mq: EchoMQ, kind: str) -> None:
    trace: list[str] = []

    class Layer:
        def __init__(self, name: str) -> None:
            self.name = name

        def around(self, job):
            trace.append(f"{self.name} around")
            yield
            trace.append(f"{self.name} left")

        async def aaround(self, job):
            trace.append(f"{self.name} aaround")
            yield
            trace.append(f"{self.name} left")

        def before(self, job):
            trace.append(f"{self.name} before")

        def after(self, job, result):
            trace.append(f"{self.name} after")

    mq.middleware(Layer("a"))
    mq.middleware(Layer("b"))
    job_of(mq, kind, lambda: trace.append("job")).enqueue()
    burst(mq)
    own = "around" if kind == "plain" else "aaround"
    assert trace == [f"a {own}", "a before", f"b {own}", "b before", "job", "b after", "b left", "a after", "a left"]


@kinds
@hooks
def test_context_variable_set_in_an_around_hook_reaches_the_job_and_can_be_reset(
    mq: EchoMQ, kind: str, hook: str
) -> None:
    places, seen = [], []

    @contextmanager
    def setting():
        places.append(place())
        token = variable.set("set")
        yield
        variable.reset(token)
        places.append(place())

    mq.middleware(middleware_of(hook, setting))
    job = job_of(mq, kind, lambda: seen.append((variable.get(), place()))).enqueue()
    burst(mq)
    assert job.state() == "completed"
    ((value, where),) = seen
    assert (value, places[0]) == ("set", places[1])
    assert (places[0] == where) is ((kind, hook) != ("plain", "aaround"))


@kinds
@hooks
def test_around_hook_sees_the_jobs_error_but_cannot_swallow_it(mq: EchoMQ, kind: str, hook: str) -> None:
    seen = []

    @contextmanager
    def watching():
        try:
            yield
        except ZeroDivisionError as error:
            seen.append(type(error))

    mq.middleware(middleware_of(hook, watching))
    mq.middleware(middleware_of(hook, watching))
    job = job_of(mq, kind, lambda: 1 / 0).enqueue()
    burst(mq)
    assert (job.state(), seen) == ("dead", [ZeroDivisionError] * 2)
    assert job.info().error.startswith("ZeroDivisionError")


@pytest.mark.table
@kinds
@hooks
@pytest.mark.parametrize("when", ["entering", "leaving"])
def test_exception_in_an_around_hook_fails_the_job(mq: EchoMQ, kind: str, hook: str, when: str) -> None:
    seen = []

    @contextmanager
    def transaction():
        if when == "leaving":
            yield
        raise OSError("no commit")

    class Outer(Middleware):
        def error(self, job, error):
            seen.append(type(error))

    mq.middleware(Outer())
    mq.middleware(middleware_of(hook, transaction))
    job = job_of(mq, kind, lambda: seen.append("job")).enqueue()
    burst(mq)
    assert seen == (["job", OSError] if when == "leaving" else [OSError])
    assert job.info().error.startswith("OSError: no commit")


@pytest.mark.table
@kinds
@hooks
def test_around_hook_can_replace_the_jobs_error(mq: EchoMQ, kind: str, hook: str) -> None:
    @contextmanager
    def translating():
        try:
            yield
        except ZeroDivisionError as error:
            raise Discard("hopeless") from error

    mq.middleware(middleware_of(hook, translating))
    job = job_of(mq, kind, lambda: 1 / 0, max_attempts=5).enqueue()
    burst(mq)
    assert job.state() == "dead"
    assert "hopeless" in job.info().error


@hooks
@pytest.mark.usefixtures("patient_unwinding")
async def test_around_hook_exits_after_a_timeout_or_a_cancel(mq: EchoMQ, working, may_time_out, hook: str) -> None:
    seen: asyncio.Queue[object] = asyncio.Queue()

    class Watching:
        def __enter__(self):
            pass

        def __exit__(self, kind, *_):
            seen.put_nowait(kind)

    mq.middleware(middleware_of(hook, Watching))

    @mq.job(max_attempts=1)
    async def hang() -> None:
        seen.put_nowait("began")
        await asyncio.Event().wait()

    async with working():
        await hang.options(timeout=0.05).aenqueue()
        assert await seen.get() == "began"
        may_time_out.set()
        assert await seen.get() is TimeoutError
        job = await hang.aenqueue()
        assert await seen.get() == "began"
        await job.acancel()
        assert await seen.get() is asyncio.CancelledError


def test_around_hook_is_rejected_if_it_mixes_up_sync_and_async_or_does_not_yield(mq: EchoMQ) -> None:
    class Async:
        @asynccontextmanager
        async def around(self, job):
            yield

    class Plain:
        def aaround(self, job):
            yield

    class Nothing:
        def around(self, job):
            pass

    with pytest.raises(InvalidInputError, match="rename it to aaround"):
        mq.middleware(Async)
    with pytest.raises(InvalidInputError, match="async function that yields once"):
        mq.middleware(Plain)
    mq.middleware(Nothing)
    job = job_of(mq, "plain", print).enqueue()
    burst(mq)
    assert "Nothing.around must yield, or return a context manager" in job.info().error
