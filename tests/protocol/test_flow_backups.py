"""A flow across queues is whole or absent wherever its sender stops (protocol §8)."""

from __future__ import annotations

import pytest

from echomq.protocol.errors import DisconnectedError, StateError
from echomq.protocol.large_flows import UPLOAD_TTL_MS
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene
from support.flow_scenes import add, beside, claimed, finish_later, node, work_off
from support.job_scenes import found


def stop_before(scene: Scene, root: Node, verb: str, count: int = 1) -> DisconnectedError | None:
    """Add a flow until the server is lost just before a call, and return the sender's error."""
    plan = flows.add(root)
    call = next(plan)
    while count := count - (call.verb == verb):
        call = plan.send(scene.run(call))
    with pytest.raises((DisconnectedError, StopIteration)) as end:
        plan.throw(DisconnectedError("flow add: not sent, no connection", sent=False))
    return end.value if isinstance(end.value, DisconnectedError) else None


@pytest.mark.table
@pytest.mark.parametrize(("verb", "count"), [*(("flow add", n) for n in range(2, 6)), ("flow backup drop", 1)])
def test_worker_finishes_an_interrupted_flow_and_each_job_runs_once(scene: Scene, verb: str, count: int) -> None:
    other = beside(scene, "other")
    root = node(scene, node(scene), node(other, *(node(scene) for _ in range(120))), node(other))
    error = stop_before(scene, root, verb, count)
    told = (True, f"flow {root.id} was interrupted, and may still run: no connection")
    assert (error and (error.sent, str(error))) == (told if verb == "flow add" else None)
    ran = work_off(scene, other)
    finish_later(scene)
    assert found(scene) + found(other) == []
    ran += work_off(scene, other)
    assert (len(ran), len(set(ran)), ran[-1]) == (124, 124, root.id)
    assert scene.execute("KEYS", "*:flow:*") == []


def test_recovered_flow_is_identical_to_an_uninterrupted_one(scene: Scene) -> None:
    other = beside(scene, "other")
    root = node(scene, Node(other.queue, scene.mint(), b"\0\xff", on_death=OnDeath.IGNORE))
    add(scene, root)
    whole = scene.dump()
    scene.execute("FLUSHALL")
    stop_before(scene, root, "flow add", 2)
    scene.finish(flows.finish_interrupted(scene.queue))
    assert not claimed(other), "it is still the sender's turn"
    finish_later(scene)
    assert scene.dump() == whole


@pytest.mark.parametrize(("verb", "count"), [("flow backup", 2), ("flow add", 1), ("flow add", 2)])
def test_backup_is_deleted_if_the_root_was_never_added_or_was_removed(scene: Scene, verb: str, count: int) -> None:
    other = beside(scene, "other")
    root = node(scene, node(scene), *(node(other) for _ in range(100)))
    error = stop_before(scene, root, verb, count)
    assert error is not None
    if error.sent:
        scene.run(admin.remove_job(scene.queue, root.id))
    else:
        (copy,) = scene.execute("KEYS", f"{scene.keys.flow_backups}:*")
        assert 0 < scene.execute("PTTL", copy) <= UPLOAD_TTL_MS, "it goes without a worker too"
    finish_later(scene)
    assert scene.dump() == {}


def test_stalled_sender_stores_the_backup_again_before_adding_the_root(scene: Scene) -> None:
    other = beside(scene, "other")
    root = node(scene, node(other))
    plan = flows.add(root)
    call = next(plan)
    while call.verb != "flow add":
        call = plan.send(scene.run(call))
    finish_later(scene)
    call = plan.throw(scene.refusal(call))
    while call.subject == root.id:  # and then it dies
        call = plan.send(scene.run(call))
    finish_later(scene)
    assert work_off(other, scene) == [root.children[0].id, root.id]


def test_recovery_adds_no_children_if_another_job_took_the_root_id(scene: Scene) -> None:
    other = beside(scene, "other")
    root = node(scene, node(other))
    stop_before(scene, root, "flow add", 2)
    scene.run(admin.remove_job(scene.queue, root.id))
    scene.run(jobs.enqueue(scene.queue, root.id, b"other"))
    with pytest.raises(StateError, match="not a parent"):
        finish_later(scene)
    assert (claimed(other), scene.execute("KEYS", "*:flow:*")) == ({}, [])


def test_interrupted_large_single_queue_flow_is_reported_as_sent_and_runs(scene: Scene) -> None:
    error = stop_before(scene, node(scene, *(node(scene) for _ in range(120))), "flow add", 5)
    assert error is not None
    assert error.sent
    finish_later(scene)
    assert len(work_off(scene)) == 121
