"""`Collector` reads every figure from the server, and says so promptly when it can't."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from echomq import EchoMQ, InvalidInputError, admin, jobs, mint
from echomq.app.inspect.queues import explained
from echomq.prometheus import Collector
from echomq.protocol import discovery
from echomq.protocol.keys import keys
from echomq.protocol.verbs import history, workers
from echomq.protocol.views import queue_view
from echomq.wire import Connector, in_sync
from support.apps import burst
from support.deployments.cluster import ClusterServers
from support.frozen_clock import FrozenClock
from support.servers import Server, wait_until
from support.subprocesses import Process

DOWN = {("up",): 0}


def scraper(mq: EchoMQ) -> Callable[[], dict[tuple[str, ...], float]]:
    """Return a function that scrapes: values by metric, then queue, then state, name or problem."""
    registry = CollectorRegistry()
    registry.register(Collector(mq))

    def scrape() -> dict[tuple[str, ...], float]:
        families = text_string_to_metric_families(generate_latest(registry).decode())
        return {key_of(each): each.value for family in families for each in family.samples}

    def key_of(sample: Sample) -> tuple[str, ...]:
        return sample.name.removeprefix("echomq_"), *filter(
            None, map(sample.labels.get, ("queue", "state", "name", "problem"))
        )

    return scrape


@pytest.mark.repeated
def test_memory_gauge_passes_the_alert_threshold_while_sends_still_work(start_server: Callable[..., Server]) -> None:
    server = start_server()
    with server.client() as client, EchoMQ(server.url) as mq:
        work, scrape = mq.job(name="work")(lambda text: None), scraper(mq)
        assert ("memory_used_ratio",) not in scrape()
        client.execute("CONFIG", "SET", "maxmemory", "10mb")
        assert scrape()["memory_used_ratio",] < 0.5
        while (found := scrape())["memory_used_ratio",] <= 0.8:
            work.enqueue("x" * 300_000)
        assert ("problem", "default", "server_full") not in found
        assert work.enqueue("x").state() == "pending"


def test_a_scrape_has_every_metric(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        work = mq.job(name="work")(lambda: None)
        mq.enqueue_many([work.s()] * 7)
        mq.job(name="bad", max_attempts=1)(lambda: 1 / 0).enqueue()
        burst(mq)
        mq.enqueue_many([work.s(), work.s(), work.options(lane="a").s(), *[work.after(hours=1).s()] * 3])
        mq.run(jobs.claim(queue))
        mq.run(history.add(queue, [("timed", history.Totals(3, 1, runs=4, run_us=2_500_000, waits=2, wait_ms=1_500))]))
        scrape = scraper(mq)
        wait_until(lambda: scrape()["oldest_age_seconds", queue] > 0)
        found = scrape()
        mq.queue(queue).pause()
        paused = scrape()
    right = {
        ("up",): 1,
        ("jobs", queue, "pending"): 2,
        ("jobs", queue, "active"): 1,
        ("jobs", queue, "scheduled"): 3,
        ("jobs", queue, "dead"): 1,
        ("claimable_jobs", queue): 2,
        ("late_seconds", queue): 0,
        ("workers", queue): 0,
        ("paused", queue): 0,
        ("completed_total", queue): 7,
        ("deaths_total", queue): 1,
        ("failed_attempts_total", queue, "work"): 0,
        ("failed_attempts_total", queue, "bad"): 1,
        ("run_seconds_count", queue, "work"): 7,
        ("run_seconds_count", queue, "timed"): 4,
        ("run_seconds_sum", queue, "timed"): 2.5,
        ("wait_seconds_count", queue, "timed"): 2,
        ("wait_seconds_sum", queue, "timed"): 1.5,
    }
    assert {key: found[key] for key in right} == right
    assert [paused[name, queue] for name in ("paused", "claimable_jobs", "oldest_age_seconds")] == [1, 0, 0]
    assert found["held_age_seconds", queue] == found["missing_jobs", queue] == 0
    assert paused["held_age_seconds", queue] >= found["oldest_age_seconds", queue]


def test_no_counter_falls_when_jobs_are_retried_removed_or_drained(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        divide, scrape = mq.job(name="divide", max_attempts=1)(lambda by: 1 / by), scraper(mq)
        retried, _, _ = divide.enqueue(0), divide.enqueue(0), divide.enqueue(1)
        burst(mq)
        before = {key: value for key, value in scrape().items() if key[0].endswith(("_total", "_count", "_sum"))}
        assert retried.retry()
        assert mq.inspect.jobs(queue, state="dead").remove() == 1
        mq.run(admin.drain(queue))
        assert len(before) == 8
        assert before.items() <= scrape().items()


def test_special_characters_in_queue_and_job_names_are_escaped(server: Server) -> None:
    queue, name = 'a"b\\né', 'x"} 1\nechomq_up{a="\\'
    with EchoMQ(server.url) as mq:
        mq.run(jobs.enqueue(queue, mint(), b"{}"))
        mq.run(history.add(queue, [(name, history.Totals(failed=4))]))
        found = scraper(mq)()
    assert (found["up",], found["failed_attempts_total", queue, name]) == (1, 4)


def test_collector_reports_only_queues_with_the_apps_prefix(server: Server) -> None:
    with EchoMQ(server.url, prefix="shop") as mq:
        for queue in ("shop:mail", "blog:mail"):
            mq.run(jobs.enqueue(queue, mint(), b"{}"))
        assert {key[1] for key in scraper(mq)() if key[1:]} == {"shop:mail"}


def test_collector_covers_every_node_of_a_cluster(cluster: ClusterServers) -> None:
    queues = [f"q{n}" for n in range(12)]
    with EchoMQ(cluster.url) as mq:
        for queue in queues:
            mq.run(jobs.enqueue(queue, mint(), b"{}"))
            mq.run(history.add(queue, [("work", history.Totals(failed=1))]))
        found = scraper(mq)()
    assert {(found["jobs", each, "pending"], found["failed_attempts_total", each, "work"]) for each in queues} == {
        (1, 1)
    }


def test_unreachable_server_reports_only_up_0_and_logs_once(
    start_server: Callable[..., Server], caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server()
    with EchoMQ(server.url, patience=3_600) as mq:
        mq.run(jobs.enqueue("mail", mint(), b"{}"))
        scrape = scraper(mq)
        assert scrape()["jobs", "mail", "pending"] == 1
        server.kill9()
        with mock.patch("echomq.integrations.prometheus.Connector", wraps=Connector) as connector:
            assert [scrape() for _ in range(10)] == [DOWN] * 10
        assert [call.args[1].patience for call in connector.call_args_list] == [0] * 10
        server.start()
        assert scrape()["up",] == 1
    assert [each.levelno for each in caplog.records if each.name == "echomq.prometheus"] == [logging.WARNING]


def test_registering_does_not_connect_and_registering_twice_raises(start_server: Callable[..., Server]) -> None:
    server, registry = start_server(), CollectorRegistry(auto_describe=True)
    registry.register(Collector(EchoMQ(server.url)))
    with pytest.raises(ValueError, match="echomq_up"):
        registry.register(Collector(EchoMQ(server.url)))
    with server.client() as raw:
        assert raw.execute("DBSIZE") == 0  # a connect would have left the fence


@pytest.mark.leaves_unsound("keys of the wrong type")
def test_unreadable_queue_does_not_hide_other_queues(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    with EchoMQ(server.url) as mq, server.client() as raw:
        scrape = scraper(mq)
        raw.execute("SET", keys("broken").dead, "in the way")
        assert scrape() == DOWN
        mq.run(jobs.enqueue("mail", mint(), b"{}"))
        assert {key[1] for key in scrape() | scrape() if key[1:] and key[0] != "problem"} == {"mail"}
        raw.execute("SET", keys("mail").history, "in the way")
        assert scrape()["jobs", "mail", "pending"] == 1
    assert caplog.text.count("could not read queue broken; omitting it") == 1


def test_scrape_in_eager_mode_reports_up_0(server: Server) -> None:
    with EchoMQ(server.url) as mq, mq.eager():
        assert scraper(mq)() == DOWN


def test_collector_rejects_a_url_without_repeating_it_in_the_error() -> None:
    with pytest.raises(InvalidInputError, match=r"Collector\(EchoMQ\(url\)\), not a str$"):
        Collector("valkey://:secret@localhost")


def test_demand_gauge_counts_due_and_active_jobs_and_is_zero_when_idle_or_paused(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        work, scrape = mq.job(name="work")(lambda: None), scraper(mq)
        work.after(hours=1).enqueue()
        assert scrape()["demand_jobs", queue] == 0
        work.after(seconds=0.01).enqueue()
        work.every(hours=1, name="hourly", first_in=0).register()
        work.options(lane="acme").enqueue()
        mq.lane("acme").pause(seconds=0.01)
        wait_until(lambda: scrape()["demand_jobs", queue] == 3)
        mq.queue(queue).pause()
        assert scrape()["demand_jobs", queue] == 0
        mq.queue(queue).resume()
        burst(mq)
        assert scrape()["demand_jobs", queue] == 0
        work.enqueue()
        mq.run(jobs.claim(queue))
        assert scrape()["demand_jobs", queue] == 1


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> FrozenClock:
    return FrozenClock(tmp_path_factory.mktemp("clock"))


def gauges(mq: EchoMQ, queue: str) -> tuple[float, float]:
    """Return the claimable jobs and the demand."""
    found = scraper(mq)()
    return found["claimable_jobs", queue], found["demand_jobs", queue]


@pytest.mark.parametrize(
    ("limit", "after_each_claim"),
    [(None, [(5, 5), (4, 5), (3, 5), (2, 5)]), (3, [(3, 3), (2, 3), (1, 3), (0, 3)]), (9, [(5, 5), (4, 5)])],
)
def test_gauges_respect_a_lanes_rate_and_limit(
    server: Server, queue: str, limit: int | None, after_each_claim: list[tuple[int, int]]
) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        call = mq.job(name="call", lane="api", lane_rate="5/1h", lane_limit=limit)(lambda: None)
        mq.enqueue_many([call.s()] * 30)
        for right in after_each_claim:
            assert gauges(mq, queue) == right
            assert [lane.claimable for lane in mq.inspect.lanes(queue)] == [right[0]]
            mq.run(jobs.claim(queue))


@pytest.mark.table
@pytest.mark.parametrize("held_by", ["lanes", "sampled lanes", "queue"])
def test_backlog_under_a_rate_needs_a_worker_from_a_minute_before_the_rate_allows_a_start(
    start_server: Callable[..., Server], clock: FrozenClock, monkeypatch: pytest.MonkeyPatch, held_by: str
) -> None:
    if held_by == "sampled lanes":
        for name in ("overview.MANY_LANES", "queues.MANY_LANES", "queues._SAMPLE", "queues._SMALLEST_SAMPLE"):
            monkeypatch.setattr(f"echomq.app.inspect.{name}", 3)
    began_ms = time.time_ns() // 1_000_000
    clock.set(began_ms)
    with EchoMQ(start_server(environment=clock.environment).url, default_queue="q") as mq:
        call = mq.job(name="call", lane="tenant", lane_rate=None if held_by == "queue" else "2/1h")(lambda: None)
        if held_by == "queue":
            mq.queue("q").set(rate="16/1h")
        mq.enqueue_many([call.options(lane=f"tenant-{n % 8}").s() for n in range(80)])
        assert mq.queue("q").info().lanes_estimated == (held_by == "sampled lanes")
        assert gauges(mq, "q") == (16, 16)
        for _ in range(16):
            claimed = mq.run(jobs.claim("q"))
            mq.run(jobs.complete("q", claimed.id, claimed.token))
        assert gauges(mq, "q") == (0, 0)
        clock.move(began_ms + 3_570_000, lambda: mq.run(discovery.clock()))
        assert gauges(mq, "q") == (0, 1)
        mq.queue("q").pause()
        assert gauges(mq, "q") == (0, 0)
        mq.queue("q").resume()
        clock.move(began_ms + 3_601_000, lambda: mq.run(discovery.clock()))
        assert gauges(mq, "q") == (16, 16)


def test_gauges_follow_an_operators_rate_that_is_already_used_up(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        mq.enqueue_many([mq.job(name="call", lane="api", lane_rate="5/1h")(lambda: None).s()] * 30)
        mq.run(jobs.claim_many(queue, 3))
        mq.lane("api").rate("2/1h")
        assert gauges(mq, queue) == (0, 3)
        assert "rate" in mq.queue(queue).info().why
        mq.lane("api").rate("10/1h")
        assert gauges(mq, queue) == (7, 10)


def test_due_jobs_count_as_one_only_if_a_lane_has_a_rate_or_limit(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        soon = mq.job(name="call")(lambda: None).after(seconds=0.2)
        mq.enqueue_many([soon.s()] * 30)
        wait_until(lambda: gauges(mq, queue)[1] == 30)
        rated = mq.job(name="rated", lane="api", lane_rate="5/1h")(lambda: None).after(seconds=0.2)
        mq.enqueue_many([rated.s()] * 30)
        wait_until(lambda: mq.run(queue_view.queue(queue)).due == 60)
        assert gauges(mq, queue) == (0, 1)


def test_not_loaded_is_reported_only_while_no_live_worker_can_run_the_next_job(server: Server, queue: str) -> None:
    failed = '{"jobs": ["predict"], "cannot_run": ["predict"], "load_problem": "no weights"}'
    with (
        EchoMQ(server.url, default_queue=queue) as mq,
        mock.patch("echomq.integrations.prometheus.explained", wraps=explained) as reads_next_jobs,
    ):
        scrape, problem = scraper(mq), ("problem", queue, "not_loaded")
        mq.run(workers.beat(queue, "a", failed))
        assert problem not in scrape()
        mq.job(name="predict")(lambda: None).enqueue()
        assert scrape()[problem] == 1
        reads_next_jobs.reset_mock()
        mq.run(workers.beat(queue, "b", '{"jobs": ["predict"], "load_problem": null}'))
        assert problem not in scrape()
        assert not reads_next_jobs.called
        mq.run(workers.beat(queue, "b", failed))
        assert scrape()[problem] == 1
        mq.run(jobs.claim(queue))  # as while the load is retried
        assert scrape()[problem] == 1


MODEL_TASKS = """
import os
from pathlib import Path
from echomq import Depends, EchoMQ

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])

