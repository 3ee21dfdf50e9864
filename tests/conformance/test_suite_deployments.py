"""The whole suite on a cluster of three with replicas, behind Sentinels, and without administrators' commands."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.conformance import ScenarioStatus, choose, every, run
from echomq.conformance.server_under_test import ServerUnderTest
from echomq.wire.module_file import find_module
from support.deployments.cluster import ClusterServers
from support.deployments.managed import RENAMED
from support.deployments.nodes import Deployment
from support.deployments.sentinel import SentinelServers
from support.servers import Server

pytestmark = pytest.mark.deadline(180)


def passes(servers: Deployment) -> None:
    with ServerUnderTest(servers.url) as target:
        results = list(run(target, every()))
    assert {each.name: each.seen for each in results if each.status is ScenarioStatus.FAIL} == {}
    lacks = () if servers.kind.expires_hash_fields else ("native_lock_field", "native_lock_refuses")
    lacks += () if find_module() else ("wires_agree",)
    assert {each.name for each in results if each.status is ScenarioStatus.SKIP} == set(lacks)
    assert [key for node in servers.primaries for key in node.execute("KEYS", "emq:*")] == []


@pytest.mark.slow
def test_suite_passes_on_a_cluster(cluster: ClusterServers) -> None:
    passes(cluster)


@pytest.mark.slow
def test_suite_passes_behind_sentinels(sentinels: SentinelServers) -> None:
    passes(sentinels)


@pytest.mark.slow
def test_scenarios_pass_whichever_cluster_primary_owns_their_queue(cluster: ClusterServers) -> None:
    with ServerUnderTest(cluster.url) as target:
        prefixes = [f"{target.prefix}-{number}" for number in range(100)]
        for scenario in choose(["wire_spoken", "one_round_trip", "resubscribe", "stale"]):
            for primary in cluster.primaries:
                target.prefix = next(p for p in prefixes if cluster.primary_of(f"{p}-{scenario.name}") is primary)
                assert [(each.status, each.seen) for each in run(target, [scenario])] == [(ScenarioStatus.OK, "")]


def test_scenarios_needing_a_disabled_command_are_skipped(start_server: Callable[..., Server]) -> None:
    server = start_server(options=RENAMED, module=False)
    with ServerUnderTest(server.url) as target:
        assert target.server().startswith(("valkey ", "redis "))
        seen = [(each.status.value, each.seen) for each in run(target, choose(["claim", "wire_spoken", "resubscribe"]))]
    server.kill9()  # the tests' own check needs INFO
    assert seen == [
        ("ok", ""),
        ("skip", "this server does not support INFO commandstats"),
        ("skip", "this server does not support CLIENT LIST"),
    ]
