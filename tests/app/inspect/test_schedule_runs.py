"""A schedule's arguments, and what has become of its last runs."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, InvalidInputError, State, Worker, jobs
from support.servers import wait_until


def report(region: str, days: int = 1) -> None: ...


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def test_last_runs_survive_pausing_and_redefining_the_schedule(mq, queue):
    job, schedule = mq.job(name="report", result_ttl=0)(report), mq.schedule("nightly")
    job.every(hours=1, name="nightly", first_in=3600).register("asia", days=7)
    info = schedule.info()
    assert (info.args, info.kwargs, schedule.last_runs()) == (("asia",), {"days": 7}, [])
    ids = [schedule.run_now().id for _ in range(3)]
    Worker(mq, burst=True).run()
    schedule.pause()
    ids += [schedule.run_now().id for _ in range(2)]
    job.cron("0 3 * * *", name="nightly", overlap="wait").register("europe")
    ids.append(schedule.run_now().id)
    claimed = mq.run(jobs.claim(queue))
    mq.run(jobs.retry(queue, claimed.id, claimed.token, delay_ms=0, max_attempts=1, error="Refused"))
    runs = schedule.last_runs()
    assert [each.id for each in runs] == ids[:0:-1]
    assert [each.state for each in runs] == [State.PENDING, State.PENDING, State.DEAD, State.ABSENT, State.ABSENT]
    assert (runs[2].error, all(each.enqueued for each in runs)) == ("Refused", True)
    with pytest.raises(InvalidInputError, match="is not registered"):
        mq.schedule("other").last_runs()


@pytest.mark.parametrize("options", [{}, {"max_runs": 10_000}])
async def test_last_runs_method_returns_the_latest_five_runs_newest_first(mq, options):
    job = mq.job(name="report", keep_info=True)(report)
    await job.every(milliseconds=20, name="often", **options).aregister("asia")
    worker, schedule = Worker(mq), mq.schedule("often")
    running = asyncio.create_task(asyncio.to_thread(worker.run))
    try:
        await asyncio.to_thread(wait_until, lambda: len(schedule.last_runs()) == 5)
    finally:
        worker.stop()
        await running
    ids = [each.id for each in await schedule.alast_runs()]
    assert ids == sorted(set(ids), reverse=True)
    assert (len(ids), ids[0]) == (5, (await schedule.ainfo()).last_id)
