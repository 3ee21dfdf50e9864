"""A job that yields, together with the other features. For its listeners, see `client/test_job_stream.py`."""

from __future__ import annotations

import asyncio
import functools
import threading
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from echomq import Depends, EchoMQ, JobFailed, Middleware, Signal, State, Success, chain, group, results
from echomq import current_job as running
from echomq.errors import JobCancelled, JobDefinitionError
from echomq.protocol.verbs import output
from support.apps import burst, state_is
from support.consumer_scene import until
from support.subprocesses import python
from support.waiting_shop import Reversing


@dataclass
class Line:
    number: int


def lines(count: int) -> Iterator[Line]:
    line = Line(0)
    for number in range(count):
        line.number = number  # the same object each time
        yield line


async def alines(count: int) -> AsyncIterator[Line]:
    for line in lines(count):
        yield line


def passing_on(function: Any) -> Any:
    return functools.wraps(function)(lambda *args: function(*args))


def returns_an_iterator(count: int) -> Iterator[Line]:
    return map(Line, range(count))


def stored(mq: EchoMQ, job: Any) -> list[bytes]:
    return mq.run(output.read(job.queue, job.id)).items


@pytest.mark.parametrize("function", [lines, alines, passing_on(lines), passing_on(alines)])
def test_generator_result_is_the_list_of_yielded_items(mq: EchoMQ, function: Any) -> None:
    job = mq.job(name="lines")(function).enqueue(3)
    burst(mq)
    assert job.get(0) == [*job.stream(0)] == [Line(0), Line(1), Line(2)]
    assert [*mq.handle(job.id).stream(0)] == [{"number": 0}, {"number": 1}, {"number": 2}]


def test_function_that_returns_an_iterator_is_not_treated_as_a_generator(mq: EchoMQ) -> None:
    assert next(mq.job(returns_an_iterator)(3)) == Line(0)


def test_duplicate_name_error_shows_the_source_location_of_both_generators(mq: EchoMQ) -> None:
    mq.job(name="lines")(lines)
    mq.job(name="lines")(lines)
    with pytest.raises(JobDefinitionError, match=r"lines \(.*test_generators.py:.* and alines \(.*test_generators.py:"):
        mq.job(name="lines")(alines)


def test_partial_of_a_generator_works_but_requires_an_explicit_name(mq: EchoMQ) -> None:
    with pytest.raises(JobDefinitionError, match="has no name: set one"):
        mq.job(functools.partial(lines, 1))
    job = mq.job(name="one")(functools.partial(lines, 1)).enqueue()
    burst(mq)
    assert job.get(0) == [Line(0)]


def test_a_decorator_that_consumes_the_generator_keeps_its_own_result(mq: EchoMQ) -> None:
    job = mq.job(functools.wraps(lines)(lambda count: len([*lines(count)]))).enqueue(3)
    burst(mq)
    assert job.get(0) == 3


def test_a_direct_call_gives_a_list_and_adds_nothing_to_the_callers_stream(mq: EchoMQ) -> None:
    @mq.job
    def inner() -> Iterator[str]:
        yield "inner"

    @mq.job(max_attempts=1)
    def outer(again: bool) -> Iterator[list[Any]]:
        yield inner()
        if again:
            yield outer(False)
            raise OSError

    assert outer(False) == [["inner"]]
    job = outer.enqueue(True)
    burst(mq)
    assert stored(mq, job) == [b'[["inner"]]', b'[[["inner"]]]']


@pytest.mark.parametrize(
    ("item", "why"),
    [(object(), "item 2: "), ("text", "item 2: .* does not fit"), (10**600, "max_payload"), (10**400, "max_payload")],
    ids=["no JSON", "another type", "too large", "too many"],
)
def test_an_item_that_cannot_be_stored_makes_the_job_dead_at_once(server, queue, item: Any, why: str) -> None:
    with EchoMQ(server.url, default_queue=queue, max_payload=500) as mq:

        @mq.job(name="endless")
        def endless() -> Iterator[int]:
            yield 1
            while True:
                yield item

        job = endless.enqueue()
        burst(mq)
        items = iter(job.stream(0))
        assert next(items) == 1
        with pytest.raises(JobFailed, match=why):
            list(items)


def test_flows_and_callbacks_receive_the_list_of_yielded_items(mq: EchoMQ) -> None:
    heard: list[object] = []

    @mq.job
    def note(success: Success) -> None:
        heard.append(success.result)

    @mq.job(on_success=note)
    def lengths(lists: list[list[Line]]) -> Iterator[int]:
        yield from map(len, lists)

    child = mq.job(alines)
    sent = chain(group(child.s(1), child.s(2)), lengths.s(results())).enqueue()
    burst(mq)
    assert ([*sent.job.stream(0)], heard) == ([1, 2], [[1, 2]])


