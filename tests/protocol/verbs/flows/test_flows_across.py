"""A flow across queues that is added again, or goes on where its caller died (protocol §8)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from echomq.protocol.call import Call, Plan
from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import admin, flows, jobs, metrics
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene
from support.flow_scenes import add, add_in_part, begun, claimed, deliver, die, everything, finish, node, state


def test_re_adding_a_cross_queue_flow_at_any_stage_changes_nothing(scene: Scene, other: Scene) -> None:
    leaves = [node(other), node(other), node(scene)]
    middle = node(other, leaves[1])
    root = node(scene, leaves[0], middle, leaves[2])
    add(scene, root)

    def again_changes_nothing() -> None:
        before = everything(scene)
        assert set(add(scene, root)) == {Admission.DUPLICATE}
        assert everything(scene) == before

    again_changes_nothing()
    claimed(other)
    claimed(scene)
    again_changes_nothing()
    for step in (
        lambda: finish(other, leaves[0]),
        lambda: deliver(other),
        lambda: die(other, leaves[1]),
        lambda: deliver(other),
        lambda: scene.run(admin.remove_job(other.queue, leaves[1].id)),
        lambda: scene.run(admin.remove_job(other.queue, middle.id)),
        lambda: deliver(other),
        lambda: finish(scene, leaves[2]),
    ):
        step()
        again_changes_nothing()
    assert state(scene, root) is State.DEAD


def test_re_adding_a_finished_flow_reruns_no_job(scene: Scene, other: Scene) -> None:
    leaf = node(other)
    middle = node(other, leaf)
    root = node(scene, middle)
    add(scene, root)
    for each in (leaf, middle):
        claimed(other)
        finish(other, each)
        assert set(add(scene, root)) == {Admission.DUPLICATE}
        deliver(other)
    claimed(scene)
    finish(scene, root)
    assert set(add(scene, root)) == {Admission.DUPLICATE}
    assert scene.run(jobs.pending_size(other.queue)) == 0


def test_stored_parent_result_prevents_the_flow_from_running_again(scene: Scene, other: Scene) -> None:
    child = node(other)
    root = begun(scene, child, at=other)
    finish(other, child)
    deliver(other)
    claimed(scene)
    scene.run(jobs.complete(scene.queue, root.id, 1, result_ttl_ms=60_000))
    for name in ("dependencies", "processed"):
        assert scene.execute("DEL", f"{scene.keys.job(root.id)}:{name}") == 1
    before = everything(scene)
    assert add(scene, root) == [Admission.DUPLICATE] * 2
    assert everything(scene) == before


@pytest.mark.parametrize("calls", range(1, 4))
def test_re_adding_a_partly_added_flow_adds_the_missing_jobs(
    scene: Scene, other: Scene, third: Scene, calls: int
) -> None:
    leaf = node(third)
    middle = node(other, leaf)
    near, far = node(scene), node(other)
    root = node(scene, near, middle, far)
    add_in_part(scene, root, calls)
    early = {**claimed(scene), **claimed(other)}
    for each in (near, far):
        if each.id in early:
            finish(scene if each is near else other, each)
    assert state(scene, root) is State.AWAITING_CHILDREN
    given = scene.finish(flows.add(root))
    assert given[root.id] is Admission.DUPLICATE
    assert {given[each] for each in early} <= {Admission.DUPLICATE}
    for _ in range(4):
        for queue_scene in (third, other, scene):
            for job in claimed(queue_scene).values():
                finish(queue_scene, Node(queue_scene.queue, job.id, ""))
            deliver(queue_scene)
    assert state(scene, root) is State.ABSENT
    assert scene.run(metrics.counts(scene.queue)).completed == 2
    assert scene.run(metrics.counts(other.queue)).completed == 2
    assert scene.run(metrics.counts(third.queue)).completed == 1


def test_a_wide_flow_is_added_in_a_few_calls(scene: Scene, other: Scene) -> None:
    root = node(scene, *(node(other) for _ in range(250)))
    calls: list[Call[Any]] = []

    def counted() -> Plan[None]:
        plan, answer = flows.add(root), None
        with suppress(StopIteration):
            while True:
                calls.append(plan.send(answer))
                answer = yield calls[-1]

    scene.finish(counted())
    writes = ["flow room"] + ["flow backup"] * 3 + ["flow add"] * 4 + ["flow backup drop"]
    assert [call.verb for call in calls] == ["flow strangers"] * 3 + writes
    assert scene.run(jobs.pending_size(other.queue)) == 250


def test_re_added_parent_counts_children_that_finished_in_another_queue(scene: Scene, other: Scene) -> None:
    done, dead, alive = node(other), node(other, dies=OnDeath.IGNORE), node(other)
    root = begun(scene, done, dead, alive, at=other)
    scene.run(admin.remove_job(scene.queue, root.id))
    other.run(jobs.complete(other.queue, done.id, 1, result=b"r", result_ttl_ms=60_000))
    die(other, dead)
    deliver(other)
    assert add(scene, root) == [Admission.ADMITTED, *[Admission.DUPLICATE] * 3]
    deliver(other)
    assert scene.run(flows.outstanding(scene.queue, root.id)) == 1
    assert scene.run(flows.children_values(scene.queue, root.id)) == {done.id: b"r"}
    finish(other, alive)
    deliver(other)
    assert state(scene, root) is State.PENDING
