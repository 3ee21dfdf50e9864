"""A worker that reaches a limit finishes its active jobs and stops."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from echomq import EchoMQ, InvalidInputError, Worker, metrics
from echomq._system import system
from support.consumer_scene import until


async def test_worker_over_max_rss_finishes_active_jobs_and_claims_no_more(mq: EchoMQ, queue: str) -> None:
    begun, go = asyncio.Event(), asyncio.Event()

    @mq.job(name="work")
    async def work() -> None:
        hoard = b"x" * 120_000_000
        begun.set()
        await go.wait()
        assert hoard

    await work.aenqueue()
    worker = Worker(mq, max_rss=system.rss_bytes() + 60_000_000)
    serving = asyncio.ensure_future(worker.serve())
    await begun.wait()
    await until(lambda: worker.worn is not None)
    late = await work.aenqueue()
    assert not serving.done()
    go.set()
    await serving
    assert "MB of memory, over its limit of" in worker.worn
    assert (await mq.arun(metrics.counts(queue))).completed == 1
    assert (await mq.arun(metrics.row(queue, late.id)))["attempts"] == b"0"


async def test_max_rss_below_startup_memory_is_refused(mq: EchoMQ, queue: str) -> None:
    mq.job(name="work")(lambda: None)
    with pytest.raises(
        InvalidInputError, match=r"max_rss is 5 bytes, but a worker of this app already uses [\d,]+ bytes before"
    ):
        await Worker(mq, max_rss=5).serve()


@pytest.mark.parametrize("stops", [1, 2], ids=["its grace", "at once"])
async def test_stop_during_recycling_hands_back_the_running_job(mq: EchoMQ, queue: str, stops: int) -> None:
    @mq.job(name="work")
    async def work() -> None:
        await asyncio.Event().wait()

    job = await work.aenqueue()
    worker = Worker(mq, max_jobs=1, grace=timedelta(milliseconds=50 if stops == 1 else 60_000))
    serving = asyncio.ensure_future(worker.serve())
    await until(lambda: worker.worn is not None)
    for _ in range(stops):
        worker.stop()
    await serving
    row = await mq.arun(metrics.row(queue, job.id))
    assert (row["state"], row.get("failures", b"0")) == (b"pending", b"0")
