"""`job.events()` follows a job to its end, whether or not events are published."""

from __future__ import annotations

import asyncio
import json
import signal
from contextlib import closing
from datetime import timedelta

import pytest

from echomq import EchoMQ, Job, current_job, jobs
from echomq.errors import ResultTimeoutError
from echomq.events import Event
from echomq.protocol.keys import keys
from support.consumer_scene import until
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process

SOON = timedelta(seconds=40)
HOUR_MS = 3_600_000


def listeners(server: Server, queue: str) -> int:
    with server.client() as client:
        return int(client.execute("PUBSUB", "NUMSUB", keys(queue).events)[1])


async def followed(job: Job[object]) -> list[Event]:
    return [event async for event in job.events(SOON)]


async def blocked(job: Job[object]) -> list[Event]:
    return await asyncio.to_thread(lambda: list(job.events(SOON)))


FACES = pytest.mark.parametrize("follow", [followed, blocked], ids=["awaited", "blocking"])


def names_of(received: list[Event]) -> list[str]:
    return [event.event for event in received]


@FACES
async def test_progress_and_completion_are_reported_with_events_disabled(
    mq: EchoMQ, queue: str, server: Server, working, follow
) -> None:
    @mq.job(name="works")
    async def works() -> int:
        await current_job().aprogress(50)
        await current_job().aprogress("nearly")
        return 1

    @mq.job(name="other")
    async def other() -> None:
        await current_job().aprogress(1)

    job = await works.aenqueue()
    following = asyncio.ensure_future(follow(job))
    await until(lambda: listeners(server, queue))
    await other.aenqueue()
    async with working():
        received = await following
    assert names_of(received) == ["progress", "progress", "completed"]
    assert [event.progress for event in received[:2]] == [50, "nearly"]
    assert {event.job for event in received} == {job.id}


@FACES
async def test_each_state_change_is_reported_once_when_events_are_enabled(server: Server, queue: str, follow) -> None:
    from echomq import Worker

    with EchoMQ(server.url, default_queue=queue, events=True) as mq:
        failed = list[int]()

        @mq.job(name="works", backoff=[0.001])
        async def works() -> None:
            if not failed:
                failed.append(1)
                raise ValueError("once")

        job = await works.aenqueue()
        following = asyncio.ensure_future(follow(job))
        await until(lambda: listeners(server, queue))
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        received = await following
        worker.stop()
        await serving
        await mq.aclose()
    assert names_of(received) == ["active", "retried", "active", "completed"]
    assert received[1].error is not None
    assert received[1].error.startswith("ValueError: once")


@FACES
async def test_dead_job_ends_the_events_with_its_error(mq: EchoMQ, queue: str, server: Server, follow) -> None:
    job = await mq.job(name="dies")(_nothing).aenqueue()
    following = asyncio.ensure_future(follow(job))
    await until(lambda: listeners(server, queue))
    claimed = await mq.arun(jobs.claim(queue))
    assert claimed is not None
    await mq.arun(jobs.retry(queue, job.id, claimed.attempts, delay_ms=0, max_attempts=1, error="broken"))
    assert await following == [Event("dead", job.id, {"error": "broken"})]
    assert await follow(job) == [Event("dead", job.id, {"error": "broken"})], "also for whoever comes late"


@FACES
async def test_cancelled_job_ends_the_events_with_a_cancelled_event(
    mq: EchoMQ, queue: str, server: Server, follow
) -> None:
    job = await mq.job(name="waits")(_nothing).aenqueue()
    following = asyncio.ensure_future(follow(job))
    await until(lambda: listeners(server, queue))
    await job.acancel()
    (event,) = await following
    assert (event.event, event.error, event.more["state"]) == ("cancelled", "cancelled", "dead")


@FACES
async def test_unknown_job_yields_no_events(mq: EchoMQ, follow) -> None:
    done = mq.job(name="done")(_nothing)
    assert await follow(done.handle("JOB0KHTOWnGLuC")) == []


