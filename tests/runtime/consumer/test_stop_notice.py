"""The notice that keeps a kill from counting against the jobs of a worker that is stopping."""

from __future__ import annotations

from echomq import EchoMQ, jobs, metrics, mint
from echomq.runtime.active_jobs import ActiveJob, ActiveJobs
from echomq.runtime.consumer.stop_notice import StopNotice
from support.consumer_scene import until


async def test_stop_notice_marks_active_jobs_as_stopping_even_if_closed_before_it_starts(server, queue):
    async with EchoMQ(server.url) as mq:
        await mq.arun(jobs.enqueue(queue, job_id := mint(), b""))
        held = ActiveJobs(queue, {ActiveJob(await mq.arun(jobs.claim(queue)))}, 30_000)
        notice = StopNotice(mq.connection_factory(), lambda: [held])
        notice.close()
        notice.start()

        async def is_marked():
            return (await mq.arun(metrics.row(queue, job_id))).get("run") == b"1 stopping"

        await until(is_marked)
