"""A callback is enqueued exactly once, even if a reply is lost or a worker is killed."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import echomq
from echomq import EchoMQ, metrics
from echomq.identity.minter import mint
from echomq.protocol.errors import DisconnectedError
from echomq.protocol.verbs import callbacks, jobs
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.settlement import Settler
from echomq.runtime.maintenance.owed_callbacks import admit_owed
from echomq.runtime.outcomes import Bury, Done, Outcome, Retry
from echomq.wire import aconnect
from support.servers import Server, wait_until

ASKS = b'{"v":1,"job":"work","args":[],"kwargs":{},"on_dead":"alert"}'


def then() -> Callback:
    return Callback(mint(), b"next")


OUTCOMES = {
    "completion": lambda: Done(then=then()),
    "failure": lambda: Retry("e", delay_ms=3_600_000, max_attempts=5, then=then(), at_death=then()),
    "last failure": lambda: Retry("e", delay_ms=0, max_attempts=1, then=then(), at_death=then()),
    "burial": lambda: Bury("e", at_death=then()),
}


def wanted(outcome: Outcome) -> set[str]:
    """The ids that are to be admitted."""
    out = {getattr(outcome, "then", None)}
    if isinstance(outcome, Bury) or (isinstance(outcome, Retry) and outcome.max_attempts == 1):
        out.add(outcome.at_death)
    return {each.id for each in out if each is not None}


@pytest.mark.parametrize("lost", ["the call", "its answer"])
@pytest.mark.parametrize("kind", OUTCOMES)
async def test_callback_is_enqueued_once_when_the_settle_call_or_its_reply_is_lost(
    server: Server, queue: str, kind: str, lost: str
) -> None:
    async with aconnect(server.url) as conn:
        await conn.run(jobs.enqueue(queue, mint(), ASKS))
        job = await conn.run(jobs.claim(queue))
        assert job is not None
        held = ActiveJob(job)
        held.outcome = outcome = OUTCOMES[kind]()
        settler = Settler(queue, retry_delay=lambda _: 0, max_attempts=3, active={held})
        settler.waiting.append(held)
        batch, (call,) = settler.take(10)
        if lost == "its answer":
            await conn.run(call)
        settler.answered(batch, iter([DisconnectedError("gone", sent=True)]))
        assert settler.waiting == [held]
        await settler.check_unanswered(conn)
        if settler.waiting:
            batch, calls = settler.take(10)
            settler.answered(batch, iter(await conn.run_many(calls)))
        assert settler.waiting == []
        assert settler.counts.refused == 0
        admitted = await conn.run(jobs.browse(queue))
        assert set(admitted) == wanted(outcome)
        assert len(admitted) == len(wanted(outcome))
        assert await conn.run(callbacks.owed_callbacks(queue)) == ()


async def test_two_clients_admitting_owed_callbacks_concurrently_enqueue_each_once(server: Server, queue: str) -> None:
    async with aconnect(server.url) as one, aconnect(server.url) as two:
        for _ in range(250):
            await one.run(jobs.enqueue(queue, mint(), ASKS))
        claims = await one.run(jobs.claim_many(queue, 250))
        ends = [jobs.retry(queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error="e") for job in claims.jobs]
        await one.run_many(ends)
        reported: dict[str, set[str]] = {}

        def callback(owed: OwedCallback) -> Callback:
            follows = then()
            reported.setdefault(owed.id, set()).add(follows.id)
            return follows

        paid = await asyncio.gather(*(admit_owed(queue, callback, conn, batch=7) for conn in (one, two)))
        admitted = set(await one.run(jobs.browse(queue, limit=1_000)))
        assert sum(paid) == len(admitted) == 250
        assert [len(ids & admitted) for ids in reported.values()] == [1] * 250


# Workers that are killed

TASKS = """
import os, sys, time
from datetime import timedelta
from echomq import EchoMQ, Failure, Success, Worker, current_job
mq = EchoMQ(sys.argv[1], default_queue=sys.argv[2])
log = os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

def note(kind, record):
    os.write(log, f"{kind} {record.id} {current_job().id} {record.attempt}\\n".encode())

@mq.job(name="success")
def success(record: Success): note("success", record)
@mq.job(name="failure")
def failure(record: Failure): note("failure", record)
@mq.job(name="dead")
def dead(record: Failure): note("dead", record)
@mq.job(name="work", on_success="success", on_failure="failure", on_dead="dead", max_attempts=2, backoff=lambda n: 1)
def work(fails):
    os.write(log, b"start\\n")
    time.sleep(0.002)
    if fails: raise ValueError(fails)
"""

WORKER = """
Worker(mq, lease=timedelta(milliseconds=400), concurrency=10).run()
"""


class Workers:
    def __init__(self, server: Server, queue: str, folder: Path) -> None:
        self._path = folder / "log"
        self._command = [sys.executable, "-c", TASKS + WORKER, server.url, queue, str(self._path)]
        self._env = os.environ | {"PYTHONPATH": str(Path(echomq.__file__).parents[1])}
        self._running: list[subprocess.Popen[bytes]] = []

    def start(self) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(self._command, env=self._env, stderr=subprocess.DEVNULL)
        self._running.append(process)
        return process

    def lines(self) -> list[str]:
        return self._path.read_text().splitlines() if self._path.exists() else []

    def end(self) -> None:
        for process in self._running:
            process.kill()
            process.wait()


@pytest.fixture
def workers(server: Server, queue: str, tmp_path: Path) -> Iterator[Workers]:
    group = Workers(server, queue, tmp_path)
    try:
        yield group
    finally:
        group.end()


@pytest.mark.chaos
@pytest.mark.deadline(150)
def test_killed_workers_neither_lose_nor_duplicate_callbacks(server: Server, queue: str, workers: Workers) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        for name in ("success", "failure", "dead"):
            mq.job(name=name)(lambda reported: None)
        work = mq.job(name="work", on_success="success", on_failure="failure", on_dead="dead")(lambda fails: None)
        ids = {job.id for job in mq.enqueue_many([work.s(n % 3 == 0) for n in range(400)])}

        def left() -> int:
            counts = mq.run(metrics.counts(queue))
            return counts.pending + counts.active + counts.schedule + len(mq.run(callbacks.owed_callbacks(queue)))

        for number in range(1, 6):
            process = workers.start()
            enough = len(workers.lines()) + 13 * number
            wait_until(lambda n=enough: len(workers.lines()) > n or not left(), seconds=60)
            process.kill()
            process.wait()
        workers.start()
        wait_until(lambda: not left(), seconds=100)
        dead = set(mq.run(jobs.browse_dead(queue, limit=10_000)))

    admitted_ids: dict[tuple[str, str, str], set[str]] = {}
    for line in workers.lines():
        if line != "start":
            kind, source, callback, attempt = line.split()
            admitted_ids.setdefault((kind, source, attempt), set()).add(callback)
    # A callback may run twice, as any job may; it is admitted once.
    assert {len(each) for each in admitted_ids.values()} == {1}
    reported = {kind: [source for which, source, _ in admitted_ids if which == kind] for kind in ("success", "dead")}
    assert all(len(each) == len(set(each)) for each in reported.values())
    assert set(reported["dead"]) <= dead
    assert set(reported["success"]) <= ids - dead
    # A callback that was itself killed too often is dead, and has recorded nothing.
    unreported = (ids & dead) - set(reported["dead"]) | (ids - dead) - set(reported["success"])
    assert len(unreported) <= len(dead - ids)
