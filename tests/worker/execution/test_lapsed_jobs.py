"""What a worker does after lapses, at a stop and over an outage."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from echomq import EchoMQ, Worker, jobs, metrics
from echomq.protocol.keys import keys
from echomq.protocol.verbs.lapses import LapseRules, recover
from support.consumer_scene import until
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, noted

TASKS = (
    NOTING
    + """
@mq.job(name="waits")
def waits(number: int) -> None:
    note("begun", number)
    while not (here / "go").exists():
        time.sleep(0.01)
"""
)


@pytest.mark.chaos
def test_twice_stalled_job_runs_in_its_own_process_and_others_wait_unclaimed(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    waits = mq.job(name="waits")(lambda _: None)
    sent = [waits.enqueue(n) for n in range(3)]
    for job, lapses in zip(sent, (2, 2, 1), strict=True):
        mq.connection().execute("HSET", keys(queue).job(job.id), "stalled", lapses)
    with closing(Process(tmp_path, TASKS, server, queue, "--burst", "--concurrency", "3", "--pool", "1")) as worker:
        wait_until(lambda: len(noted(tmp_path / "begun")) == 2, what="two runs")
        assert {n: pid == worker.process.pid for n, pid in noted(tmp_path / "begun")} == {0: False, 2: True}
        assert [mq.run(metrics.row(queue, job.id)).get("run") for job in sent] == [b"1 alone", None, None]
        (tmp_path / "go").touch()
        assert worker.wait() == 0
    assert mq.run(metrics.counts(queue)).completed == 3
    assert worker.log.count("stalled 2 times, so it runs by itself") == 2
    assert "it will wait in the queue, because this worker isolates only 1 at once" in worker.log


@pytest.mark.chaos
@pytest.mark.parametrize("kind", ["def", "async def"], ids=["in a thread", "blocking the loop"])
def test_worker_killed_after_sigterm_does_not_count_as_a_stall(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, kind: str
) -> None:
    job = mq.job(name="waits")(lambda _: None).enqueue(0)
    with closing(Process(tmp_path, TASKS.replace("def waits", f"{kind} waits"), server, queue)) as worker:
        wait_until(lambda: noted(tmp_path / "begun"), what="the run")
        worker.signal(signal.SIGTERM)
        wait_until(lambda: "run" in mq.run(metrics.row(queue, job.id)), what="the notice")
    mq.connection().execute("ZADD", keys(queue).active, 1, job.id)
    assert mq.run(recover(queue, max_stalled=1, rules=LapseRules(1, 0))).recovered == (job.id,)
    assert "stalled" not in mq.run(metrics.row(queue, job.id))


async def test_recovered_jobs_leave_one_slot_for_fresh_jobs_and_all_run_eventually(
    mq: EchoMQ, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.worker.execution.lapsed_jobs._MIN_WAIT_S", 600)
    begun: list[int] = []
    go = asyncio.Event()

    @mq.job(name="recovered")
    async def recovered(number: int) -> None:
        begun.append(number)
        await go.wait()

    @mq.job(name="fresh")
    async def fresh() -> None:
        begun.append(-1)
        go.set()

    for number in range(20):
        mq.connection().execute("HSET", keys(queue).job((await recovered.aenqueue(number)).id), "stalled", 1)
    await fresh.aenqueue()
    await Worker(mq, queues=[queue], burst=True, concurrency=4).serve()
    assert (begun[:4], sorted(begun[4:])) == ([0, 1, 2, -1], list(range(3, 20)))


async def test_burst_worker_waits_to_recover_a_job_with_an_expired_lease(mq: EchoMQ, queue: str) -> None:
    job = await mq.job(name="nothing")(lambda: None).aenqueue()
    await mq.arun(jobs.claim(queue))
    mq.connection().execute("ZADD", keys(queue).active, 1, job.id)
    await Worker(mq, burst=True, lease=timedelta(seconds=3)).serve()
    assert (await mq.arun(metrics.counts(queue))).completed == 1


@pytest.mark.chaos
async def test_worker_keeps_its_job_through_an_outage_longer_than_the_lease(
    start_server: Callable[..., Server], queue: str
) -> None:
    server = start_server(aof=True, options=("--appendfsync", "always"))
    runs: list[int] = []
    go = asyncio.Event()
    async with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(name="long")
        async def long() -> None:
            runs.append(1)
            await go.wait()

        job = await long.aenqueue()
        holder = Worker(mq, lease=timedelta(milliseconds=500))
        serving = asyncio.ensure_future(holder.serve())
        await until(lambda: runs)
        attempts = (await mq.arun(metrics.row(queue, job.id)))["attempts"]  # a slow claim is given back unbegun
        server.kill9()
        await asyncio.sleep(0.6)  # the outage outlasts the lease
        server.start()
        await Worker(mq, burst=True, lease=timedelta(seconds=6), grace=timedelta(0)).serve()
        row = await mq.arun(metrics.row(queue, job.id))
        go.set()
        holder.stop()
        await serving
        assert (runs, row["attempts"], row.get("stalled")) == ([1], attempts, None)
        assert (await mq.arun(metrics.counts(queue))).completed == 1
