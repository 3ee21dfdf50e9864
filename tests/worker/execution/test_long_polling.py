"""A job that polls with `Snooze` doesn't wear out its limits for stalls and for unknown jobs."""

import asyncio
import time
from contextlib import closing

import pytest

from echomq import EchoMQ, Snooze, State, current_job, jobs
from echomq.protocol import discovery
from echomq.protocol.keys import keys
from echomq.protocol.verbs.lapses import LapseRules, recover
from echomq.worker.execution import unknown_jobs
from support.apps import burst
from support.consumer_scene import until
from support.frozen_clock import FrozenClock
from support.resuming import row
from support.servers import wait_until
from support.subprocesses import NOTING, Process, noted


def poll(account: str = "ada") -> None:
    raise Snooze(hours=1)


async def apoll(account: str = "ada") -> None:
    raise Snooze(hours=1)


def stalled_once(job):
    job.mq.connection().execute("HSET", keys(job.queue).job(job.id), "stalled", 1, "stalled_alone", 1)
    return job


@pytest.mark.parametrize("options", [{}, {"lane_by": "account"}, {"lane_by": "account", "lane_ordered": True}])
@pytest.mark.parametrize("function", [poll, apoll])
def test_run_that_snoozes_clears_the_jobs_stalls(mq, function, options):
    job = stalled_once(mq.job(name="poll", **options)(function).enqueue("ada"))
    burst(mq)
    assert job.state() == ("pending" if "lane_ordered" in options else "scheduled")
    assert not {"stalled", "stalled_alone"} & row(job).keys()


def test_job_that_is_postponed_without_a_run_keeps_its_stalls(mq, queue):
    mq.job(name="poll")(poll)
    job = stalled_once(mq.remote("unknown", queue=queue).enqueue())
    burst(mq)
    assert (row(job)["stalled"], job.state()) == (b"1", State.SCHEDULED)


def crash(job):
    """Claim the job and let its lease expire, as a worker that the job kills would."""
    job.promote()
    job.mq.run(jobs.claim(job.queue))
    job.mq.connection().execute("ZADD", keys(job.queue).active, 1, job.id)
    assert job.mq.run(recover(job.queue, max_stalled=25, rules=LapseRules(3, 0))).recovered == (job.id,)


@pytest.mark.table
@pytest.mark.parametrize(("hours_apart", "stalls"), [(0, b"1"), (5, b"1"), (7, None)])
def test_snooze_keeps_the_stalls_of_a_job_with_five_crashes_within_a_day(start_server, tmp_path, hours_apart, stalls):
    clock, now_ms = FrozenClock(tmp_path), time.time_ns() // 1_000_000
    clock.set(now_ms)
    with EchoMQ(start_server(environment=clock.environment).url) as mq:
        job, left = mq.job(name="poll")(poll).enqueue(), []
        for number in range(5):
            clock.move(now_ms + number * hours_apart * 3_600_000, lambda: mq.run(discovery.clock()))
            crash(job)
            burst(mq)
            left.append(row(job).get("stalled"))
        assert (left, job.state()) == ([None] * 4 + [stalls], State.SCHEDULED)


def test_failed_attempts_count_towards_the_five_that_keep_a_jobs_stalls(mq):
    @mq.job(name="flaky", max_attempts=10, backoff=0)
    def flaky():
        raise ConnectionError if current_job().failures < 4 else Snooze(hours=1)

    job = flaky.enqueue()
    burst(mq)
    crash(job)
    burst(mq)
    assert (row(job)["stalled"], job.info().failures, job.state()) == (b"1", 4, State.SCHEDULED)


CRASHES = (
    NOTING
    + """
from echomq import Snooze

@mq.job(name="convert", process=True)
def convert():
    if (here / "lock").exists():
        (here / "lock").unlink()
        raise Snooze(0.001)
    (here / "lock").touch()
    note("crashes", 0)
    os._exit(137)
"""
)


@pytest.mark.slow
def test_job_that_snoozes_between_its_crashes_dies(mq, server, queue, tmp_path):
    job = mq.remote("convert").enqueue()
    with closing(Process(tmp_path, CRASHES, server, queue)):
        wait_until(lambda: job.state() == State.DEAD or len(noted(tmp_path / "crashes")) > 7, seconds=50)
    assert (len(noted(tmp_path / "crashes")), job.state()) == (7, State.DEAD)


async def test_stalled_job_that_waits_for_its_turn_keeps_its_stalls(mq, queue, working):
    may_end = asyncio.Event()

    @mq.job(name="holds")
    async def holds() -> None:
        await may_end.wait()

    sent = [stalled_once(await holds.aenqueue()) for _ in range(2)]
    # One slot stays free of stalled jobs, so one of the two must wait.
    async with working(queues=[queue], concurrency=2) as worker:
        await until(lambda: any(consumer.tally.snoozed for consumer in worker.consumers))
        stalls = [(row(job).get("stalled"), row(job).get("stalled_alone")) for job in sent]
        may_end.set()
    assert stalls == [(b"1", b"1")] * 2


def test_only_declines_in_a_row_make_an_unknown_job_dead(server, queue, monkeypatch):
    monkeypatch.setattr(unknown_jobs, "_MAX_ATTEMPTS", 3)
    monkeypatch.setattr(unknown_jobs, "delay_ms", lambda *_: 200_000)
    with EchoMQ(server.url, default_queue=queue) as new, EchoMQ(server.url, default_queue=queue) as old:
        old.job(name="other")(poll)
        job, states = new.job(name="poll")(poll).enqueue(), []
        for mq in (new, new, new, old, old, new, old, old, old):
            job.promote()
            burst(mq)
            states.append(job.state())
    assert states == [State.SCHEDULED] * 8 + [State.DEAD]
