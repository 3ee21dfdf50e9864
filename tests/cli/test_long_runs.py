"""The exporter, `echomq health` and the overview state how long a job has been running, and don't judge it."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, jobs, workers
from echomq.app.inspect import long_runs
from echomq.prometheus import Collector
from support.pages import show

pytestmark = pytest.mark.usefixtures("stopped_clock")


@pytest.fixture
def mq(cli_server, shop):
    shop.run(workers.beat(shop.queue, "worker", "{}"))
    with EchoMQ(cli_server.url) as mq:
        yield mq


def start(shop, name, seconds_ago):
    job_id, token = shop.hold(name)
    started = f"{token} {shop.raw.now_ms() - seconds_ago * 1_000} worker"
    shop.raw.execute("HSET", shop.keys.job(job_id), "started", started)
    return job_id


def running(mq):
    (metric,) = (metric for metric in Collector(mq).collect() if metric.name == "echomq_running_seconds")
    return {sample.labels["name"]: sample.value for sample in metric.samples}


def test_monitors_state_the_longest_run_of_each_function_from_30_seconds_on(run_cli, shop, mq):
    start(shop, "quick", 29)
    assert (running(mq), "running" in run_cli("health").out) == ({}, False)

    start(shop, "fetch", 600)
    hung, export = start(shop, "fetch", 3 * 3_600), start(shop, "export", 30)
    assert running(mq) == {"fetch": 3 * 3_600, "export": 30}
    result = run_cli("health")
    assert result.code == 0
    assert f"fetch {hung} has been running for 3h; export {export} has been running for 30s" in result.out
    page = show(mq, "")
    assert "A job has been running for 3h" in page.text
    assert "is stuck" not in page.text


def test_overview_states_a_long_run_beside_held_jobs_and_beside_other_notes(shop, mq):
    start(shop, "fetch", 3_600)
    shop.put()
    mq.queue(shop.queue).pause()
    assert "holding back 1 job. A job has been running for 1h" in show(mq, "").text
    mq.remote("other", queue=f"{shop.queue}-unserved").enqueue()
    page = show(mq, "")
    assert "No worker will take 1 job" in page.text
    assert "A job has been running for 1h" in page.text
    assert "no worker is alive" not in page.text


def test_overview_does_not_call_a_job_running_whose_lease_has_expired(shop, mq):
    abandoned, _ = start(shop, "fetch", 7_200), start(shop, "export", 60)
    shop.raw.execute("ZADD", shop.keys.active, 1, abandoned)
    assert "A job has been running for 1m" in show(mq, "").text


def test_only_a_limited_number_of_active_jobs_is_read_and_none_with_an_expired_lease_counts(shop, mq, monkeypatch):
    monkeypatch.setattr(long_runs, "_MAX_JOBS", 3)
    abandoned, *_ = (start(shop, name, 60) for name in "abcd")
    shop.raw.execute("ZADD", shop.keys.active, 1, abandoned)
    assert list(running(mq)) == ["b", "c"]
    shop.run(jobs.reap(shop.queue))
    assert list(running(mq)) == ["b", "c", "d"]
