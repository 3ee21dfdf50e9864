"""`current_job()`: the running job's details, progress and log."""

from __future__ import annotations

import asyncio
import threading
import warnings
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import (
    EchoMQ,
    InvalidInputError,
    State,
    Worker,
    admin,
    current_job,
)
from echomq.errors import BlockingCallWarning
from echomq.protocol.validation import MAX_SPAN_MS
from echomq.protocol.verbs.admin import KEEP_LINES
from support.apps import Rows, facts, state_is
from support.consumer_scene import until

# What it knows


async def test_current_job_describes_the_job_in_sync_and_async_functions(mq: EchoMQ, queue: str, working) -> None:
    seen = dict[str, tuple[object, ...]]()

    @mq.job(name="coroutine")
    async def coroutine() -> None:
        await asyncio.sleep(0)
        seen["coroutine"] = await asyncio.create_task(deep())

    async def deep() -> tuple[object, ...]:
        return facts(current_job())

    @mq.job(name="plain")
    def plain() -> None:
        seen["plain"] = facts(current_job())

    @mq.job(name="both")
    def both():
        seen["first half"] = facts(current_job())

        async def inner() -> None:
            seen["second half"] = await asyncio.to_thread(lambda: facts(current_job()))

        return inner()

    sent = {each.name: await each.options(lane="acme", meta={"a": 1}).aenqueue() for each in (coroutine, plain, both)}
    async with working():
        await until(lambda: len(seen) == 4)
    lane = mq.lane("acme").id

    def expected(name: str) -> tuple[object, ...]:
        return sent[name].id, name, 1, 0, lane, queue, {"a": 1}

    assert seen == {
        "coroutine": expected("coroutine"),
        "plain": expected("plain"),
        "first half": expected("both"),
        "second half": expected("both"),
    }
    await mq.aclose()


async def test_concurrent_jobs_each_see_their_own_current_job(mq: EchoMQ, working) -> None:
    seen = set[tuple[str, str]]()

    @mq.job(name="work")
    async def work(n: str) -> None:
        for _ in range(5):
            await asyncio.sleep(0)
        seen.add((n, current_job().id))

    @mq.job(name="plain")
    def plain(n: str) -> None:
        seen.add((n, current_job().id))

    sent = [await job.aenqueue(f"{job.name} {n}") for n in range(20) for job in (work, plain)]
    async with working(concurrency=8):
        await until(lambda: len(seen) >= 40)
    assert len({name for name, _ in seen}) == 40
    assert {job_id for _, job_id in seen} == {job.id for job in sent}
    await mq.aclose()


async def test_attempt_number_is_failures_plus_one(mq: EchoMQ, working) -> None:
    seen = list[tuple[int, int]]()

    @mq.job(name="work", max_attempts=3, backoff=0.001)
    async def work() -> None:
        job = current_job()
        seen.append((job.attempt, job.failures))
        if job.attempt < 3:
            raise RuntimeError("not yet")

    await work.aenqueue()
    async with working():
        await until(lambda: len(seen) == 3)
    assert seen == [(1, 0), (2, 1), (3, 2)]
    await mq.aclose()


async def test_deadline_is_the_start_time_plus_the_timeout(mq: EchoMQ, working) -> None:
    seen = dict[str, datetime | None]()

    @mq.job(name="work")
    async def work() -> None:
        seen["coroutine"] = current_job().deadline

    @mq.job(name="plain")
    def plain(what: str) -> None:
        seen[what] = current_job().deadline

    limit = timedelta(minutes=5)
    before = datetime.now(UTC)
    await work.options(timeout=limit).aenqueue()
    await plain.options(timeout=limit).aenqueue("plain")
    await plain.aenqueue("without")
    await plain.options(timeout=timedelta(milliseconds=MAX_SPAN_MS)).aenqueue("for ever")
    async with working():
        await until(lambda: len(seen) == 4)
    assert seen["without"] is None
    assert seen["for ever"] == datetime.max.replace(tzinfo=UTC)
    for what in ("coroutine", "plain"):
        deadline = seen[what]
        assert deadline is not None
        assert before + limit <= deadline <= datetime.now(UTC) + limit
    await mq.aclose()


async def test_async_job_fails_with_timeout_error_at_its_deadline(mq: EchoMQ, working, dead_rows: Rows) -> None:
    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        await asyncio.Event().wait()

    job = await work.options(timeout=timedelta(milliseconds=20)).aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"].startswith(b"TimeoutError: not done after 20 ms")
    await mq.aclose()


async def test_job_state_is_shared_across_the_jobs_tasks_and_threads(mq: EchoMQ, working) -> None:
    seen = list[object]()

    @mq.job(name="work")
    async def work() -> None:
        async def ask() -> None:
            current_job().state["first"] = "in a task of the job"

        await asyncio.create_task(ask())
        await asyncio.to_thread(lambda: current_job().state.update(second="in a thread of the job"))
        seen.append(current_job().state)
        assert current_job() is current_job()

    await work.aenqueue()
    async with working():
        await until(lambda: bool(seen))
    assert seen == [{"first": "in a task of the job", "second": "in a thread of the job"}]
    await mq.aclose()


