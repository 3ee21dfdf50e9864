"""A large flow is added in short steps, and is whole or absent wherever its sender stops (protocol §8)."""

from __future__ import annotations

import json
from dataclasses import replace
from itertools import islice
from typing import Any

import msgspec
import pytest

from echomq.app.client.sender_events import observed
from echomq.app.payload.placeholders import read_child_results
from echomq.protocol.call import Plan
from echomq.protocol.errors import StateError
from echomq.protocol.large_flows import UPLOAD_TTL_MS, NodeArgs, add_in_steps, finish_accepted, flow_arguments
from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.flows import Node
from echomq.wire import connect
from support.call_runner import Scene
from support.flow_scenes import add, add_in_part, beside, claimed, everything, node, state, waits_for
from support.job_scenes import found
from support.servers import Server

# A flow of two parts takes two calls each to check, upload and build, and one to release.
ACCEPTED, BUILT = 4, 6


def wide(scene: Scene, children: int = 120) -> Node:
    return node(scene, *(node(scene) for _ in range(children)))


def pending(scene: Scene) -> int:
    return scene.run(jobs.pending_size(scene.queue))


def work_off(scene: Scene) -> list[str]:
    ran: list[str] = []
    while taken := claimed(scene):
        scene.run(jobs.complete_many(scene.queue, [jobs.Finished(each, 1, each) for each in taken]))
        ran += taken
    return ran


def one_by_one(scene: Scene, plan: Plan[Any]) -> Plan[None]:
    """Run a plan, yielding each call before it is sent."""
    answer = None
    while True:
        try:
            call = plan.send(answer)
        except StopIteration:
            return
        yield call
        answer = scene.run(call)


@pytest.mark.parametrize("backlog", [3, 600])
def test_no_child_is_pending_until_the_whole_flow_is_added(scene: Scene, backlog: int) -> None:
    scene.run(jobs.enqueue_many(scene.queue, [(scene.mint(), b"p") for _ in range(backlog)]))
    root = wide(scene, 600)
    seen = [(len(call.args), pending(scene) - backlog) for call in one_by_one(scene, flows.add(root))]
    assert max(size for size, _ in seen) < 600
    assert [released for _, released in seen if released] == ([] if backlog == 3 else [500])
    assert (pending(scene), waits_for(scene, root)) == (backlog + 600, 600)


@pytest.mark.parametrize("calls", range(2, BUILT + 1))
def test_flow_is_all_or_nothing_when_the_sender_dies(scene: Scene, calls: int) -> None:
    root = wide(scene)
    add_in_part(scene, root, calls)
    assert (pending(scene), found(scene)) == (0, [])
    scene.finish(finish_accepted(scene.queue))
    if calls < ACCEPTED:
        assert all(0 < scene.execute("PTTL", key) <= UPLOAD_TTL_MS for key in scene.dump())
    else:
        assert work_off(scene) == [*(child.id for child in root.children), root.id]
        assert scene.execute("KEYS", "*:flow:*") == []


@pytest.mark.parametrize("calls", range(1, BUILT + 2))
def test_second_sender_of_the_same_flow_creates_no_duplicate_jobs(scene: Scene, calls: int) -> None:
    root = node(scene, wide(scene, 100), wide(scene, 5))
    ran: list[str] = []
    for done, _ in enumerate(one_by_one(scene, flows.add(root)), 1):
        if done == calls:
            add(scene, root)
            ran = work_off(scene)
    assert (len(ran), ran[-1], work_off(scene)) == (108, root.id, [])
    assert scene.execute("KEYS", "*:flow:*") == []


def test_the_next_sender_finishes_an_abandoned_flow(scene: Scene) -> None:
    add_in_part(scene, wide(scene), ACCEPTED + 1)
    assert set(add(scene, wide(scene))) == {Admission.ADMITTED}
    assert pending(scene) == 240


def test_duplicate_or_conflicting_flow_writes_nothing(scene: Scene) -> None:
    root = wide(scene)
    add(scene, root)
    before = everything(scene)
    assert set(add(scene, root)) == {Admission.DUPLICATE}
    with pytest.raises(StateError, match="has other children"):
        add(scene, replace(wide(scene), id=root.id))
    with pytest.raises(StateError, match="not of this flow"):
        add(scene, node(scene, *wide(scene).children, root.children[0]))
    assert everything(scene) == before


def test_child_id_taken_after_the_flow_was_accepted_fails_the_parent(scene: Scene) -> None:
    root = wide(scene)
    add_in_part(scene, root, ACCEPTED)
    scene.run(jobs.enqueue(scene.queue, root.children[-1].id, b"other"))
    scene.finish(finish_accepted(scene.queue))
    assert (state(scene, root), scene.row(root.children[-1].id)[b"payload"]) == (State.DEAD, b"other")


