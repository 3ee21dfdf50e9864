"""`echomq memory`: the estimated bytes of each queue's waiting jobs, dead jobs and results."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from echomq import EchoMQ
from echomq.protocol import key_search
from support.apps import burst
from support.cli_fixtures import RunCli
from support.deployments.cluster import ClusterServers
from support.servers import Server

SIZE = 20_000
KINDS = ("waiting_bytes", "dead_bytes", "result_bytes")


def fill(url: str, queue: str) -> None:
    """Leave three waiting jobs, two dead jobs and five results, each of about `SIZE` bytes."""
    with EchoMQ(url, default_queue=queue) as mq:
        fetch = mq.job(name="fetch")(lambda: "x" * SIZE)
        fail = mq.job(name="fail", max_attempts=1)(lambda text: 1 / 0)
        mq.enqueue_many([fetch.s()] * 5 + [fail.s("x" * SIZE)] * 2)
        burst(mq)
        mq.enqueue_many(job.s("x" * SIZE) for job in (fail, fail.after(hours=1), fail.options(lane="a")))


def sizes(result: Any) -> dict[str, list[float]]:
    """Return each queue's figures in units of `SIZE`."""
    return {row["queue"]: [row[kind] / SIZE for kind in KINDS] for row in result.json["queues"]}


def add_results(node: Any, queue: str, count: int) -> None:
    with node.client() as client:
        client.execute_all(("SET", f"emq:{{{queue}}}:job:JOB{n:011}:result", "x" * 2_000) for n in range(count))


def test_memory_shows_each_kind_on_a_full_server_with_the_documented_permissions(
    run_cli: RunCli, start_server: Callable[..., Server]
) -> None:
    server = start_server(tcp=True)
    fill(server.url, "a*")
    with server.client() as client, EchoMQ(server.url) as mq:
        mq.job(name="small", queue="a")(lambda: None).enqueue()
        rules = "~emq:* ~{emq}:* &emq:* +@read +@write +@scripting +@connection -@dangerous +time +info"
        client.execute("ACL", "SETUSER", "app", "on", ">secret", *rules.split())
        client.execute("CONFIG", "SET", "maxmemory", 1)
        url = server.tcp_url.replace("//", "//app:secret@")
        found, lines = sizes(run_cli("memory", "--url", url, "--json")), run_cli("memory", "--url", url).lines
        health = run_cli("health", "--url", url).out
        client.execute("CONFIG", "SET", "maxmemory", 0)
    assert list(found) == ["a*", "a"]
    assert found["a*"] == pytest.approx([3, 2, 5], rel=0.25)
    assert 0 < sum(found["a"]) < 0.1
    assert lines[0].lower().split() == ["queue", "waiting", "jobs", "dead", "jobs", "results", "total"]
    assert lines[3] == "Estimated from all keys of these queues."
    total = re.fullmatch(r"These queues hold (.+) kB in all, not counting their lanes and dedup.*", lines[-1])
    assert total
    assert float(total[1]) * 1_000 == pytest.approx(10 * SIZE, rel=0.25)
    assert "echomq memory shows whether results" in health


@pytest.mark.parametrize("command", ["memory", "scan"])
def test_memory_says_so_if_the_server_denies_a_command(
    run_cli: RunCli, start_server: Callable[..., Server], command: str
) -> None:
    server = start_server(tcp=True)
    fill(server.url, "mail")
    with server.client() as client:
        client.execute("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", f"-{command}")
    result = run_cli("memory", "mail", "--url", server.tcp_url.replace("//", "//app:secret@"))
    assert (result.code, result.out) == (1, "")
    assert "the server does not allow measuring queue mail" in result.err


@pytest.mark.leaves_unsound("the database has another program's keys")
def test_memory_scales_up_a_bounded_sample_of_a_shared_database(
    run_cli: RunCli, server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_search, "_MAX_PAGES", 4)
    with server.client() as client:
        client.execute("MSET", *(word for n in range(9_000) for word in (f"cache:{n}", "x")))
        client.execute("HSET", f"emq:{{{queue}}}:metrics:completed", "count", 3_000)
    add_results(server, queue, 3_000)
    result = run_cli("memory", queue, "--json")
    assert result.json["sampled_share"] == pytest.approx(1 / 3, rel=0.01)
    assert sizes(result)[queue] == pytest.approx([0, 0, 320], rel=0.25)


@pytest.mark.slow
@pytest.mark.leaves_unsound("the results have no expiry")
def test_memory_covers_every_primary_and_slot_of_a_cluster(
    run_cli: RunCli, cluster: ClusterServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_search, "_MAX_PAGES", 1)
    first, second, _ = cluster.primaries
    small, large = cluster.queue_on(first), [cluster.queue_on(second, prefix) for prefix in "ab"]
    for queue in (small, *large):
        fill(cluster.url, queue)
    for queue in large:
        add_results(second, queue, 3_000)
    found = sizes(run_cli("memory", "--url", cluster.url, "--json"))
    assert found[small] == pytest.approx([3, 2, 5], rel=0.25)
    assert [found[queue][2] for queue in large] == pytest.approx([325, 325], rel=0.25)


def test_error_for_a_very_long_unknown_queue_is_short(run_cli: RunCli, server: Server) -> None:
    error = run_cli("memory", "x" * 100_000, "--url", server.url).err
    assert error.startswith("echomq: there is no queue 'xxx")
    assert len(error) < 1_000
