"""`echomq health` fails while the server refuses all writes, and blames no worker for that."""

from __future__ import annotations

import json
import os
import socket
import threading

import pytest

from echomq.app.inspect import refused_writes
from echomq.protocol.verbs import workers
from echomq.wire import connect, in_sync, replication
from support.servers import wait_until


@pytest.fixture
def cli_server(start_server):
    return start_server()


def lose_replicas(raw, folder):
    raw.execute("CONFIG", "SET", "min-replicas-to-write", 1)
    return "NOREPLICAS"


def fail_to_save(raw, folder):
    (folder / "dump.rdb").mkdir()
    raw.execute("CONFIG", "SET", "save", "3600 1")
    raw.execute("BGSAVE")
    wait_until(lambda: b"rdb_last_bgsave_status:err" in raw.execute("INFO", "persistence"))
    return "MISCONF"


def add_silent_worker(shop):
    about = {"host": socket.gethostname(), "pid": os.getpid(), "in_hand": 0, "started_ms": 1}
    shop.run(workers.beat(shop.queue, "waiting", json.dumps(about)))
    shop.raw.execute("ZADD", shop.keys.workers, shop.raw.now_ms() - 60_000, "waiting")


@pytest.mark.parametrize("refuse", [lose_replicas, fail_to_save])
def test_health_exits_with_1_and_gives_the_servers_reply(run_cli, shop, cli_server, refuse):
    add_silent_worker(shop)
    assert (run_cli("health").code, run_cli("health", "--here").code) == (0, 3)
    reply = refuse(shop.raw, cli_server.folder)
    for options in ([], [shop.queue], ["--here"]):
        result = run_cli("health", *options)
        assert (result.code, reply in result.out) == (1, True)
        document = run_cli("health", *options, "--json").json
        assert (document["healthy"], document["exit_code"], reply in document["writes_refused"]) == (False, 1, True)


@pytest.mark.parametrize("options", [[], ["--here"]])
def test_server_without_queues_is_checked_too(run_cli, shop, cli_server, options):
    reply = lose_replicas(shop.raw, cli_server.folder)
    result = run_cli("health", *options)
    assert (result.code, reply in result.out) == (1, True)


def test_check_changes_no_data(run_cli, shop):
    def changes():
        return shop.raw.execute("INFO", "persistence").partition(b"rdb_changes_since_last_save")[2].split()[0]

    add_silent_worker(shop)
    before = changes()
    assert (run_cli("health", shop.queue).code, changes()) == (0, before)


def test_full_server_still_exits_with_5(run_cli, shop):
    add_silent_worker(shop)
    shop.raw.execute("CONFIG", "SET", "maxmemory", 1)
    assert (run_cli("health").code, run_cli("health", "--here").code) == (5, 3)


def test_user_who_may_only_read_gets_the_verdict_on_the_queues(run_cli, shop, cli_server):
    add_silent_worker(shop)
    shop.raw.execute("ACL", "SETUSER", "reader", "on", ">pw", "~*", "&*", "+@all", "-@write")
    url = f"unix://reader:pw@{cli_server.socket_path}"
    assert run_cli("health", "--url", url).code == 0
    assert run_cli("health", "--url", f"{url}?replicas=1").code == 0
    assert b"cmdstat_wait" not in shop.raw.execute("INFO", "commandstats")
    lose_replicas(shop.raw, cli_server.folder)
    assert run_cli("health", "--url", url).code == 0


def test_replica_gets_the_verdict_on_the_queues_but_blames_no_worker(run_cli, shop):
    add_silent_worker(shop)
    shop.raw.execute("REPLICAOF", "127.0.0.1", 0)
    assert (run_cli("health").code, run_cli("health", "--here").code) == (0, 1)


@pytest.mark.slow
def test_url_of_a_clusters_replica_gets_no_warning(run_cli, cluster):
    result = run_cli("health", "--here", "--url", cluster.replicas_of(cluster.primaries[0])[0].tcp_url)
    assert (result.code, result.err) == (3, "")


@pytest.mark.slow
def test_on_a_cluster_only_the_queues_of_the_refusing_primary_fail(run_cli, cluster):
    refusing, accepting = (cluster.queue_on(node) for node in cluster.primaries[:2])
    with connect(cluster.url) as conn:
        for queue in (refusing, accepting):
            conn.run(workers.beat(queue, "worker", "{}"))
    node = cluster.primary_of(refusing)
    node.execute("CONFIG", "SET", "min-replicas-to-write", 9)
    try:
        document = run_cli("health", "--url", cluster.url, "--json").json
    finally:
        node.execute("CONFIG", "SET", "min-replicas-to-write", 0)
    assert {row["queue"]: row["code"] for row in document["queues"]} == {refusing: 1, accepting: 0}


@pytest.mark.table
@pytest.mark.parametrize("options", [[], ["--here"]])
def test_health_exits_with_1_while_a_replica_of_the_url_is_missing(run_cli, sentinels, queue, monkeypatch, options):
    def health(replicas):
        return run_cli("health", *options, "--url", f"{sentinels.url}?replicas={replicas}&call_timeout=60")

    present = len(sentinels.replicas)
    with connect(sentinels.url, lease_node=False) as conn:
        about = {"host": socket.gethostname(), "pid": os.getpid(), "in_hand": 0, "started_ms": 1}
        conn.run(workers.beat(queue, "worker", json.dumps(about)))
    monkeypatch.setattr(in_sync, "_WAIT_S", 30)
    assert health(present).code == 0
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    monkeypatch.setattr(replication, "_FLOOR_S", 0)
    before = set(sentinels.primary.execute("KEYS", "*"))
    sentinels.primary.execute("CONFIG", "RESETSTAT")
    result = health(present + 1)
    assert (result.code, "a replica is missing" in result.out) == (1, True)
    assert sentinels.primary.info("commandstats")["cmdstat_wait"].startswith("calls=1,")
    assert set(sentinels.primary.execute("KEYS", "*")) == before


def test_primaries_of_a_cluster_are_checked_at_the_same_time(run_cli, cluster, monkeypatch):
    together, check = threading.Barrier(3, timeout=40), refused_writes._refusals_of_primary
    monkeypatch.setattr(refused_writes, "_refusals_of_primary", lambda *args: (together.wait(), check(*args))[1])
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    addresses = {cluster.queue_on(node): node.address for node in cluster.primaries}
    with connect(cluster.url) as conn:
        conn.run_many(workers.beat(queue, "worker", "{}") for queue in addresses)
    rows = run_cli("health", "--url", f"{cluster.url}?replicas=2", "--json").json["queues"]
    assert [(row["code"], addresses[row["queue"]] in row["says"]) for row in rows] == [(1, True)] * 3