def test_stream_continues_without_repeats_when_the_job_resumes(server) -> None:
    mq, word, draws = EchoMQ(), Signal("word", str), iter("abc")

    @mq.job
    def resumes() -> Iterator[str | None]:
        yield running().step("draw", lambda: next(draws))
        running().sleep("nap", hours=1)
        yield "awake"
        yield running().receive(word, timeout=3_600)

    with mq.testing(server.url):
        job = resumes.enqueue()
        items = iter(job.stream(60))
        mq.drain_blocking()
        assert next(items) == "a"
        mq.clock.advance(hours=1)
        mq.drain_blocking()
        assert next(items) == "awake"
        job.signal(word, "done")
        mq.drain_blocking()
        assert [*items] == ["done"]


@pytest.mark.parametrize("function", [lines, alines])
def test_generator_job_can_be_streamed_in_eager_mode(function: Any) -> None:
    mq = EchoMQ()
    with mq.eager():
        job = mq.job(function).enqueue(2)
        assert [*job.stream()] == [Line(0), Line(1)]
        assert len([*mq.handle(job.id).stream()]) == 2


def test_a_codec_encodes_each_item(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:

        @mq.job(max_attempts=1)
        def secret() -> Iterator[str]:
            yield "abc"
            raise OSError

        job = secret.enqueue()
        burst(mq)
        assert (stored(mq, job), next(iter(job.stream(0)))) == ([b'~reversed\n]"cba"['], "abc")


async def test_the_generator_is_closed_before_its_dependencies_and_middleware(mq: EchoMQ, working) -> None:
    order: list[str] = []

    async def resource() -> AsyncIterator[str]:
        try:
            yield "open"
        finally:
            order.append("dependency")

    @mq.middleware
    class Around(Middleware):
        async def aaround(self, job: Any) -> Any:
            try:
                yield
            finally:
                order.append("middleware")

    @mq.job
    async def uses(state: str = Depends(resource)) -> AsyncIterator[object]:
        try:
            yield state
            yield object()
        finally:
            order.append("generator")

    async with working():
        await state_is(await uses.aenqueue(), State.DEAD)
    assert (order[0], sorted(order)) == ("generator", ["dependency", "generator", "middleware"])


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_cancelled_generator_stops_at_a_yield(mq: EchoMQ, working, is_async: bool) -> None:
    def plain() -> Iterator[int]:
        yield 1
        while not running().cancelled:
            threading.Event().wait(0.005)
        yield 2
        went_on.append(True)

    async def awaited() -> AsyncIterator[int]:
        yield 1
        await asyncio.Event().wait()

    went_on: list[bool] = []
    job = await mq.job(awaited if is_async else plain).aenqueue()
    async with working():
        items = aiter(job.stream())
        assert await anext(items) == 1
        await job.acancel()
        with pytest.raises(JobCancelled):
            await anext(items)
    assert not went_on


async def test_timed_out_sync_generator_is_closed_and_stores_no_more_items(mq: EchoMQ, working, may_time_out) -> None:
    go_on, closed = threading.Event(), threading.Event()

    @mq.job(timeout=0.05, max_attempts=1)
    def late() -> Iterator[int]:
        try:
            yield 1
            go_on.wait()
            while True:
                yield 2
        finally:
            closed.set()

    async with working():
        job = await late.aenqueue()
        assert await anext(aiter(job.stream())) == 1
        may_time_out.set()
        await state_is(job, State.DEAD)
        go_on.set()
        await until(closed.is_set)
    assert (await mq.arun(output.read(job.queue, job.id))).items == [b"[1]"]


async def test_stream_continues_without_repeats_after_a_worker_shutdown(mq: EchoMQ, working) -> None:
    go_on = asyncio.Event()

    @mq.job
    async def slow() -> AsyncIterator[int]:
        yield 1
        await go_on.wait()
        yield 2

    async with working(grace=0):
        items = aiter((await slow.aenqueue()).stream())
        assert await anext(items) == 1
    go_on.set()
    async with working():
        assert [item async for item in items] == [2]


def test_a_stub_types_the_stream_of_a_remote_job(mq: EchoMQ, server, queue) -> None:
    def declared(count: int) -> AsyncIterator[Line]:
        raise NotImplementedError

    mq.job(name="lines")(lines)
    for stub in (lines, declared):
        with EchoMQ(server.url, default_queue=queue) as other:
            job = other.remote("lines")(stub).enqueue(1)
            burst(mq)
            assert job.get(0) == [*job.stream(0)] == [Line(0)]


@pytest.mark.slow
def test_enqueueing_a_generator_imports_no_runtime_or_stream_module(server) -> None:
    program = f"""
import sys
from echomq import EchoMQ
@EchoMQ({server.url!r}).job(name="n")
def numbers():
    yield 1
numbers.enqueue()
print([name for name in sys.modules if name.startswith("echomq.") and ("runtime" in name or "stream" in name)])
"""
    assert python("-c", program).stdout == "[]\n"
