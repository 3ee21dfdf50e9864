"""Which primaries count as having lost their replica, and which commands the check sends."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest

from echomq import EchoMQ
from echomq.app.inspect import missing_replicas
from echomq.app.inspect.missing_replicas import ReplicaCheck
from echomq.prometheus import Collector
from echomq.wire import connect
from support.manual import section
from support.servers import wait_until

RULE = re.search(r"^ACL SETUSER name (~emq.*)$", section("servers.md#permissions"), re.MULTILINE)[1]


def found(url, check=None):
    with connect(url, lease_node=False) as conn:
        return conn.run((check or ReplicaCheck()).primaries_without_replica(conn))


def url_of_user(servers, rule):
    for node in servers.nodes:
        node.execute("ACL", "SETUSER", "name", "on", ">secret", *rule.split())
    return servers.url.replace("//", "//name:secret@")


def refusals(servers):
    entries = [entry for node in servers.nodes if node.up for entry in node.execute("ACL", "LOG")]
    return sum(entry[1] for entry in entries if b"config|get" not in entry)


def cut_off(replica, primary, *, restart=False):
    replica.execute("CONFIG", "SET", "masterauth", "wrong")
    if restart:
        replica.configure("masterauth wrong")
        replica.restart()
    primary.execute("CLIENT", "KILL", "TYPE", "replica")
    wait_until(lambda: primary.info()["connected_slaves"] == "0")


def test_single_server_is_sent_no_command(server):
    with connect(server.url, lease_node=False) as conn, server.client() as raw:
        raw.execute("CONFIG", "RESETSTAT")
        assert conn.run(ReplicaCheck().primaries_without_replica(conn)) == []
        assert set(raw.calls()) <= {"config|resetstat"}


@pytest.mark.parametrize(
    ("info", "is_alone"),
    [
        (b"role:master\r\nconnected_slaves:0\r\n", True),
        (b"role:slave\r\nconnected_slaves:0\r\n", False),
        (b"role:master\r\n", False),
        (b"role:master\r\nconnected_slaves:1\r\nslave0:ip=a,port=1,state=online,offset=0,lag=0\r\n", False),
    ],
    ids=["no replica", "a demoted primary", "a provider that hides replicas", "a provider that hides offsets"],
)
def test_only_a_primary_that_reports_its_replicas_can_be_alone(info, is_alone):
    assert missing_replicas._is_alone(info) is is_alone


@pytest.mark.slow
class TestBehindSentinel:
    def test_replica_that_is_cut_off_is_found_until_it_is_back(self, start_sentinels):
        servers = start_sentinels(sentinels=1)
        primary, replica = servers.nodes
        assert found(servers.url) == []
        cut_off(replica, primary)
        assert found(servers.url) == [servers.name]
        replica.execute("CONFIG", "SET", "masterauth", "")
        servers.wait_healthy()
        assert found(servers.url) == []

    def test_replica_that_is_connected_but_not_synchronised_does_not_count(self, start_sentinels):
        servers = start_sentinels(sentinels=1)
        primary, replica = servers.nodes
        primary.execute("CONFIG", "SET", "repl-diskless-sync-delay", 3600)
        replica.kill9()
        (replica.folder / "dump.rdb").unlink(missing_ok=True)
        replica.start()
        wait_until(lambda: "state=wait_bgsave" in primary.info().get("slave0", ""))
        assert found(servers.url) == [servers.name]

    def test_primary_that_never_had_a_replica_is_sound(self, start_sentinels):
        assert found(start_sentinels(sentinels=1, replicas=0).url) == []

    def test_refused_info_counts_as_sound_and_is_repeated_only_after_the_pause(self, start_sentinels, monkeypatch):
        servers = start_sentinels(sentinels=1)
        primary, replica = servers.nodes
        cut_off(replica, primary)
        with connect(servers.url, lease_node=False) as conn, primary.client() as raw:
            monkeypatch.setattr(missing_replicas, "time", clock := SimpleNamespace(monotonic=lambda: 0))
            check = ReplicaCheck()
            raw.execute("ACL", "SETUSER", "default", "-info")
            assert conn.run(check.primaries_without_replica(conn)) == []
            raw.execute("ACL", "SETUSER", "default", "+info")
            clock.monotonic = lambda: 3599
            assert conn.run(check.primaries_without_replica(conn)) == []
            clock.monotonic = lambda: 3601
            assert conn.run(check.primaries_without_replica(conn)) == [servers.name]


@pytest.mark.slow
class TestInACluster:
    def test_sound_cluster_needs_no_list_of_nodes(self, cluster):
        for node in cluster.nodes:
            node.execute("CONFIG", "RESETSTAT")
        assert found(cluster.url) == []
        assert not any("cmdstat_cluster|nodes" in node.info("commandstats") for node in cluster.nodes)

    def test_cluster_without_replicas_is_sound(self, start_cluster):
        assert found(start_cluster(shards=1).url) == []

    def test_refused_slot_map_counts_as_sound(self, start_cluster):
        cluster = start_cluster(shards=1)
        with connect(url_of_user(cluster, RULE), lease_node=False) as conn:
            url_of_user(cluster, "-cluster|slots")
            assert conn.run(ReplicaCheck().primaries_without_replica(conn)) == []
        assert refusals(cluster)

    def test_exporter_does_not_repeat_a_refused_command_at_each_scrape(self, start_cluster, monkeypatch):
        monkeypatch.setattr("echomq.wire.in_sync._RECENT_S", 0)  # as if the scrapes were a minute apart
        monkeypatch.setattr("echomq.wire.in_sync._READ_EVERY_S", 0)
        cluster = start_cluster(shards=1)
        with EchoMQ(url_of_user(cluster, f"{RULE} -cluster|nodes")) as mq:
            collector = Collector(mq)
            assert [collector.collect()[0].samples[0].value for _ in range(3)] == [1, 1, 1]
        assert refusals(cluster) == 2, "once for the check of writes, and once for that of replicas"

    def test_each_primary_is_named_and_a_silent_one_hides_no_other(self, start_cluster):
        cluster = start_cluster(replicas=1)
        silent = next(node for node in cluster.primaries[1:] if node is not cluster.primary_of("emq"))
        other = cluster.primary_of("emq")
        for primary in (silent, other):
            cut_off(cluster.replicas_of(primary)[0], primary)
        check, url = ReplicaCheck(), f"{cluster.url}?connect_timeout=0.5&call_timeout=0.5"
        silent.freeze()
        try:
            wait_until(lambda: found(url, check) == [other.address])
        finally:
            silent.thaw()
        assert set(found(cluster.url, check)) == {silent.address, other.address}

    def test_restarted_replica_is_found_with_the_acl_of_the_manual_and_an_older_acl_is_no_error(self, start_cluster):
        cluster = start_cluster(replicas=1)
        primary = cluster.nodes[0]
        cut_off(cluster.replicas_of(primary)[0], primary, restart=True)
        wait_until(
            lambda: all(len(min(node.execute("CLUSTER", "SLOTS"))) == 3 for node in cluster.nodes),
            what="slot maps without the replica",
        )
        assert found(url_of_user(cluster, RULE)) == [primary.address]
        assert refusals(cluster) == 0

        check, url = ReplicaCheck(), url_of_user(cluster, "-cluster|nodes")
        assert [found(url, check), found(url, check)] == [[], []]
        assert refusals(cluster) == 1
