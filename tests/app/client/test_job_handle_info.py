"""A handle finds its job's queue, describes the job and acts on it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, JobCancelled, jobs, mint
from support.servers import Server


def test_handle_finds_its_job_in_an_undeclared_queue(mq: EchoMQ) -> None:
    job = mq.handle(mint())
    handles = {job}
    assert job.info().state == "absent"
    mq.run(jobs.enqueue_in("elsewhere", job.id, b'{"v":1,"job":"send","kwargs":{"to":"ada"}}', delay_ms=600_000))
    info = job.info()
    assert (job.queue, info.name, info.state, info.kwargs) == ("elsewhere", "send", "scheduled", {"to": "ada"})
    assert job in handles
    assert (job.retry(), job.promote(), mq.cancel(job.id).name, job.promote()) == (False, True, "DEAD", False)
    assert (job.retry(), job.remove(), job.remove()) == (True, True, False)


def test_id_found_in_two_queues_requires_the_queue_argument(mq: EchoMQ) -> None:
    job_id = mint()
    for queue in "ab":
        mq.run(jobs.enqueue(queue, job_id, b"x"))
    with pytest.raises(InvalidInputError, match=r"in several queues \(a, b\): choose one with queue="):
        mq.cancel(job_id)


async def test_info_of_a_completed_job_has_the_result_but_no_name_or_args(
    mq: EchoMQ, server: Server, working: Any
) -> None:
    @mq.job(name="double")
    async def double(number: int) -> int:
        return 2 * number

    job = await double.aenqueue(4)
    async with working(), EchoMQ(server.url) as other:
        assert await other.handle(job.id).result(30) == 8
        assert [event.event async for event in other.handle(job.id).events(30)] == ["completed"]
        info = await other.handle(job.id).ainfo()
    assert (info.state, info.result, info.why) == ("completed", 8, None)
    assert (info.name, info.args) == (None, None)


async def test_result_wait_started_during_an_outage_finds_the_job_after_restart(start_server: Any) -> None:
    server, job_id = start_server(aof=True), mint()
    async with EchoMQ(server.url, patience=0) as mq:
        await mq.arun(jobs.enqueue("elsewhere", job_id, b"x"))
        await mq.acancel(job_id)
        server.kill9()
        waiting = asyncio.ensure_future(mq.handle(job_id).result(30))
        await asyncio.to_thread(server.restart)
        with pytest.raises(JobCancelled):
            await waiting
