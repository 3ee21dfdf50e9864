"""Connecting to a cluster: the fence, addresses, TLS and rights each work or have a clear error."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ
from echomq.protocol.cluster_nodes import SLOT_RANGES
from echomq.protocol.errors import ConnectError, FenceError
from echomq.protocol.keys import VERSION, keys
from echomq.wire import FENCE, aconnect, connect, parse_url, sockets
from echomq.wire.resp import raw
from echomq.wire.server_warnings import acl_advice
from support.deployments.certificates import Authority
from support.deployments.cluster import ClusterServers
from support.proxy import Proxy
from support.servers import Kind, Server, find_binary


def both_refuse(url: str, kind: type[Exception], says: str) -> None:
    async def opened() -> None:
        await aconnect(url, timeout=50)

    for attempt in (lambda: connect(url, timeout=50), lambda: asyncio.run(opened())):
        with pytest.raises(kind, match=says):
            attempt()


def both_send(cluster: ClusterServers, url: str, **options: Any) -> None:
    with EchoMQ(url, patience=50, **options) as mq:
        for primary in cluster.primaries:
            queue = cluster.queue_on(primary)
            before = primary.execute("ZCARD", keys(queue).pending)
            job = mq.job(name=queue, queue=queue)(lambda: None)
            asyncio.run(job.aenqueue())
            job.enqueue()
            assert primary.execute("ZCARD", keys(queue).pending) == before + 2


def test_version_fence_mismatch_is_detected_through_a_replica(cluster: ClusterServers) -> None:
    home = cluster.primary_of("emq")
    home.execute("SET", VERSION, "other")
    both_refuse(cluster.replicas_of(home)[0].tcp_url, FenceError, "'other'")
    home.execute("DEL", VERSION)


def test_cluster_url_with_a_nonzero_database_raises_connect_error(cluster: ClusterServers) -> None:
    both_refuse(f"{cluster.url}/3", ConnectError, "a cluster has only database 0")


def test_wire_6_falls_back_to_scripts_on_a_cluster_and_warns_once(
    cluster: ClusterServers, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"{cluster.url}?wire=6&connect_timeout=48"
    with connect(url) as first, connect(url) as second:
        assert first.wire == second.wire == 4
    assert caplog.text.count("remove wire=6") == 1


def test_url_with_several_hosts_is_rejected_for_a_non_cluster_server(start_server: Callable[..., Server]) -> None:
    address = f"127.0.0.1:{start_server(tcp=True).port}"
    both_refuse(f"valkey://{address},{address}", ConnectError, "is not in cluster mode, but the URL names several")


@pytest.mark.parametrize("less", [(), ("-cluster",)], ids=["advised", "without the map"])
def test_restricted_acl_user_with_a_password_function_can_enqueue(
    cluster: ClusterServers, less: tuple[str, ...]
) -> None:
    url = f"valkey://mail@{cluster.nodes[0].address}"
    for node in cluster.nodes:
        node.execute(*acl_advice(parse_url(url)).split()[1:], "on", ">token", *less)
    both_send(cluster, url, password=lambda: "token")
    for node in cluster.nodes:
        node.execute("ACL", "DELUSER", "mail")


@pytest.mark.extra
@pytest.mark.skipif(find_binary(Kind.REDIS) is None, reason="no Redis here, the one server built with TLS")
@pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here to make certificates")
def test_tls_connect_follows_announced_addresses_and_reports_an_unreachable_one(
    start_cluster: Callable[..., ClusterServers], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    authority.found()
    authority.sign("server", "DNS:localhost")
    cluster = start_cluster(Kind.REDIS, tls=tmp_path, options=["--cluster-announce-hostname", "localhost"])
    cluster.wait(
        lambda: all(n.execute("CLUSTER", "NODES").count(b"localhost") == 3 for n in cluster.nodes), "the names"
    )
    home = cluster.primary_of("emq")
    url = f"valkeys://localhost:{home.port}?ssl_ca_certs={tmp_path / 'ca.pem'}"
    both_send(cluster, url)
    url += "&call_timeout=49"  # for which the process knows no cluster yet
    home.execute("CONFIG", "SET", "cluster-announce-hostname", "")
    both_send(cluster, f"{url}&connect_timeout=49")  # the URL's name vouches for the home's address
    home.execute("CONFIG", "SET", "cluster-announce-tls-port", nobody := cluster.reserve_port())
    both_refuse(url, ConnectError, f"127.0.0.1:{nobody}.* cluster-announce-ip")


@pytest.mark.extra
@pytest.mark.skipif(find_binary(Kind.REDIS) is None, reason="no Redis here, the one server built with TLS")
@pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here to make certificates")
def test_node_certificate_must_match_its_announced_ip_or_the_url_host(
    start_cluster: Callable[..., ClusterServers], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    authority.found()
    for name, subject in (("server", "DNS:localhost"), ("own", "IP:127.0.0.1"), ("stranger", "DNS:stranger")):
        authority.sign(name, subject)
    cluster = start_cluster(Kind.REDIS, tls=tmp_path)
    seed, home = cluster.nodes[0], cluster.primary_of("emq")
    url = f"valkeys://localhost:{seed.port}?ssl_ca_certs={tmp_path / 'ca.pem'}"

    def present(name: str) -> None:
        files = ("tls-cert-file", str(tmp_path / f"{name}.pem"), "tls-key-file", str(tmp_path / f"{name}.key"))
        home.execute("CONFIG", "SET", *files)

    async def ping() -> None:
        async with aconnect(url, timeout=50) as conn:
            sockets._accepted_names.clear()  # so that this connector tries the address first
            assert await conn.execute("EXISTS", keys(cluster.queue_on(seed)).pending) == 0

    asyncio.run(ping())
    both_send(cluster, url)
    present("own")
    both_send(cluster, url)
    present("stranger")
    both_refuse(f"{url}&call_timeout=49", ConnectError, "is not trusted.* one of .*localhost.* cluster-announce-host")


@pytest.mark.slow
def test_nodes_without_an_announced_hostname_are_reached_by_ip(
    start_cluster: Callable[..., ClusterServers],
) -> None:
    cluster = start_cluster(options=["--cluster-preferred-endpoint-type", "hostname"])
    with Proxy(cluster.nodes[0]) as name, connect(name.url, timeout=50) as conn:
        assert {each.primary.host for each in conn.run(SLOT_RANGES)} == {"127.0.0.1"}
        queue = cluster.queue_on(cluster.nodes[0])
        cluster.move(queue)
        assert conn.execute("EXISTS", keys(queue).pending) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_listed", [True, False], ids=["a replica", "a replica that the map did not list"])
def test_single_shard_works_when_its_url_switches_between_primary_and_replica(
    start_cluster: Callable[..., ClusterServers], is_listed: bool
) -> None:
    cluster = start_cluster(shards=1, replicas=1)
    primary, replica = cluster.nodes
    if not is_listed:
        primary.execute("CLUSTER", "FORGET", replica.id)
    with Proxy(primary) as name, connect(name.url, timeout=50) as first:
        first.execute("GET", VERSION)
        assert b"127.0.0.1" not in primary.execute("CLIENT", "LIST", "TYPE", "normal")  # so far by the URL's address
        name.server = replica
        primary.execute("CLIENT", "KILL", "TYPE", "normal")
        cluster.wait(lambda: first.run_many([raw("GET", VERSION)]) == [FENCE.encode()], "the primary answers", 20)
        for name.server in (primary, replica):
            both_send(cluster, name.url)
        if is_listed:
            cluster.fail_over(primary)
            for name.server in (primary, replica):
                both_send(cluster, name.url)


def test_replicas_option_sends_wait_to_every_primary(cluster: ClusterServers) -> None:
    for primary in cluster.primaries:
        primary.execute("CONFIG", "RESETSTAT")
    both_send(cluster, cluster.url, replicas=1)
    assert all("cmdstat_wait" in primary.info("commandstats") for primary in cluster.primaries)
