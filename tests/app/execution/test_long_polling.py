"""A job that polls with `Snooze` doesn't wear out its limits for stalls and for unknown jobs."""

import pytest

from echomq import EchoMQ, Snooze, State
from echomq.app.execution import unknown_jobs
from echomq.protocol.keys import keys
from support.apps import burst
from support.resuming import row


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