def load():
    return Path(__file__).with_name("weights").read_text()

@mq.job(name="predict", process=True)
def predict(model=Depends(load, scope="worker")): ...
"""


@pytest.mark.slow
def test_not_loaded_is_reported_until_a_workers_job_process_loads(server: Server, queue: str, tmp_path: Path) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq, closing(Process(tmp_path, MODEL_TASKS, server, queue)):
        scrape, problem = scraper(mq), ("problem", queue, "not_loaded")
        mq.job(name="predict")(lambda: None).enqueue()
        wait_until(lambda: problem in scrape())
        (tmp_path / "weights").touch()
        wait_until(lambda: scrape()["completed_total", queue] == 1)
        assert problem not in scrape()


def problems_in(found):
    assert found["up",] == 1
    return {key[1:] for key in found if key[0] == "problem"}


@pytest.mark.parametrize("cause", ["the server's setting", "the app's replicas"])
def test_refused_writes_are_reported_for_every_queue_and_blame_no_worker(start_server, monkeypatch, cause):
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    server, by_server = start_server(), int(cause == "the server's setting")
    with server.client() as client, EchoMQ(server.url) as mq, EchoMQ(server.url, replicas=1 - by_server) as watched:
        mq.connection()
        client.execute("CONFIG", "SET", "min-replicas-to-write", by_server)
        assert problems_in(scraper(watched)()) == {("writes_refused",)}
        client.execute("CONFIG", "SET", "min-replicas-to-write", 0)
        mq.remote("work", queue="idle").after(hours=1).enqueue()
        mq.remote("work", queue="waiting").enqueue()
        assert problems_in(scraper(mq)()) == {("waiting", "no_worker")}
        client.execute("CONFIG", "SET", "min-replicas-to-write", by_server)
        assert problems_in(scraper(watched)()) == {("idle", "writes_refused"), ("waiting", "writes_refused")}

        client.execute("ACL", "SETUSER", "reader", "on", ">pw", "~*", "&*", "+@all", "-@write")
        with EchoMQ(f"unix://reader:pw@{server.socket_path}", replicas=1) as reader:
            assert problems_in(scraper(reader)()) == {("waiting", "no_worker")}
        client.execute("CONFIG", "RESETSTAT")
        assert watched.queue("waiting").info().problems == ("no_worker",)
        assert b"cmdstat_del" not in client.execute("INFO", "commandstats")


def test_full_server_that_lacks_its_replica_is_reported_with_both_problems(start_server, monkeypatch):
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    server = start_server()
    with server.client() as client, EchoMQ(server.url) as mq, EchoMQ(server.url, replicas=1) as watched:
        mq.remote("work", queue="mail").enqueue()
        client.execute("CONFIG", "SET", "maxmemory", 1)
        found = scraper(watched)()
        client.execute("CONFIG", "SET", "maxmemory", 0)
    assert problems_in(found) == {("mail", "server_full"), ("mail", "writes_refused")}


def test_each_primary_of_a_cluster_gets_one_write_check(cluster):
    refusing = cluster.primaries[0]
    queues = [cluster.queue_on(node, prefix) for node in cluster.primaries for prefix in "ab"]
    with EchoMQ(cluster.url, queues=queues) as mq:
        mq.connection().run_many(workers.beat(queue, "worker", "{}") for queue in queues)
        refusing.execute("CONFIG", "RESETSTAT")
        refusing.execute("CONFIG", "SET", "min-replicas-to-write", 9)
        try:
            assert problems_in(scraper(mq)()) == {(queue, "writes_refused") for queue in queues[:2]}
        finally:
            refusing.execute("CONFIG", "SET", "min-replicas-to-write", 0)
    assert "rejected_calls=1," in refusing.info("commandstats")["cmdstat_del"]
