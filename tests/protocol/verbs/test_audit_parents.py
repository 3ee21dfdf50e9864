"""Audit (protocol §8, §12.1): a held parent that nothing can release is found, whichever queue its children lie in."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from echomq.protocol.verbs import admin, audit, jobs
from echomq.protocol.verbs.admin import purge_dead
from echomq.protocol.verbs.audit import Breach
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene
from support.flow_scenes import add, add_in_part, begun, claimed, deliver, die, finish, node


def found(scene: Scene) -> list[Breach]:
    return list(scene.finish(audit.audit(scene.queue)))


def held(root: Node, waits: int, there: int) -> list[Breach]:
    return [Breach(root.id, f"held forever: the job is waiting for {waits} children, but only {there} of them exist")]


def lose(scene: Scene, each: Node) -> None:
    """A row that is gone without a word: by another client, or a restore of an old snapshot."""
    scene.execute("DEL", scene.keys.job(each.id))
    scene.execute("ZREM", scene.keys.pending, each.id)


def test_audit_reports_a_parent_with_lost_children_in_the_same_queue(scene: Scene) -> None:
    children = [node(scene) for _ in range(3)]
    root = node(scene, *children)
    add(scene, root)
    add(scene, node(scene, node(scene)))
    lose(scene, children[0])
    assert found(scene) == held(root, 3, 2)
    lose(scene, children[1])
    lose(scene, children[2])
    assert found(scene) == held(root, 3, 0)


def test_audit_reports_a_parent_with_lost_children_in_another_queue(scene: Scene, other: Scene, third: Scene) -> None:
    near, far = node(other), node(third)
    root = node(scene, near, far, node(scene))
    add(scene, root)
    assert found(scene) == []
    lose(other, near)
    assert found(scene) == held(root, 3, 2)
    lose(third, far)
    assert found(scene) == held(root, 3, 1)
    assert found(other) == found(third) == []


def test_audit_reports_a_parent_whose_child_queue_was_deleted(scene: Scene, other: Scene) -> None:
    root = node(scene, node(other), node(other))
    add(scene, root)
    other.execute("DEL", *other.execute("KEYS", f"{other.keys.base}*"))
    assert found(scene) == held(root, 2, 0)


def test_audit_reports_a_partly_added_flow_until_it_is_added_again(scene: Scene, other: Scene, third: Scene) -> None:
    root = node(scene, node(other), node(third))
    add_in_part(scene, root, 2)
    assert found(scene) == held(root, 2, 1)
    add(scene, root)
    assert found(scene) == []


@pytest.mark.repeated
def test_audit_detects_one_lost_child_among_2300(scene: Scene, other: Scene) -> None:
    children = [node(other) for _ in range(2_300)]
    root = node(scene, *children)
    add(scene, root)
    assert found(scene) == []
    lose(other, children[1_500])
    assert found(scene) == held(root, 2_300, 2_299)


def test_audit_does_not_count_an_already_recorded_dead_child_as_outstanding(scene: Scene, other: Scene) -> None:
    for queue_scene in (scene, other):
        ignored, lost = node(queue_scene, dies=OnDeath.IGNORE), node(queue_scene)
        root = node(scene, ignored, lost)
        add(scene, root)
        claimed(queue_scene)
        die(queue_scene, ignored)  # its row stays in the dead set
        deliver(other)
        queue_scene.run(jobs.release(queue_scene.queue, lost.id, 1))
        assert found(scene) == []
        lose(queue_scene, lost)
        assert found(scene) == held(root, 1, 0)
        scene.run(admin.remove_job(scene.queue, root.id))


def test_child_with_a_notice_in_the_outbox_is_not_reported_as_lost(scene: Scene, other: Scene) -> None:
    done, ignored = node(other), node(other, dies=OnDeath.IGNORE)
    begun(scene, done, ignored, node(scene), at=other)
    finish(other, done, b"\0r\0")
    other.run(admin.remove_job(other.queue, ignored.id))
    assert found(scene) == []
    deliver(other)
    assert found(scene) == []


def test_audit_reports_a_parent_whose_child_notice_was_lost(scene: Scene, other: Scene) -> None:
    child = node(other)
    root = begun(scene, child, at=other)
    finish(other, child)
    other.execute("DEL", other.keys.outbox)
    assert found(scene) == held(root, 1, 0)


@pytest.mark.parametrize("policy", OnDeath)
def test_audit_reports_a_parent_whose_notice_of_a_dead_child_was_lost(scene: Scene, other: Scene, policy) -> None:
    child = node(other, dies=policy)
    root = begun(scene, child, at=other)
    die(other, child)
    assert found(scene) == []
    other.execute("DEL", other.keys.outbox)
    assert found(scene) == held(root, 1, 0)


GONE: dict[str, Callable[[Scene, Node], Any]] = {
    "removed": lambda queue_scene, child: queue_scene.run(admin.remove_job(queue_scene.queue, child.id)),
    "purged": lambda queue_scene, child: queue_scene.run(purge_dead(queue_scene.queue, [child.id])),
}


@pytest.mark.parametrize("how", GONE)
@pytest.mark.parametrize("elsewhere", [False, True])
def test_deleting_the_dead_child_of_a_reprocessed_parent_leaves_no_violation(
    scene: Scene, other: Scene, how: str, elsewhere: bool
) -> None:
    queue_scene = other if elsewhere else scene
    child = node(queue_scene)
    root = begun(scene, child, at=queue_scene)
    die(queue_scene, child)
    deliver(other)
    scene.run(admin.reprocess_job(scene.queue, root.id))
    assert found(scene) == []  # the child may be reprocessed too
    GONE[how](queue_scene, child)
    deliver(other)
    assert found(scene) == []  # its second death has killed the parent again
    assert "is a deleted child" in scene.refusal(admin.reprocess_job(scene.queue, root.id)).reply
    assert found(scene) == []


def test_job_that_reused_a_child_id_is_not_counted_as_the_child(scene: Scene) -> None:
    child = node(scene)
    root = node(scene, child)
    add(scene, root)
    lose(scene, child)
    scene.run(jobs.enqueue(scene.queue, child.id, b"alone"))
    assert found(scene) == held(root, 1, 0)


def test_parents_with_the_same_id_in_two_queues_are_audited_separately(scene: Scene, other: Scene) -> None:
    child = node(scene)
    add(scene, node(scene, child))
    root = Node(other.queue, scene.mint(), "p", (node(scene),))
    twin = Node(scene.queue, root.id, "p", (node(scene),))
    add(scene, root)
    add(scene, twin)
    assert found(scene) == found(other) == []
    lose(scene, twin.children[0])
    assert found(scene) == held(twin, 1, 0)
    assert found(other) == []


def test_audit_reads_no_other_queue_when_all_children_are_local(scene: Scene, other: Scene) -> None:
    add(scene, node(scene, node(scene)))
    add(scene, node(other, node(other)))
    verbs: list[str] = []
    plan = audit.audit(scene.queue)
    try:
        call = next(plan)
        while True:
            verbs.append(call.verb)
            call = plan.send(scene.run(call))
    except StopIteration:
        pass
    assert not {"audit kin", "audit outbox", "audit held"} & set(verbs)
