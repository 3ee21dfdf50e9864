"""Injected arguments are created once per run or per worker, cleaned up, and never sent."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import Annotated, Any

import fastapi
import pytest

from echomq import Depends, EchoMQ, InvalidInputError, jobs, metrics
from echomq.app.payload.depends import Dependency
from echomq.errors import JobDefinitionError
from support.apps import Rows, burst

trace: list[str] = []


@pytest.fixture(autouse=True)
def silence() -> None:
    trace.clear()


def value() -> str:
    return "value"


async def awaited() -> str:
    return "awaited"


def opened() -> Iterator[str]:
    trace.append("open")
    yield "opened"
    trace.append("close")


async def aopened() -> AsyncIterator[str]:
    trace.append("aopen")
    yield "aopened"
    trace.append("aclose")


FACTORIES = {
    "value": value,
    "awaited": awaited,
    "opened": opened,
    "aopened": aopened,
    "managed opened": contextmanager(opened),
    "managed aopened": asynccontextmanager(aopened),
}


def job_of(mq: EchoMQ, kind: str, factory: Any, body: Callable[..., Any], **options: Any) -> Any:
    """A job, plain or a coroutine, that hands one sent and one injected argument to `body`."""

    def plain(sent: int, given: Any = Depends(factory)) -> Any:
        return body(sent, given)

    async def coroutine(sent: int, given: Any = Depends(factory)) -> Any:
        return body(sent, given)

    return mq.job(name="work", **options)(plain if kind == "plain" else coroutine)


KINDS = pytest.mark.parametrize("kind", ["plain", "coroutine"])


@pytest.mark.table
@KINDS
@pytest.mark.parametrize("name", FACTORIES)
def test_dependency_is_injected_and_cleaned_up(mq: EchoMQ, queue: str, kind: str, name: str) -> None:
    work = job_of(mq, kind, FACTORIES[name], lambda sent, given: trace.append(f"{sent} {given}"))
    job = work.enqueue(1)
    assert b"given" not in mq.run(metrics.row(queue, job.id))["payload"]
    burst(mq)
    around = {"opened": ["open", "close"], "aopened": ["aopen", "aclose"]}.get(name.split()[-1], [])
    assert trace == [*around[:1], f"1 {name.split()[-1]}", *around[1:]]


@KINDS
def test_shared_dependency_is_created_once_per_run_and_cleaned_up_in_reverse(mq: EchoMQ, kind: str) -> None:
    made: list[object] = []

    def shared() -> Iterator[object]:
        made.append(object())
        trace.append("shared opens")
        yield made[-1]
        trace.append("shared closes")

    async def left(base: object = Depends(shared)) -> AsyncIterator[object]:
        trace.append("left opens")
        yield base
        trace.append("left closes")

    def right(base: object = Depends(shared), other: object = Depends(left)) -> list[object]:
        return [base, other]

    seen: list[Any] = []
    work = job_of(mq, kind, right, lambda sent, given: seen.append(given))
    work.enqueue(1)
    work.enqueue(2)
    burst(mq, concurrency=1)
    assert [first is second for first, second in seen] == [True, True]
    assert [pair[0] for pair in seen] == made
    assert trace == ["shared opens", "left opens", "left closes", "shared closes"] * 2


@KINDS
@pytest.mark.parametrize("factory", [opened, aopened])
def test_generator_dependency_receives_the_jobs_exception(mq: EchoMQ, kind: str, factory: Any, dead_rows: Rows) -> None:
    def guarded() -> Iterator[None]:
        try:
            yield
        except KeyError as error:
            trace.append(f"saw {error}")
            raise

    async def aguarded() -> AsyncIterator[None]:
        try:
            yield
        except KeyError as error:
            trace.append(f"saw {error}")
            raise

    def body(sent: int, given: object) -> None:
        raise KeyError("no")

    job_of(mq, kind, guarded if factory is opened else aguarded, body, max_attempts=1).enqueue(1)
    burst(mq)
    assert trace == ["saw 'no'"]
    assert dead_rows()[0]["last_error"].startswith(b"KeyError: 'no'")


@KINDS
@pytest.mark.parametrize("hidden", ["plain", "awaited"])
def test_dependency_that_swallows_the_error_does_not_make_the_job_succeed(
    mq: EchoMQ, kind: str, hidden: str, dead_rows: Rows
) -> None:
    def swallows() -> Iterator[None]:
        try:
            yield
        except KeyError:
            trace.append("swallowed")

    async def aswallows() -> AsyncIterator[None]:
        try:
            yield
        except KeyError:
            trace.append("swallowed")

    def body(sent: int, given: object) -> None:
        raise KeyError("no")

    job_of(mq, kind, swallows if hidden == "plain" else aswallows, body, max_attempts=1).enqueue(1)
    burst(mq)
    assert trace == ["swallowed"]
    assert dead_rows()[0]["last_error"].startswith(b"KeyError: 'no'")


@pytest.mark.table
@KINDS
@pytest.mark.parametrize("when", ["making", "cleaning up"])
@pytest.mark.parametrize("hidden", ["plain", "awaited"])
def test_error_in_dependency_setup_or_cleanup_fails_the_job(
    mq: EchoMQ, kind: str, when: str, hidden: str, dead_rows: Rows
) -> None:
    def fails() -> Iterator[None]:
        if when == "making":
            raise OSError(when)
        yield
        raise OSError(when)

    async def afails() -> AsyncIterator[None]:
        if when == "making":
            raise OSError(when)
        yield
        raise OSError(when)

    job_of(
        mq, kind, fails if hidden == "plain" else afails, lambda sent, given: trace.append("ran"), max_attempts=1
    ).enqueue(1)
    burst(mq)
    assert trace == ([] if when == "making" else ["ran"])
    assert dead_rows()[0]["last_error"].startswith(f"OSError: {when}".encode())


async def test_dependency_is_cleaned_up_when_its_job_is_interrupted(mq: EchoMQ, working) -> None:
    started = asyncio.Event()

    async def lent() -> AsyncIterator[None]:
        trace.append("aopen")
        try:
            yield
        finally:
            trace.append("aclose")

    @mq.job(name="work")
    async def work(given: None = Depends(lent)) -> None:
        started.set()
        await asyncio.Event().wait()

    await work.aenqueue()
    async with working(grace=timedelta(0)):
        await started.wait()
    assert trace == ["aopen", "aclose"]


def test_sync_factories_run_in_threads_and_async_factories_on_the_event_loop(mq: EchoMQ) -> None:
    where: list[str] = []

    def plain() -> str:
        where.append(threading.current_thread().name)
        return ""

    async def coroutine() -> str:
        where.append(threading.current_thread().name)
        return ""

    @mq.job(name="a")
    async def a(one: str = Depends(plain), two: str = Depends(coroutine)) -> None: ...

    @mq.job(name="b")
    def b(one: str = Depends(plain), two: str = Depends(coroutine)) -> None:
        where.append(threading.current_thread().name)

    a.enqueue()
    burst(mq)
    b.enqueue()
    burst(mq)
    here = threading.current_thread().name
    assert where[0] != here
    assert where[1] == where[3] == here
    assert where[2] == where[4] != here


# Never sent


def test_enqueue_rejects_a_value_for_an_injected_argument(mq: EchoMQ, queue: str) -> None:
    work = job_of(mq, "plain", value, lambda sent, given: None)
    with pytest.raises(
        TypeError, match=r"argument 'given' cannot be passed, because the worker provides it with Depends\(value\)"
    ):
        work.enqueue(1, given="mine")
    with pytest.raises(TypeError, match="too many positional arguments"):
        work.enqueue(1, "mine")


@pytest.mark.parametrize("call", [{"args": [1, "mine"]}, {"args": [1], "kwargs": {"given": "mine"}}])
def test_worker_rejects_a_payload_that_sets_an_injected_argument(
    mq: EchoMQ, queue: str, call: dict[str, Any], dead_rows: Rows
) -> None:
    import json

    from echomq import mint

    job_of(mq, "plain", value, lambda sent, given: trace.append("ran"))
    mq.run(jobs.enqueue(queue, mint(), json.dumps({"v": 1, "job": "work"} | call)))
    burst(mq, unknown_patience=timedelta(0))
    assert trace == []
    assert b"the arguments do not fit" in dead_rows()[0]["last_error"]


def test_direct_call_must_pass_injected_arguments_explicitly() -> None:
    mq = EchoMQ("valkey://localhost")

    @mq.job
    def work(sent: int, db: str = Depends(value)) -> str:
        return f"{sent} {db.upper()}"

    assert work(1, "db") == work(1, db="db") == "1 DB"
    with pytest.raises(AttributeError, match=r"'upper' of Depends\(value\), because only a worker injects"):
        work(1)


# Written wrongly


def needs_more(one: int, two: int = 2) -> None: ...


def job_scope() -> str:
    return ""


def of_worker(part: str = Depends(job_scope)) -> str:
    return part


def circle(part: Any = None) -> None: ...


circle.__defaults__ = (Depends(circle),)


def refused(function: Callable[..., object], pattern: str) -> None:
    with pytest.raises(JobDefinitionError, match=pattern):
        EchoMQ("valkey://localhost").job(name="work")(function)


def test_unresolvable_or_misplaced_dependency_is_rejected_at_job_definition() -> None:
    def more(given: Any = Depends(needs_more)) -> None: ...
    def scopes(given: str = Depends(of_worker, scope="worker")) -> None: ...
    def round_(given: Any = Depends(circle)) -> None: ...
    def behind(given: str = Depends(value), sent: int = 1) -> None: ...
    def many(given: str = Depends(value), *rest: int) -> None: ...
    def only(given: str = Depends(value), /) -> None: ...

    refused(more, "dependency needs_more has a required parameter 'one'")
    refused(scopes, 'dependency of_worker lives as long as the worker, but needs job_scope.*scope="worker"')
    refused(round_, "circular dependency: circle -> circle")
    refused(behind, r"argument 'sent' of job 'work' follows a dependency")
    refused(many, "argument 'rest' of job 'work' follows a dependency")
    refused(only, "argument 'given' of job 'work' is positional-only")


def test_depends_rejects_a_non_callable_or_an_unknown_scope() -> None:
    wrong: Any = 5
    with pytest.raises(InvalidInputError, match=r"Depends takes a function, not 5"):
        Depends(wrong)
    scope: Any = "app"
    with pytest.raises(InvalidInputError, match="scope must be 'job' or 'worker', not 'app'"):
        Depends(value, scope=scope)
    found: Any = Depends(value)
    assert isinstance(found, Dependency)


@pytest.mark.parametrize("marker", ["Depends", "Security"])
def test_fastapis_depends_in_a_nested_factory_is_refused(marker: str) -> None:
    default = getattr(fastapi, marker)(value)

    def mailer(dry: object = default) -> object: ...

    outer = Depends(lambda inner=Depends(mailer): inner)
    with pytest.raises(JobDefinitionError, match=r"'dry' .*mailer .*FastAPI.*echomq\.Depends"):
        EchoMQ().job(name="work")(lambda given=outer: None)


def test_taskiqs_depends_in_a_factory_is_refused() -> None:
    marker = type("Dependency", (), {"__module__": "taskiq_dependencies.dependency"})()

    def session(pool: object = marker) -> None: ...

    with pytest.raises(JobDefinitionError, match=r"'pool' .*session .*taskiq.*echomq\.Depends"):
        EchoMQ().job(name="work")(lambda db=Depends(session): None)


def test_shared_factory_and_a_jobs_own_fastapi_default_get_no_warning() -> None:
    class Proxy:
        __module__ = property(lambda self: "builtins")

    theirs, proxy = fastapi.Depends(value), Proxy()

    def shared(client: object = proxy, text: Annotated[str, theirs] = Depends(value)) -> str:
        return text

    mq = EchoMQ()
    job = mq.job(name="route")(lambda user=theirs, text=Depends(shared): [user, text])
    with mq.eager():
        assert job.enqueue(user=3).get() == [3, "value"]
