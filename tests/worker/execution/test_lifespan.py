"""Hooks and lifespans start in order and stop in reverse, once per process, even after a failure."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial, wraps
from typing import Any

import pytest

from echomq import Depends, EchoMQ, InvalidInputError, Worker, current_job
from echomq.errors import StartupError
from support.apps import burst
from support.consumer_scene import until


def noted(mq: EchoMQ) -> list[str]:
    """What happens in the life of a worker, as it happens."""
    received: list[str] = []

    @mq.on_startup
    def first() -> None:
        received.append("startup")

    @mq.on_shutdown
    async def last() -> None:
        await asyncio.sleep(0)
        received.append("shutdown")

    @mq.lifespan
    async def life() -> AsyncIterator[dict[str, object]]:
        received.append("life begins")
        yield {"number": 7}
        received.append("life ends")

    @mq.lifespan
    def plain() -> Iterator[None]:
        received.append("plain begins")
        yield
        received.append("plain ends")

    @mq.on_startup
    async def second() -> None:
        received.append("second startup")

    return received


BEGUN = ["startup", "life begins", "plain begins", "second startup"]
ENDED = ["plain ends", "life ends", "shutdown"]


def test_hooks_start_in_order_before_jobs_and_stop_in_reverse_after(mq: EchoMQ) -> None:
    received = noted(mq)

    @mq.job
    def work() -> None:
        received.append("job")

    for _ in range(3):
        work.enqueue()
    burst(mq)
    assert received == [*BEGUN, "job", "job", "job", *ENDED]


def test_hooks_run_again_when_the_worker_is_run_twice(mq: EchoMQ) -> None:
    received = noted(mq)

    @mq.job
    def work() -> None: ...

    worker = Worker(mq, burst=True)
    worker.run()
    worker.run()
    assert received == [*BEGUN, *ENDED] * 2


def test_each_job_gets_its_own_copy_of_the_lifespan_state(mq: EchoMQ) -> None:
    noted(mq)
    seen: list[dict[str, object]] = []

    @mq.job
    def work() -> None:
        seen.append(dict(current_job().state))
        current_job().state["number"] = 8

    work.enqueue()
    work.enqueue()
    burst(mq)
    assert seen == [{"number": 7}] * 2


def test_failing_startup_hook_unwinds_earlier_hooks_and_runs_no_job(mq: EchoMQ) -> None:
    received = noted(mq)

    @mq.on_startup
    def fails() -> None:
        raise ConnectionError("no database")

    @mq.on_shutdown
    def never() -> None:
        received.append("never")

    @mq.job
    def work() -> None:
        received.append("job")

    work.enqueue()
    with pytest.raises(StartupError, match=r"the startup hook .*fails raised ConnectionError: no database") as caught:
        burst(mq)
    assert isinstance(caught.value.__cause__, ConnectionError)
    assert received == [*BEGUN, *ENDED]


def test_failing_shutdown_hook_is_logged_and_other_hooks_still_run(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    received = noted(mq)

    @mq.on_shutdown
    def fails() -> None:
        raise ConnectionError("gone")

    @mq.job
    def work() -> None: ...

    burst(mq)
    assert received == [*BEGUN, *ENDED]
    (record,) = [each for each in caplog.records if "while the worker was shutting down" in each.getMessage()]
    assert record.exc_info is not None


async def test_stop_during_startup_unwinds_the_started_hooks(mq: EchoMQ) -> None:
    received = noted(mq)
    waits = asyncio.Event()

    @mq.on_startup
    async def hangs() -> None:
        waits.set()
        await asyncio.Event().wait()

    @mq.job
    def work() -> None: ...

    worker = Worker(mq)
    serving = asyncio.ensure_future(worker.serve())
    await waits.wait()
    worker.stop()
    await serving
    assert received == [*BEGUN, *ENDED]


def test_lifespan_is_entered_and_exited_in_the_same_task(mq: EchoMQ) -> None:
    tasks: list[object] = []

    @mq.lifespan
    async def life() -> AsyncIterator[None]:
        tasks.append(asyncio.current_task())
        async with asyncio.TaskGroup() as group:  # minds who leaves it
            beside = group.create_task(asyncio.Event().wait())
            yield
            beside.cancel()
        tasks.append(asyncio.current_task())

    @mq.job
    def work() -> None: ...

    burst(mq)
    assert len(tasks) == 2
    assert tasks[0] is tasks[1]


def test_worker_dependencies_start_after_hooks_and_before_the_first_job(mq: EchoMQ) -> None:
    received = noted(mq)

    async def database() -> AsyncIterator[str]:
        received.append("database opens")
        yield "db"
        received.append("database closes")

    @mq.job
    def work(db: str = Depends(database, scope="worker")) -> None:
        received.append(f"job with {db}")

    @mq.job
    async def other(db: str = Depends(database, scope="worker")) -> None:
        received.append(f"job with {db}")

    work.enqueue()
    other.enqueue()
    burst(mq)
    assert received == [*BEGUN, "database opens", "job with db", "job with db", "database closes", *ENDED]


def test_failing_worker_dependency_raises_startup_error(mq: EchoMQ) -> None:
    received = noted(mq)

    def database() -> str:
        raise ConnectionError("no database")

    @mq.job
    def work(db: str = Depends(database, scope="worker")) -> None: ...

    with pytest.raises(StartupError, match=r"the dependency .*database raised ConnectionError: no database"):
        burst(mq)
    assert received == [*BEGUN, *ENDED]


@pytest.mark.parametrize("wrong", [lambda mq: mq.on_startup(5), lambda mq: mq.on_shutdown(None)])
def test_non_callable_hook_raises_invalid_input_error(wrong: Any) -> None:
    with pytest.raises(InvalidInputError, match="takes a function"):
        wrong(EchoMQ("valkey://localhost"))


def test_lifespan_must_be_a_generator_yielding_a_mapping_or_none(mq: EchoMQ) -> None:
    with pytest.raises(InvalidInputError, match="a lifespan function must yield once"):
        mq.lifespan(lambda: None)

    @mq.lifespan
    def number() -> Iterator[int]:
        yield 5

    @mq.job
    def work() -> None: ...

    with pytest.raises(StartupError, match=r"must yield a mapping .*, not int"):
        burst(mq)


@pytest.mark.parametrize("error", [SystemExit(0), KeyboardInterrupt(), asyncio.CancelledError()])
def test_base_exception_in_startup_hook_raises_startup_error(mq: EchoMQ, error: BaseException) -> None:
    received = noted(mq)

    @mq.on_startup
    async def fails() -> None:
        raise error

    @mq.job
    def work() -> None: ...

    with pytest.raises(StartupError, match=f"fails raised {type(error).__name__}"):
        burst(mq)
    assert received == [*BEGUN, *ENDED]


@pytest.mark.parametrize("error", [SystemExit(0), KeyboardInterrupt(), asyncio.CancelledError()])
def test_base_exception_in_shutdown_hook_does_not_skip_other_hooks(mq: EchoMQ, error: BaseException) -> None:
    received = noted(mq)

    @mq.on_shutdown
    async def fails() -> None:
        raise error

    @mq.job
    def work() -> None: ...

    burst(mq)
    assert received == [*BEGUN, *ENDED]


@pytest.mark.parametrize("stubborn", [False, True])
async def test_second_stop_interrupts_a_hanging_shutdown_hook(
    mq: EchoMQ, stubborn: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not stubborn:
        monkeypatch.setattr("echomq.worker.execution.lifespan.CLEANUP_TIMEOUT_S", 3_600)
    received = noted(mq)
    hanging, freed = asyncio.Event(), asyncio.Event()

    @mq.on_shutdown
    async def hangs() -> None:
        hanging.set()
        while True:
            try:
                await freed.wait()
            except asyncio.CancelledError:
                if not stubborn:
                    raise
            else:
                return

    @mq.job
    def work() -> None: ...

    worker = Worker(mq)
    serving = asyncio.ensure_future(worker.serve())
    await until(worker.stop_soon)
    await hanging.wait()
    assert not serving.done()
    worker.stop()
    await serving
    assert received == ([*BEGUN] if stubborn else [*BEGUN, *ENDED])
    freed.set()


async def test_startup_hook_that_ignores_cancellation_does_not_block_stop(mq: EchoMQ) -> None:
    begun, freed = asyncio.Event(), asyncio.Event()

    @mq.on_startup
    async def hangs() -> None:
        begun.set()
        while not freed.is_set():
            with suppress(asyncio.CancelledError):
                await freed.wait()

    @mq.job
    def work() -> None: ...

    worker = Worker(mq)
    serving = asyncio.ensure_future(worker.serve())
    await begun.wait()
    worker.stop()
    try:
        await until(serving.done, "the stop")
    finally:
        freed.set()
    await serving


def functions_that_yield(steps: list[str]) -> dict[str, Any]:
    """One function in each form that a user may write, all of which record their `steps`."""

    def plain(app: object = None) -> Iterator[dict[str, int]]:
        steps.append("open")
        yield {"number": 7}
        steps.append("close")

    async def awaited(app: object = None) -> AsyncIterator[dict[str, int]]:
        with contextmanager(plain)() as state:
            yield state

    class Resources:
        @asynccontextmanager
        async def __call__(self) -> AsyncIterator[dict[str, int]]:
            with contextmanager(plain)() as state:
                yield state

    return {
        "generator": plain,
        "async generator": awaited,
        "contextmanager": contextmanager(plain),
        "asynccontextmanager": asynccontextmanager(awaited),
        "partial": partial(asynccontextmanager(awaited), "app"),
        "method": Resources().__call__,
        "object": Resources(),
        "decorator that passes the generator on": wraps(plain)(lambda app=None: plain(app or "app")),
        "generator that wraps a plain function": wraps(lambda: None)(partial(plain)),
        "async generator that wraps a plain one": wraps(plain)(partial(awaited)),
    }


FORMS = list(functions_that_yield([]))


def warned(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for name, level, text in caplog.record_tuples if (name, level) == ("echomq.worker", logging.WARNING)]


def state_of_a_job(mq: EchoMQ) -> object:
    """Run one job between the app's startup and shutdown, and return the state that it saw."""
    work = mq.job(name="work")(lambda: dict(current_job().state))
    with mq.eager(raise_errors=True):
        return work.enqueue().get()