def test_child_of_a_partly_added_flow_can_be_cancelled_or_removed(scene: Scene) -> None:
    root = wide(scene)
    add_in_part(scene, root, BUILT)
    assert state(scene, root.children[0]) is State.PENDING
    scene.run(admin.cancel_job(scene.queue, root.children[0].id))
    scene.run(admin.remove_job(scene.queue, root.children[1].id))
    scene.finish(finish_accepted(scene.queue))
    assert (state(scene, root), pending(scene)) == (State.DEAD, 118)


@pytest.mark.parametrize("calls", range(ACCEPTED - 1, BUILT + 1))
def test_obliterate_deletes_an_unfinished_flow(scene: Scene, calls: int) -> None:
    add_in_part(scene, wide(scene), calls)
    scene.run(admin.pause_queue(scene.queue))
    scene.finish(admin.obliterate(scene.queue))
    assert scene.dump() == {}


def test_large_payloads_are_sent_in_separate_calls_and_arrive_unchanged(scene: Scene) -> None:
    payload = bytes(range(256)) * 800
    root = node(scene, *(Node(scene.queue, scene.mint(), payload) for _ in range(3)))
    assert max(call.args.count(payload) for call in one_by_one(scene, flows.add(root))) == 1
    assert [job.payload for job in claimed(scene).values()] == [payload] * 3


def test_one_event_is_published_per_flow_node(server: Server, scene: Scene) -> None:
    root = wide(scene)
    with server.client() as listener, connect(server.url, lease_node=False) as conn:
        listener.execute("SUBSCRIBE", scene.keys.events)
        conn.run(observed(flows.add(root), events=True))
        scene.execute("PUBLISH", scene.keys.events, "the end")
        events = [json.loads(message) for message in iter(lambda: listener.receive()[2], b"the end")]
    assert sorted(event["job"] for event in events) == sorted(each.id for each in (root, *root.children))
    assert {event["event"] for event in events} == {"enqueued"}


def test_results_are_read_in_pages(scene: Scene) -> None:
    root = wide(scene, 600)
    add(scene, root)
    work_off(scene)
    results = {child.id: child.id.encode() for child in root.children}
    assert scene.finish(read_child_results(scene.queue, root.id)) == (results, {})
    assert len(list(one_by_one(scene, read_child_results(scene.queue, root.id)))) > 2


def test_re_adding_a_flow_finds_parent_notices_anywhere_in_a_long_outbox(scene: Scene) -> None:
    other = beside(scene, "2")
    root = node(scene, *wide(other, 600).children)
    add(scene, root)
    work_off(other)
    assert set(add(scene, root)) == {Admission.DUPLICATE}


@pytest.mark.leaves_unsound("the one option that a row keeps is its lane, which no verb gives to a node")
@pytest.mark.parametrize("in_steps", [False, True])
def test_known_node_options_are_stored_in_the_job_row(scene: Scene, in_steps: bool) -> None:
    root, first, second = scene.minter.mint_many(3)
    nodes = [
        NodeArgs(root, b"p", "", "", 2, (("group", "A"),)),
        NodeArgs(first, b"", root, "fp", 0),
        NodeArgs(second, b"p", root, "fp", 0, (("unknown", 1), ("group", "B"))),
    ]
    if in_steps:
        scene.finish(add_in_steps(scene.queue, [nodes[:2], nodes[2:]]))
    else:
        call = next(flows.add(wide(scene, 1)))
        scene.run(msgspec.structs.replace(call, args=tuple(flow_arguments(nodes))))
    assert [scene.row(each.id).get(b"group") for each in nodes] == [b"A", None, b"B"]
    assert b"unknown" not in scene.row(second)


def test_stored_flow_part_has_its_nodes_as_the_first_value(scene: Scene) -> None:
    root, child = scene.minter.mint_many(2)
    parts = [[NodeArgs(root, b"p", "", "", 1, (("unknown", 1),))], [NodeArgs(child, b"p", root, "fp", 0)]]
    list(islice(one_by_one(scene, add_in_steps(scene.queue, parts)), ACCEPTED + 1))
    (stored,) = scene.execute("KEYS", "*:flow:parts:*")
    read = "return (cmsgpack.unpack(redis.call('HGET', KEYS[1], '1')))"
    assert scene.execute("EVAL", read, 1, stored) == [root.encode(), b"p", b"", b"", b"1"]
    assert scene.execute("HGET", stored, "2") == msgspec.msgpack.encode([child, "p", root, "fp", "0"])
    scene.finish(finish_accepted(scene.queue))
    assert work_off(scene) == [child, root]
