"""`pause_lane` hands back the lane's jobs that the worker has claimed but not started, wherever they wait."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest

from echomq import Depends, EchoMQ, Snooze, current_job, current_jobs, metrics
from echomq.protocol.keys import keys
from support.consumer_scene import until
from support.servers import Server, wait_until
from support.subprocesses import NOTING, noted, starting

pytestmark = pytest.mark.filterwarnings("ignore::echomq.errors.BlockingCallWarning")


def pending_and_active(mq: EchoMQ, lane: str) -> tuple[int, int]:
    return mq.lane(lane).depth(), mq.run(metrics.counts(mq.default_queue)).active


async def test_pause_lane_hands_back_jobs_awaiting_a_batch_and_refunds_their_rate(
    mq: EchoMQ, server: Server, queue: str, working
) -> None:
    calls: list[list[int]] = []

    @mq.batch(name="pull", queue=queue, size=3, wait=3_600, lane="acme", lane_rate="100/1h")
    async def pull(pages: list[int]) -> None:
        calls.append(pages)
        await until(lambda: mq.run(metrics.counts(queue)).active == 6)
        await current_jobs()[0].apause_lane(hours=1)

    mq.enqueue_many(map(pull.s, range(10)))
    async with working():
        await until(lambda: calls and pending_and_active(mq, "acme") == (7, 0))
    assert calls == [[0, 1, 2]]
    with server.client() as raw:
        assert raw.execute("LLEN", keys(queue).lane_starts(mq.lane("acme").id)) == 3


async def test_a_batch_that_pauses_its_lane_and_raises_is_still_halved(mq: EchoMQ, queue: str, working) -> None:
    @mq.batch(name="pull", queue=queue, size=2, wait=3_600, lane="acme", max_attempts=1)
    async def pull(pages: list[int]) -> None:
        await current_jobs()[0].apause_lane(hours=1)
        raise OSError("429")

    sent = mq.enqueue_many(map(pull.s, range(2)))
    async with working():
        await until(lambda: [job.state() for job in sent] == ["dead"] * 2)


async def test_pause_lane_hands_back_a_job_waiting_for_a_dependency(mq: EchoMQ, queue: str, working) -> None:
    loading, paused, ran = asyncio.Event(), asyncio.Event(), []

    async def model() -> str:
        loading.set()
        await paused.wait()
        return "model"

    @mq.job(name="pause", lane="acme")
    async def pause() -> None:
        await loading.wait()
        await current_job().apause_lane(hours=1)
        paused.set()

    async with working():
        await until(lambda: mq.inspect.workers())

        @mq.job(name="predict", lane="acme")  # after the start, which would build its dependency
        async def predict(_: str = Depends(model, scope="worker")) -> None:
            ran.append(current_job().id)

        mq.enqueue_many([predict.s(), pause.s()])
        await until(lambda: paused.is_set() and pending_and_active(mq, "acme") == (1, 0))
    assert not ran


async def test_job_claimed_after_its_lane_resumes_runs_normally(mq: EchoMQ, working) -> None:
    @mq.job(name="pull", lane="acme")
    async def pull() -> None:
        if not paused:
            await current_job().apause_lane(hours=1)
            paused.append(True)
            raise Snooze(0)

    paused: list[bool] = []
    job = pull.enqueue()
    async with working():
        await until(lambda: paused)
        mq.lane("acme").resume()
        await job.result()


TASKS = f"""{NOTING}
from echomq import current_job

@mq.job(name="pull", process=True)
def pull(number):
    note("ran", number)
    if number == 0:
        current_job().pause_lane(hours=1)

@mq.job(name="local")
def local():
    pass
"""


@pytest.mark.slow
def test_pause_lane_in_a_job_process_hands_back_jobs_waiting_for_a_process(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    pull = mq.remote("pull")
    mq.enqueue_many(pull.options(lane="acme" if number < 5 else "other").s(number) for number in range(8))
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        start("--pool", "1")
        wait_until(lambda: len(noted(tmp_path / "ran")) >= 4 and pending_and_active(mq, "acme")[1] == 0)
    assert (sorted(number for number, _ in noted(tmp_path / "ran")), mq.lane("acme").depth()) == ([0, 5, 6, 7], 4)
