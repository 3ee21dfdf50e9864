"""On a server that fills up, a flow is whole or leaves nothing (protocol §8)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from echomq import EchoMQ, State
from echomq.identity.minter import mint
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import EchoMQError, ServerFullError
from echomq.protocol.verbs import admin, flows, jobs, metrics
from echomq.protocol.verbs.flows import Node
from support.call_runner import Runner, Scene
from support.deployments.cluster import ClusterServers
from support.flow_scenes import add, add_in_part, beside, finish_later, node, work_off
from support.servers import Server


@pytest.fixture
def scene(start_server: Callable[..., Server]) -> Iterator[Scene]:
    with start_server(options=("--maxmemory-policy", "noeviction")).client() as client:
        yield Scene(Runner(client), "full")
        client.execute("CONFIG", "SET", "maxmemory", 0)


def limit(scene: Scene, maxmemory: int) -> None:
    scene.execute("CONFIG", "SET", "maxmemory", maxmemory)


def filling_up(scene: Scene, plan: Plan[Any], when: Callable[[int, Call[Any]], bool]) -> Plan[None]:
    """Run a plan on a server that is full for the calls that `when` picks."""
    call, number = next(plan), 0
    try:
        while True:
            limit(scene, int(when(number := number + 1, call)))
            try:
                answer = yield call
            except EchoMQError as error:
                call = plan.throw(error)
            else:
                call = plan.send(answer)
    except StopIteration:
        return


def three_levels(scene: Scene, other: Scene) -> Node:
    return node(scene, *(node(scene, node(other)) for _ in range(110)))


@pytest.mark.repeated
@pytest.mark.parametrize("name", ["", "other"])
def test_flow_is_all_or_nothing_when_the_server_fills_up_at_any_step(scene: Scene, name: str) -> None:
    other, outcomes = beside(scene, name), []
    for first in range(1, 15):
        root = three_levels(scene, other)
        try:
            scene.finish(filling_up(scene, flows.add(root), lambda number, _, first=first: number >= first))
        except ServerFullError:
            outcomes.append("refused")
            assert scene.dump() == {}
        else:
            outcomes.append("whole")
            ran = work_off(scene, other)
            assert (len(set(ran)), ran[-1], scene.execute("KEYS", "*:flow:*")) == (221, root.id, [])
        scene.execute("FLUSHALL")
    assert (outcomes[0], outcomes[-1]) == ("refused", "whole")


def test_a_flow_is_refused_if_only_the_server_of_its_children_is_full(scene: Scene) -> None:
    other = beside(scene, "other")
    plan = filling_up(scene, flows.add(node(scene, node(other))), lambda _, call: other.keys.base in call.keys[0])
    with pytest.raises(ServerFullError):
        scene.finish(plan)
    assert scene.dump() == {}


@pytest.mark.table
@pytest.mark.parametrize("who", ["worker", "sender"])
@pytest.mark.parametrize(("name", "calls"), [("", 6), ("other", 2)])
def test_an_interrupted_flow_is_finished_on_the_full_server(scene: Scene, name: str, calls: int, who: str) -> None:
    other = beside(scene, name)
    root = three_levels(scene, other)
    add_in_part(scene, root, calls)
    limit(scene, 1)
    if who == "worker":
        finish_later(scene)
    else:
        add(scene, root)
    ran = work_off(scene, other)
    assert (len(ran), ran[-1], scene.execute("KEYS", "*:flow:*")) == (221, root.id, [])


@pytest.mark.parametrize("stored", [1, 3])
def test_rootless_flow_backup_without_a_ttl_is_deleted_on_a_full_server(scene: Scene, stored: int) -> None:
    plan = flows.add(three_levels(scene, beside(scene, "other")))
    call = next(plan)
    while stored:
        stored -= call.verb == "flow backup"
        call = plan.send(scene.run(call))
    (copy,) = scene.execute("KEYS", f"{scene.keys.flow_backups}:*")
    assert scene.execute("PERSIST", copy) == 1, "only earlier versions store it without a TTL"
    limit(scene, 1)
    finish_later(scene)
    assert (scene.dump(), scene.run(jobs.pending_size(scene.queue))) == ({}, 0)


@pytest.mark.slow
def test_on_a_cluster_one_full_node_refuses_the_whole_flow(start_cluster: Callable[..., ClusterServers]) -> None:
    cluster = start_cluster()
    upper, lower, _ = cluster.primaries
    parents, children = cluster.queue_on(upper), cluster.queue_on(lower)
    with EchoMQ(cluster.url) as mq:
        root = Node(parents, mint(), b"p", tuple(Node(children, mint(), b"c") for _ in range(120)))
        mq.connection()
        for full in (lower, upper):
            full.execute("CONFIG", "SET", "maxmemory", 1)
            with pytest.raises(ServerFullError):
                mq.run(flows.add(root))
            full.execute("CONFIG", "SET", "maxmemory", 0)
            assert [each.execute("KEYS", "emq:*") for each in (upper, lower)] == [[], []]
        mq.run(flows.add(root))
        for full in (lower, upper):
            full.execute("CONFIG", "SET", "maxmemory", 1)
        mq.run(admin.pause_queue(children))
        mq.run(admin.obliterate(children))
        assert (mq.run(metrics.state(parents, root.id)), lower.execute("KEYS", "emq:*")) == (State.DEAD, [])
