"""`Collector` reads every figure from the server, and says so promptly when it can't."""

from __future__ import annotations

import logging
from collections.abc import Callable
from unittest import mock

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from echomq import EchoMQ, InvalidInputError, admin, jobs, mint
from echomq.prometheus import Collector
from echomq.protocol.keys import keys
from echomq.protocol.verbs import history
from echomq.wire import Connector
from support.apps import burst
from support.deployments.cluster import ClusterServers
from support.servers import Server, wait_until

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
    assert caplog.text.count("queue broken is left out") == 1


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