@FACES
async def test_already_completed_job_yields_one_completed_event(mq: EchoMQ, queue: str, follow) -> None:
    job = await mq.job(name="done")(_nothing).aenqueue()
    claimed = await mq.arun(jobs.claim(queue))
    assert claimed is not None
    await mq.arun(jobs.complete(queue, job.id, claimed.attempts, result_ttl_ms=HOUR_MS))
    assert await follow(job) == [Event("completed", job.id, {})]


async def test_events_timeout_raises_result_timeout_error(mq: EchoMQ) -> None:
    job = await mq.job(name="waits")(_nothing).aenqueue()
    with pytest.raises(ResultTimeoutError, match=r"did not finish within 0\.05 s: it is pending"):
        async for _ in job.events(timedelta(milliseconds=50)):
            pass
    with pytest.raises(ResultTimeoutError):
        await asyncio.to_thread(lambda: list(job.events(timedelta(milliseconds=50))))


async def test_abandoned_events_iterator_leaks_no_subscription_or_task(mq: EchoMQ, queue: str, server: Server) -> None:
    job = await mq.job(name="waits")(_nothing).aenqueue()
    before = asyncio.all_tasks()
    following = asyncio.ensure_future(followed(job))
    await until(lambda: listeners(server, queue))
    following.cancel()
    await asyncio.wait([following])
    await until(lambda: not listeners(server, queue))
    await until(lambda: not any("echomq" not in task.get_name() for task in asyncio.all_tasks() - before))

    def first() -> None:
        for _ in job.events(SOON):
            break

    listening = asyncio.ensure_future(asyncio.to_thread(first))
    await until(lambda: listeners(server, queue))
    with server.client() as client:
        message = json.dumps({"event": "progress", "job": job.id, "progress": "1"})
        client.execute("PUBLISH", keys(queue).events, message)
    await listening
    await until(lambda: not listeners(server, queue))


async def test_malformed_messages_and_other_jobs_events_are_ignored(mq: EchoMQ, queue: str, server: Server) -> None:
    job = await mq.job(name="waits")(_nothing).aenqueue()
    following = asyncio.ensure_future(followed(job))
    await until(lambda: listeners(server, queue))
    with server.client() as client:
        for text in (job.id, f'"{job.id}"', f'{{"event": "progress", "job": "x", "progress": "{job.id}"}}', "\xff"):
            client.execute("PUBLISH", keys(queue).events, text)
    await job.acancel()
    assert names_of(await following) == ["cancelled"]


async def _nothing() -> None: ...


async def test_events_with_zero_timeout_polls_once(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="works")
    async def works() -> int:
        return 1

    job = await works.aenqueue()
    for timeout in (timedelta(0), timedelta(milliseconds=1)):
        with pytest.raises(ResultTimeoutError, match="it is pending; no worker has taken it"):
            [event async for event in job.events(timeout)]
    claimed = await mq.arun(jobs.claim(queue))
    assert claimed is not None
    await mq.arun(jobs.complete(queue, claimed.id, claimed.attempts, result=b"1", result_ttl_ms=HOUR_MS))
    for timeout in (timedelta(0), timedelta(milliseconds=1)):
        assert names_of([event async for event in job.events(timeout)]) == ["completed"]
        assert await job.result(timeout) == 1


@pytest.mark.slow
def test_ctrl_c_in_a_blocking_loop_raises_keyboard_interrupt(queue, server, tmp_path) -> None:
    program = f"""{NOTING}
import signal
signal.signal(signal.SIGINT, signal.default_int_handler)  # a test run in the background ignores SIGINT
try:
    list(mq.remote("never").enqueue().events())
except BaseException as error:
    print(type(error).__name__, flush=True)
"""
    with closing(Process(tmp_path, program, server, queue, command=("tasks.py",))) as process:
        wait_until(lambda: listeners(server, queue))
        process.signal(signal.SIGINT)
        process.expect("KeyboardInterrupt")
        assert (process.wait(), "Traceback" in process.log) == (0, False)
