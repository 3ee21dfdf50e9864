"""A worker logs the cause and the remedy when work stops, and gets past a proxy's errors."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from echomq import EchoMQ, current_job
from echomq.app.client import wait_in_job
from echomq.app.client.result_waiter import ResultWaiter
from echomq.prometheus import Collector
from echomq.protocol.call import Call
from echomq.protocol.verbs import jobs
from echomq.runtime.consumer import consumer, fetcher
from echomq.runtime.schedule_firing import blocked_warning
from echomq.worker.execution import claim_warnings
from support.apps import burst, live_worker
from support.pages import show
from support.schedule_scenes import age_blockage
from support.servers import wait_until


def logged(caplog, text):
    return [message for message in caplog.messages if text in message]


@pytest.mark.parametrize("cause", ["skip", "dedup", pytest.param("wait", marks=pytest.mark.slow)])
def test_schedule_blocked_by_a_run_is_reported_from_five_minutes_until_its_end(mq, queue, caplog, monkeypatch, cause):
    monkeypatch.setattr(blocked_warning, "_CHECK_S", 0)
    may_end = threading.Event()
    poll = mq.job(name="poll")(lambda: may_end.wait(60))
    if cause == "dedup":
        poll.options(dedup="bank").every(seconds=0.05, name="bank").register()
    else:
        poll.every(seconds=0.05, name="bank", overlap=cause).register()
    with live_worker(mq):
        try:
            age_blockage(mq, queue, "bank", minutes=1)
            assert (mq.queue(queue).info().blocked_schedules, logged(caplog, "keeps skipping")) == ((), [])
            age_blockage(mq, queue, "bank", minutes=4)
            wait_until(lambda: logged(caplog, "'bank' keeps skipping") and mq.queue(queue).info().active)
            (run,), info = mq.inspect.running(), mq.queue(queue).info()
            assert (info.problems, "give the job a timeout" in info.blocked_schedules[0]) == ((), True)
            assert f"A schedule is blocked in {queue}" in (page := show(mq, "")).text
            assert f">{run.id}</a>" in page.source
            (gauge,) = (metric for metric in Collector(mq).collect() if "blocked_schedule" in metric.name)
            assert [sample.labels["schedule"] for sample in gauge.samples] == ["bank"]
        finally:
            may_end.set()
        wait_until(lambda: not mq.queue(queue).info().blocked_schedules)
    (warning,) = logged(caplog, "keeps skipping")
    assert run.id in warning


@pytest.mark.parametrize(("waited_ms", "warnings"), [(61_000, 1), (-60_000, 0)])
def test_scheduled_runs_behind_a_backlog_get_one_warning(mq, caplog, monkeypatch, waited_ms, warnings):
    now_ms = claim_warnings.wall_clock_ms
    monkeypatch.setattr(claim_warnings, "wall_clock_ms", lambda: now_ms() + waited_ms)
    mq.job(name="backlog")(lambda: None).enqueue()
    report = mq.job(name="report")(lambda: None)
    for name in ("first", "second"):
        report.every(hours=1, name=name, first_in=0).register()
    with live_worker(mq):
        wait_until(lambda: mq.queue(mq.default_queue).info().completed == 3)
    assert len(logged(caplog, "priority")) == warnings


@pytest.mark.parametrize("way", ["get", "result", "stream"])
def test_jobs_blocking_on_another_job_log_one_deadlock_warning_and_get_the_result(mq, caplog, monkeypatch, way):
    monkeypatch.setattr(wait_in_job, "AFTER_S", 0.02)
    monkeypatch.setattr(wait_in_job, "_warned", set())
    waits, wait = [], ResultWaiter.wait
    monkeypatch.setattr(ResultWaiter, "wait", lambda self, *args: waits.append(args) or wait(self, *args))

    @mq.job(name="price")
    def price():
        yield 7

    async def awaiting():
        return await child.result()

    def blocking():
        return child.get() if way == "get" else list(child.stream())

    child = price.after(hours=1).enqueue()
    invoice = mq.job(name="invoice")(awaiting if way == "result" else blocking)
    sent = [invoice.enqueue(), invoice.enqueue()]
    with live_worker(mq):
        wait_until(lambda: logged(caplog, "deadlock"))
        child.promote()
        assert [job.get() for job in sent] == [[7], [7]]
    (warning,) = logged(caplog, "deadlock")
    assert (warning.startswith("invoice has waited"), "gather" in warning) == (True, True)
    assert all(timeout is None for *_, timeout in waits), "a wait that began again could fail in an outage"


def test_jobs_sent_without_the_codec_run_with_one_warning(mq, server, queue, caplog):
    with EchoMQ(server.url, default_queue=queue, codec=SimpleNamespace(name="c", encode=bytes, decode=bytes)) as app:
        app.job(name="encoded")(lambda: None).enqueue()
        app.job(name="plain")(lambda: None)
        sent = [mq.remote("plain", queue=queue).enqueue() for _ in range(2)]
        burst(app)
    (warning,) = logged(caplog, "without a codec")
    assert ("(plain) was sent" in warning, [job.state() for job in sent]) == (True, ["completed"] * 2)


@pytest.mark.parametrize(("errors", "state"), [(4, "completed"), (5, "active")])
def test_a_completion_is_retried_four_times_after_an_unknown_error(mq, caplog, monkeypatch, errors, state):
    refusal = Call("complete", (), ("return redis.error_reply('ERR internal error')", 0), bool, command="EVAL")
    refusals, complete, join = [refusal] * errors, jobs.complete_checked, fetcher.join_complete_and_claim
    monkeypatch.setattr(jobs, "complete_checked", lambda *args: refusals.pop() if refusals else complete(*args))
    monkeypatch.setattr(fetcher, "join_complete_and_claim", lambda a, b: a if a is refusal else join(a, b))
    monkeypatch.setattr(consumer, "pause_after", lambda *_: 1)
    runs = []
    job = mq.job(name="charge")(lambda: runs.append(1)).enqueue()
    burst(mq)
    assert (job.state(), runs, refusals) == (state, [1], [])
    assert len(logged(caplog, "could not record the outcome of job")) == (state == "active")


@pytest.mark.slow
def test_schedule_blocked_by_a_sleeping_run_is_reported_on_a_cluster_unless_paused(cluster, queue, caplog):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        nap = mq.job(name="nap")(lambda: current_job().sleep("long", hours=1))
        nap.every(seconds=0.05, name="naps", overlap="skip").register()
        with live_worker(mq):
            age_blockage(mq, queue, "naps", minutes=5)
            wait_until(lambda: logged(caplog, "'naps' keeps skipping") and mq.queue(queue).info().scheduled)
        assert "is waiting" in mq.queue(queue).info().blocked_schedules[0]
        mq.schedule("naps").pause()
        assert mq.queue(queue).info().blocked_schedules == ()
