"""A flow that uses another job's id is refused before any write (protocol §8)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from echomq.protocol.errors import StateError
from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import admin, audit, flows, jobs
from echomq.protocol.verbs.audit import Breach
from echomq.protocol.verbs.flows import Node
from support.call_runner import Scene
from support.flow_scenes import (
    add,
    add_in_part,
    beside,
    claimed,
    complete,
    deliver,
    die,
    everything,
    finish,
    node,
    state,
)
from support.job_scenes import HOUR, dead, enqueue, held, in_lane, later, make_active


def pending(scene: Scene) -> str:
    return enqueue(scene)[0]


def of_another_parent(scene: Scene) -> str:
    child = node(scene)
    add(scene, node(scene, child))
    return child.id


def dead_of_another_parent(scene: Scene) -> str:
    child = node(scene)
    add(scene, node(scene, child))
    claimed(scene)
    die(scene, child)
    return child.id


def of_a_parent_in_another_queue(scene: Scene) -> str:
    child = node(scene)
    add(scene, node(beside(scene, "-far"), child))
    return child.id


OTHERS: list[Callable[[Scene], str]] = [
    pending,
    later,
    in_lane,
    make_active,
    dead,
    of_another_parent,
    dead_of_another_parent,
    of_a_parent_in_another_queue,
    held,
]


def refused(scene: Scene, work: Any, job_id: str, why: str = "not of this flow") -> StateError:
    """The refusal, which names the job and has written nothing."""
    before = scene.dump()
    with pytest.raises(StateError) as caught:
        scene.finish(work)
    assert scene.dump() == before
    assert caught.value.reply == f"EMQSTATE flow add {job_id} {why}"
    assert job_id in str(caught.value)
    assert "use another id for the" in str(caught.value)
    return caught.value


@pytest.mark.parametrize("make", OTHERS)
@pytest.mark.parametrize("deep", [False, True])
def test_child_id_used_by_another_job_is_rejected(scene: Scene, make: Callable[[Scene], str], deep: bool) -> None:
    child = Node(scene.queue, make(scene), b"mine")
    below = node(scene, child, node(scene)) if deep else child
    refused(scene, flows.add(node(scene, node(scene), below)), child.id)


@pytest.mark.parametrize("make", OTHERS)
@pytest.mark.parametrize("deep", [False, True])
def test_child_id_used_by_a_job_in_another_queue_is_rejected(
    scene: Scene, other: Scene, third: Scene, make: Callable[[Scene], str], deep: bool
) -> None:
    child = Node(other.queue, make(other), b"mine")
    below = node(third, child, node(third)) if deep else child
    refused(scene, flows.add(node(scene, node(other), node(scene), below)), child.id)


@pytest.mark.parametrize("make", OTHERS)
def test_intermediate_parent_id_used_by_another_job_is_rejected(
    scene: Scene, other: Scene, make: Callable[[Scene], str]
) -> None:
    for queue_scene in (scene, other):
        middle = Node(queue_scene.queue, make(queue_scene), b"mine", (node(queue_scene),))
        refused(scene, flows.add(node(scene, middle)), middle.id)


@pytest.mark.parametrize("make", OTHERS[:-1])
def test_root_id_used_by_a_non_parent_job_is_rejected(scene: Scene, other: Scene, make: Callable[[Scene], str]) -> None:
    for queue_scene in (scene, other):
        root = Node(scene.queue, make(scene), b"mine", (node(queue_scene),))
        refused(scene, flows.add(root), root.id, "not a parent")


def test_re_adding_a_leaf_with_children_is_rejected(scene: Scene) -> None:
    leaf, root = node(scene), scene.mint()
    add(scene, Node(scene.queue, root, "p", (leaf,)))
    grown = Node(scene.queue, leaf.id, "p", (node(scene),))
    refused(scene, flows.add(Node(scene.queue, root, "p", (grown,))), leaf.id, "not a parent")


@pytest.mark.parametrize("far", [False, True])
@pytest.mark.parametrize("deep", [False, True])
@pytest.mark.parametrize("done", [False, True])
@pytest.mark.parametrize("n", [1, 3])
def test_re_adding_a_parent_with_a_different_child_count_is_rejected(
    scene: Scene, other: Scene, far: bool, deep: bool, done: bool, n: int
) -> None:
    queue_scene = other if far else scene
    parent = node(scene, node(queue_scene), node(queue_scene))
    root = node(scene, parent) if deep else parent
    add(scene, root)
    if done:
        claimed(queue_scene)
        finish(queue_scene, parent.children[0])
        deliver(queue_scene)
    children = (*parent.children, node(queue_scene))[:n] if n > 1 else (node(queue_scene),)
    changed = Node(scene.queue, parent.id, "p", children)
    again = Node(scene.queue, root.id, "p", (changed,)) if deep else changed
    refused(scene, flows.add(again), parent.id, "has other children")


def test_re_adding_a_parent_with_new_child_ids_is_rejected(scene: Scene) -> None:
    first = node(scene, node(scene), node(scene))
    add(scene, first)
    refused(
        scene,
        flows.add(Node(scene.queue, first.id, "p", (node(scene), node(scene)))),
        first.id,
        "has other children",
    )
    assert sorted(claimed(scene)) == sorted(child.id for child in first.children)


def test_re_adding_a_flow_restores_a_lost_child(scene: Scene) -> None:
    lost, kept = node(scene), node(scene)
    root = node(scene, lost, kept)
    add(scene, root)
    scene.execute("DEL", scene.keys.job(lost.id))
    scene.execute("ZREM", scene.keys.pending, lost.id)
    assert add(scene, root) == [Admission.DUPLICATE, Admission.ADMITTED, Admission.DUPLICATE]
    for child in claimed(scene):
        finish(scene, Node(scene.queue, child, "p"))
    assert state(scene, root) is State.PENDING


def test_one_taken_id_rejects_all_flows_in_add_bulk(scene: Scene, other: Scene, third: Scene) -> None:
    taken = pending(third)
    for wrong in (node(third, Node(third.queue, taken, "p")), node(scene, Node(third.queue, taken, "p"))):
        refused(scene, flows.add_bulk([node(scene, node(scene)), node(other, node(scene)), wrong]), taken)
    root = Node(third.queue, taken, "p", (node(third),))
    refused(scene, flows.add_bulk([node(scene, node(scene)), root]), taken, "not a parent")


def test_child_id_whose_key_has_the_wrong_type_is_rejected(scene: Scene) -> None:
    child = node(scene)
    scene.execute("SET", scene.keys.job(child.id), "x")
    refused(scene, flows.add(node(scene, child)), child.id)
    scene.execute("DEL", scene.keys.job(child.id))


def test_flow_is_accepted_after_the_conflicting_job_is_removed(scene: Scene, other: Scene) -> None:
    for queue_scene in (scene, other):
        child = Node(queue_scene.queue, pending(queue_scene), "p")
        root = node(scene, child)
        refused(scene, flows.add(root), child.id)
        queue_scene.run(admin.remove_job(queue_scene.queue, child.id))
        assert add(scene, root) == [Admission.ADMITTED] * 2


# Taken while the flow is being added


@pytest.mark.parametrize("again", [False, True])
def test_child_id_taken_mid_add_raises_and_leaves_the_parent_waiting(scene: Scene, other: Scene, again: bool) -> None:
    child, sibling = node(other), node(other)
    root = node(scene, child, sibling)
    plan = flows.add(root)
    call = next(plan)
    while call.verb != "flow add" or call.subject != child.id:
        call = plan.send(scene.run(call))
    other.run(jobs.enqueue(other.queue, child.id, b"alone"))
    before = {key: value for key, value in scene.dump().items() if b":flow:backup" not in key}
    refusal = other.outcome(call)
    assert isinstance(refusal, StateError)
    with pytest.raises(StateError, match=f"{root.id} in queue {scene.queue} will wait forever.*remove_job") as caught:
        plan.send(scene.run(plan.throw(refusal)))  # it drops its copy first
    assert caught.value.reply == f"EMQSTATE flow add {child.id} not of this flow"
    assert scene.dump() == before
    assert scene.finish(audit.audit(scene.queue)) == (
        Breach(root.id, "held forever: the job is waiting for 2 children, but only 0 of them exist"),
    )
    refused(scene, flows.add(root), child.id)
    if again:
        other.run(admin.remove_job(other.queue, child.id))
        assert add(scene, root) == [Admission.DUPLICATE, Admission.ADMITTED, Admission.ADMITTED]
        assert scene.finish(audit.audit(scene.queue)) == ()
    else:
        assert scene.run(admin.remove_job(scene.queue, root.id))
        assert [key for key in scene.dump() if root.id.encode() in key] == []


def test_re_adding_a_partly_added_flow_treats_a_completed_job_with_a_child_id_as_that_child(
    scene: Scene, other: Scene
) -> None:
    for queue_scene in (scene, other):
        child = node(queue_scene)
        root = node(scene, child, node(other))
        add_in_part(scene, root, 1)
        queue_scene.run(jobs.enqueue(queue_scene.queue, child.id, b"alone"))
        claimed(queue_scene)
        queue_scene.run(jobs.complete(queue_scene.queue, child.id, 1, result=b"r", result_ttl_ms=HOUR))
        assert add(scene, root)[:2] == [Admission.DUPLICATE] * 2
        deliver(other)
        assert scene.run(flows.children_values(scene.queue, root.id)) == {child.id: b"r"}
        claimed(other)
        finish(other, root.children[1])
        deliver(other)
        assert list(claimed(scene)) == [root.id]
        finish(scene, root)


def test_partly_re_added_parent_counts_dead_children_when_the_add_finishes(scene: Scene, other: Scene) -> None:
    for queue_scene in (scene, other):
        child = node(queue_scene)
        root = node(scene, child, node(other))
        add(scene, root)
        claimed(queue_scene)
        scene.run(admin.remove_job(scene.queue, root.id))
        die(queue_scene, child)
        deliver(other)
        add_in_part(scene, root, 1)
        assert state(scene, root) is State.AWAITING_CHILDREN
        assert set(add(scene, root)) == {Admission.DUPLICATE}
        deliver(other)
        assert state(scene, root) is State.DEAD
        assert scene.run(flows.failures(scene.queue, root.id)) == {child.id: b"boom"}


# The same flow again, when a child's id has become another job's


def ids_taken(*queue_scenes: tuple[Scene, Node]) -> None:
    for queue_scene, each in queue_scenes:
        assert queue_scene.run(jobs.enqueue(queue_scene.queue, each.id, b"alone")) is Admission.ADMITTED


def test_re_adding_a_flow_ignores_reuse_of_a_completed_child_id(scene: Scene, other: Scene) -> None:
    near, far, rest = node(scene), node(other), node(other)
    root = node(scene, near, far, rest)
    add(scene, root)
    claimed(scene)
    claimed(other)
    complete(scene, near)
    finish(other, far)
    deliver(other)
    ids_taken((scene, near), (other, far))
    before = everything(scene)
    assert set(add(scene, root)) == {Admission.DUPLICATE}
    assert everything(scene) == before


@pytest.mark.parametrize("guards", ["root and middle", "root alone"])
def test_re_adding_a_finished_flow_ignores_reuse_of_its_child_ids(scene: Scene, other: Scene, guards: str) -> None:
    near, leaf = node(scene), node(other)
    middle = node(other, leaf)
    root = node(scene, near, middle)
    add(scene, root)
    for each in (leaf, near, middle, root):
        claimed(scene)
        claimed(other)
        finish(scene if each in (near, root) else other, each)
        deliver(other)
    ids_taken((scene, near), (other, leaf))
    if guards == "root alone":
        for name in ("dependencies", "processed"):
            assert other.execute("DEL", f"{other.keys.job(middle.id)}:{name}") == 1
    before = everything(scene)
    assert set(add(scene, root)) == {Admission.DUPLICATE}
    assert everything(scene) == before
