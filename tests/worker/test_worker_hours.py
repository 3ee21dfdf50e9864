"""No run starts outside a job's hours, and waiting for them uses no attempt."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, Hours, InvalidInputError, Signal, State, Worker, current_job, jobs, mint
from echomq.app.app_loader import TARGETS
from echomq.protocol.views import queue_view
from echomq.worker.execution import start_rules
from support.apps import burst, envelope, state_is
from support.claiming_ahead import claim_greedily
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.hours import ALWAYS, hours_from_now
from support.servers import Server

HOUR = 3_600
ANSWER = Signal("answer", str)


class Texts:
    """A job that may start from two to four hours from now. Its text `flaky` fails once."""

    def __init__(self, mq: EchoMQ, **options: Any) -> None:
        self.mq, self.ran, self.hours = mq, list[str](), hours_from_now(2, 4)

        def text(whom: str) -> None:
            job = current_job()
            self.ran.append(f"{whom} {job.attempt}")
            if whom == "flaky" and job.attempt == 1:
                raise OSError("busy")
            if whom == "naps":
                job.sleep("nap", 3 * HOUR)
            if whom == "asks":
                self.ran.append(job.receive(ANSWER, timeout=100 * HOUR))

        self.text = mq.job(name="text", during=self.hours, max_attempts=2, backoff=3 * HOUR, **options)(text)

    def drain(self, hours: float = 0) -> list[str]:
        self.mq.clock.advance(hours=hours)
        self.mq.drain_blocking(concurrency=1)
        ran, self.ran = self.ran, []
        return ran


@pytest.fixture
def texts(mq: EchoMQ, server: Server) -> Iterator[Texts]:
    with mq.testing(server.url):
        yield Texts(mq)


def test_during_option_refuses_a_string_instead_of_an_hours_object(mq: EchoMQ) -> None:
    for give in (mq.job, Texts(mq).text.options):
        with pytest.raises(InvalidInputError, match="during must be an Hours object"):
            give(during="09:00-17:00")


@pytest.mark.slow
def test_jobs_and_retries_wait_for_their_hours_and_keep_their_order(texts: Texts) -> None:
    names = ["flaky", *map(str, range(150))]
    sent = texts.mq.enqueue_many(texts.text.s(each) for each in names)
    drained = texts.mq.drain_blocking()
    assert (drained.runs, drained.scheduled) == ((), 151)
    assert {job.due for job in texts.mq.inspect.jobs(sent[0].queue, state="scheduled")} == {texts.hours.next_open()}
    assert texts.drain(hours=2.5) == [f"{each} 1" for each in names]
    assert (texts.drain(hours=3.5), sent[0].info().failures) == ([], 1)
    assert texts.drain(hours=20.5) == ["flaky 2"]


def test_hours_of_a_send_override_the_decorators_hours(texts: Texts) -> None:
    texts.text.options(during=ALWAYS).enqueue("urgent")
    texts.text.options(during=hours_from_now(8, 10)).enqueue("late")
    assert "during" not in envelope(texts.mq, texts.text.enqueue("usual"))
    assert [texts.drain(hours) for hours in (0, 2.5, 6)] == [["urgent 1"], ["usual 1"], ["late 1"]]


def test_job_outside_its_hours_is_explained_and_logged_but_not_reported_as_a_problem(
    texts: Texts, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "echomq.worker.jobs")
    job, words = texts.text.enqueue("ada"), repr(texts.hours).removeprefix("<hours ").removesuffix(">")
    texts.drain()
    info = job.info()
    assert (info.state, info.attempt, info.error) == (State.SCHEDULED, 0, None)
    assert info.why.startswith(f"it is outside its hours ({words}), and not due before")
    assert texts.mq.queue(job.queue).info().problems == ()
    (record,) = (each for each in caplog.records if each.name == "echomq.worker.jobs")
    assert (record.outcome, record.getMessage().endswith(f": it is outside its hours ({words})")) == ("put off", True)


def test_why_field_reports_a_later_retry_delay_instead_of_the_hours(texts: Texts) -> None:
    job = texts.text.enqueue("flaky")
    assert (texts.drain(), texts.drain(hours=2.5)) == ([], ["flaky 1"])
    assert job.info().why.startswith("its retry is not due")


def test_promote_and_drain_with_retries_do_not_bypass_hours(texts: Texts) -> None:
    job = texts.text.enqueue("ada")
    texts.drain()
    assert job.promote()
    assert (texts.mq.drain_blocking(retries=True).runs, job.state()) == ((), State.SCHEDULED)


def test_job_expires_even_outside_its_hours(texts: Texts) -> None:
    job = texts.text.at(datetime.now(UTC) - timedelta(days=1)).options(expires=HOUR).enqueue("stale")
    assert (texts.drain(), job.state()) == ([], State.DEAD)


def test_waiting_job_resumes_only_within_its_hours(texts: Texts) -> None:
    naps, asks = texts.text.enqueue("naps"), texts.text.enqueue("asks")
    assert texts.drain(hours=2.5) == ["naps 1", "asks 1"]
    texts.mq.clock.advance(hours=3.5)
    assert asks.signal(ANSWER, "yes")
    assert texts.drain() == []
    for job in (naps, asks):
        assert (job.info().waits_for, job.info().why.startswith("it is outside its hours")) == (None, True)
    assert texts.drain(hours=20.5) == ["naps 1", "asks 1", "yes"]
    assert {naps.state(), asks.state()} == {State.COMPLETED}


def test_ordered_lane_is_blocked_while_its_first_job_is_outside_its_hours(mq: EchoMQ, server: Server) -> None:
    with mq.testing(server.url):
        texts = Texts(mq, lane="acme", lane_ordered=True)
        first, second = texts.text.enqueue("first"), texts.text.options(during=ALWAYS).enqueue("second")
        assert texts.drain() == []
        assert first.info().why.startswith("it is outside its hours")
        assert f"lane acme is ordered, and waits for job {first.id} until" in second.info().why
        assert texts.drain(hours=2.5) == ["first 1", "second 1"]


def test_job_with_hours_in_an_unknown_time_zone_is_postponed_not_failed(mq: EchoMQ, queue: str, caplog) -> None:
    texts, job_id = Texts(mq), mint()
    mq.run(jobs.enqueue(queue, job_id, b'{"v":1,"job":"text","args":["ada"],"during":"09:00-17:00;*;Mars/Gale;"}'))
    burst(mq)
    assert (texts.ran, mq.handle(job_id).info().failures) == ([], 0)
    assert mq.handle(job_id).state() is not State.DEAD
    assert "this worker cannot read its hours: tz 'Mars/Gale' is not an IANA time zone" in caplog.text


IN_JOB_PROCESS = EchoMQ()
IN_JOB_PROCESS.job(name="apart", process=True)(len)


@pytest.mark.slow
def test_hours_are_checked_again_when_the_job_process_is_ready(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    TARGETS[mq] = f"{__name__}:IN_JOB_PROCESS"
    job = mq.job(name="apart", process=True, during=hours_from_now(-1, 1))(len).enqueue("ada")
    opening, later = start_rules.opening_ms, iter([0])
    monkeypatch.setattr(start_rules, "opening_ms", lambda hours, at: opening(hours, at + next(later, 2 * HOUR * 1_000)))
    mq.queue(job.queue).set(rate="9/1h")
    burst(mq)
    assert job.info().why.startswith("it is outside its hours")
    assert mq.run(queue_view.queue(job.queue)).rate_spent == 0


async def test_job_claimed_ahead_does_not_start_after_its_hours_close(
    mq: EchoMQ, queue: str, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    claim_greedily(monkeypatch)
    ran, go = list[int](), asyncio.Event()

    @mq.job(name="jam", during=hours_from_now(-1, 1))
    async def jam(number: int) -> None:
        ran.append(number)
        if len(ran) > 100:
            await go.wait()

    sent = await mq.aenqueue_many(jam.s(number) for number in range(300))
    async with working(queues=[queue]) as worker:
        await until(lambda: len(ran) == 110 and worker.consumers[0]._slots.unstarted)
        monkeypatch.setattr(mq, "ahead_ms", lambda: 2 * HOUR * 1_000)
        go.set()
        await state_is(sent[-1], State.SCHEDULED)
    assert len(ran) == 110


async def test_run_continues_after_hours_close_but_does_not_restart_after_a_stop(
    mq: EchoMQ, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts = list[int]()

    @mq.job(name="long", during=hours_from_now(-1, 1))
    async def long() -> None:
        starts.append(current_job().attempt)
        await asyncio.Event().wait()

    job = await long.aenqueue()
    async with working(grace=0):
        await until(lambda: starts)
        monkeypatch.setattr(mq, "ahead_ms", lambda: 2 * HOUR * 1_000)
        assert await job.astate() is State.ACTIVE
    async with working():
        await state_is(job, State.SCHEDULED)
    assert (starts, (await job.ainfo()).failures) == ([1], 0)


async def test_cluster_worker_starts_jobs_when_their_hours_open_in_real_time(
    cluster: ClusterServers, queue: str
) -> None:
    """The hours are open in every other second, so some jobs wait for them whenever the test runs."""
    async with EchoMQ(cluster.url, default_queue=queue) as mq:
        hours = [Hours("00:00-24:00", tz="UTC", exclude=f"{first}-59/2 * * * * *") for first in (0, 1)]
        ping = mq.job(name="ping")(len)
        sent = await mq.aenqueue_many(ping.options(during=each).s("ada") for each in hours)
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        try:
            assert [await job.result() for job in sent] == [3, 3]
        finally:
            worker.stop()
            await serving