async def test_worker_nested_in_a_job_does_not_change_the_outer_current_job(mq: EchoMQ, queue: str, working) -> None:
    seen = list[str]()

    @mq.job(name="inner", queue=f"{queue}-other")
    async def inner() -> None:
        seen.append(current_job().name)

    @mq.job(name="outer")
    async def outer() -> None:
        seen.append(current_job().name)
        await Worker(mq, queues=[f"{queue}-other"], burst=True).serve()
        seen.append(current_job().name)

    await inner.aenqueue()
    await outer.aenqueue()
    async with working(queues=[queue]):
        await until(lambda: len(seen) == 3)
    assert seen == ["outer", "inner", "outer"]
    await mq.aclose()


def test_current_job_raises_outside_a_job() -> None:
    with pytest.raises(InvalidInputError, match="no job is running"):
        current_job()


async def test_direct_call_of_a_job_function_creates_no_job_context(mq: EchoMQ, working) -> None:
    seen = list[BaseException | str]()

    @mq.job(name="inner")
    def inner() -> str:
        return current_job().name

    @mq.job(name="outer")
    def outer() -> None:
        seen.append(inner())

        def beside() -> None:
            try:
                current_job()
            except InvalidInputError as error:
                seen.append(error)

        thread = threading.Thread(target=beside)
        thread.start()
        thread.join()

    with pytest.raises(InvalidInputError, match="no job is running"):
        inner()
    await outer.aenqueue()
    async with working():
        await until(lambda: len(seen) == 2)
    assert seen[0] == "outer"
    await mq.aclose()


# Progress and log


async def test_progress_and_log_can_be_read_while_the_job_runs(mq: EchoMQ, queue: str, working) -> None:
    go = asyncio.Event()
    reported = threading.Event()

    @mq.job(name="work")
    async def work() -> None:
        job = current_job()
        await job.aprogress(0.5)
        await job.alog("half way")
        await job.alog("Größe")
        await go.wait()

    @mq.job(name="plain")
    def plain() -> None:
        job = current_job()
        job.progress("almost")
        job.log("one")
        job.log("two")
        job.log("three", keep=2)
        reported.wait()

    one, two = await work.aenqueue(), await plain.aenqueue()
    assert (await one.aprogress(), await two.aprogress()) == (None, None)

    async def logged() -> bool:
        of_one, of_two = [await mq.arun(admin.logs(queue, each.id)) for each in (one, two)]
        return (of_one[1:], of_two) == (("Größe",), ("two", "three"))

    async with working():
        await until(logged)
        assert (await one.aprogress(), await two.aprogress()) == (0.5, "almost")
        assert await asyncio.to_thread(one.progress) == 0.5
        go.set()
        reported.set()
        await state_is(one, State.COMPLETED)
        await state_is(two, State.COMPLETED)
        assert await one.aprogress() is None
    await mq.aclose()


async def test_job_log_keeps_only_the_newest_lines_by_default(mq: EchoMQ, queue: str, working) -> None:
    ended = asyncio.Event()

    @mq.job(name="work", backoff=3_600)
    async def work() -> None:
        job = current_job()
        await asyncio.gather(*(job.alog(str(n)) for n in range(KEEP_LINES + 5)))
        ended.set()
        raise RuntimeError("kept for the test to look at")

    job = await work.aenqueue()
    async with working():
        await ended.wait()
        await state_is(job, State.SCHEDULED)
    lines = await mq.arun(admin.logs(queue, job.id))
    assert (len(lines), lines[0]) == (KEEP_LINES, "5")
    await mq.aclose()


async def test_blocking_progress_call_in_an_async_job_warns(mq: EchoMQ, working) -> None:
    caught = list[warnings.WarningMessage]()

    @mq.job(name="work")
    async def work() -> None:
        with warnings.catch_warnings(record=True) as here:
            warnings.simplefilter("always")
            current_job().progress(1)
        caught.extend(here)

    await work.aenqueue()
    async with working():
        await until(lambda: caught)
    assert caught[0].category is BlockingCallWarning
    assert "await aprogress()" in str(caught[0].message)
    assert caught[0].filename == __file__
    await mq.aclose()


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (None, "progress must be a number or a string, not NoneType"),
        (True, "progress must be a number or a string, not bool"),
        ({"a": 1}, "progress must be a number or a string, not dict"),
        (float("nan"), "progress must be a finite number"),
        ("\ud800", "progress cannot be encoded as UTF-8"),
    ],
)
async def test_invalid_progress_value_fails_the_job_with_invalid_input_error(
    mq: EchoMQ, working, dead_rows: Rows, value, why
) -> None:
    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        await current_job().aprogress(value)

    job = await work.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"].startswith(f"InvalidInputError: {why}".encode())
    await mq.aclose()


async def test_non_string_log_line_fails_the_job(mq: EchoMQ, working, dead_rows: Rows) -> None:
    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        line: Any = 5
        current_job().log(line)

    job = await work.aenqueue()
    async with working():
        await state_is(job, State.DEAD)
    (row,) = await asyncio.to_thread(dead_rows)
    assert row["last_error"].startswith(b"InvalidInputError: a log line must be a string, not int: 5")
    await mq.aclose()