@pytest.mark.parametrize("form", FORMS)
def test_lifespan_runs_in_every_form_of_a_function_that_yields(form: str, caplog: pytest.LogCaptureFixture) -> None:
    mq, steps = EchoMQ(), list[str]()
    mq.lifespan(functions_that_yield(steps)[form])
    assert state_of_a_job(mq) == {"number": 7}
    assert (steps, warned(caplog)) == (["open", "close"], [])


def test_worker_runs_a_lifespan_in_fastapis_form_around_its_jobs(mq: EchoMQ) -> None:
    steps: list[str] = []
    mq.lifespan(functions_that_yield(steps)["asynccontextmanager"])
    mq.job(name="work")(lambda: steps.append(f"job {current_job().state['number']}")).enqueue()
    burst(mq)
    assert steps == ["open", "job 7", "close"]


def test_lifespan_with_a_required_app_parameter_fails_the_start_and_names_it(mq: EchoMQ) -> None:
    @mq.lifespan
    @asynccontextmanager
    async def lifespan(app: object) -> AsyncIterator[None]:
        yield

    mq.job(name="work")(lambda: None)
    with pytest.raises(StartupError, match=r"lifespan hook .*TypeError.*'app'"):
        burst(mq)


@pytest.mark.parametrize("kind", ["startup", "shutdown"])
@pytest.mark.parametrize("form", [form for form in FORMS if "passes" not in form])
def test_hook_that_yields_is_refused_when_it_is_registered(kind: str, form: str) -> None:
    with pytest.raises(InvalidInputError, match=f"the {kind} hook .* yields.*@mq.lifespan"):
        getattr(EchoMQ(), f"on_{kind}")(functions_that_yield([])[form])


def test_startup_hook_whose_decorator_passes_its_generator_on_stops_the_start() -> None:
    mq = EchoMQ()
    mq.on_startup(functions_that_yield([])["decorator that passes the generator on"])
    with pytest.raises(StartupError, match=r"the startup hook .*plain yields.*@mq.lifespan"):
        state_of_a_job(mq)


def test_hook_whose_decorator_runs_its_generator_is_accepted(caplog: pytest.LogCaptureFixture) -> None:
    mq, steps = EchoMQ(), list[str]()
    generator = functions_that_yield(steps)["generator"]

    class RemoteMethod:
        def __getattr__(self, name: str) -> RemoteMethod:
            return RemoteMethod()

        def __call__(self) -> Iterator[str]:
            steps.append("remote")
            return (row for row in ["a"])

    hooks: list[Callable[[], object]] = [wraps(generator)(lambda: list(generator())), RemoteMethod()]
    for hook in hooks:
        mq.on_startup(hook)
    state_of_a_job(mq)
    assert (steps, warned(caplog)) == (["open", "close", "remote"], [])
