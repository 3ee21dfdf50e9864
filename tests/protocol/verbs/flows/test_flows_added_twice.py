"""Adding a flow again runs nothing twice and leaves no parent waiting for a child that has ended (protocol §8)."""

from __future__ import annotations

from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene
from support.flow_scenes import SUBKEYS, add, begun, claimed, complete, die, everything, node, state, waits_for


def again_changes_nothing(scene: Scene, root: Node) -> None:
    before = everything(scene)
    assert set(add(scene, root)) == {Admission.DUPLICATE}
    assert everything(scene) == before


def test_re_adding_a_flow_at_any_stage_changes_nothing(scene: Scene) -> None:
    leaves = [node(scene), node(scene)]
    middle = node(scene, leaves[1])
    root = node(scene, leaves[0], middle)
    add(scene, root)
    again_changes_nothing(scene, root)
    claimed(scene)
    again_changes_nothing(scene, root)
    for each in (*leaves, middle, root):
        complete(scene, each, result=b"r")
        again_changes_nothing(scene, root)
        claimed(scene)
        again_changes_nothing(scene, root)


def test_re_adding_a_flow_after_a_child_died_changes_nothing(scene: Scene) -> None:
    leaves = [node(scene), node(scene), node(scene, dies=OnDeath.IGNORE)]
    middle = node(scene, leaves[1], leaves[2])
    root = begun(scene, leaves[0], middle)
    for step in (
        lambda: die(scene, leaves[2]),
        lambda: scene.run(admin.remove_job(scene.queue, leaves[2].id)),
        lambda: die(scene, leaves[0]),
        lambda: scene.run(admin.reprocess_job(scene.queue, root.id)),
        lambda: scene.run(admin.remove_job(scene.queue, leaves[0].id)),
        lambda: complete(scene, leaves[1]),
        lambda: claimed(scene),
        lambda: complete(scene, middle),
    ):
        step()
        again_changes_nothing(scene, root)


def test_stored_parent_result_prevents_a_rerun_after_its_subkeys_expire(scene: Scene) -> None:
    child = node(scene)
    root = begun(scene, child)
    complete(scene, child)
    claimed(scene)
    scene.run(jobs.complete(scene.queue, root.id, 1, result_ttl_ms=60_000))
    for name in SUBKEYS:
        scene.execute("DEL", f"{scene.keys.job(root.id)}:{name}")
    again_changes_nothing(scene, root)


def test_re_added_parent_counts_children_that_finished_while_it_was_removed(scene: Scene) -> None:
    done, dead, alive = node(scene), node(scene, dies=OnDeath.IGNORE), node(scene)
    middle = node(scene, node(scene))
    root = begun(scene, done, dead, alive, middle)
    scene.run(admin.remove_job(scene.queue, root.id))
    scene.run(jobs.complete(scene.queue, done.id, 1, result=b"r", result_ttl_ms=60_000))
    die(scene, dead)
    complete(scene, middle.children[0])
    claimed(scene)
    complete(scene, middle)
    assert add(scene, root) == [Admission.ADMITTED, *[Admission.DUPLICATE] * 5]
    assert waits_for(scene, root) == 1
    assert scene.run(flows.children_values(scene.queue, root.id)) == {done.id: b"r", middle.id: b""}
    assert scene.run(flows.ignored_failures(scene.queue, root.id)) == {dead.id: b"boom"}
    complete(scene, alive)
    assert state(scene, root) is State.PENDING


def test_re_added_parent_dies_if_its_child_is_dead(scene: Scene) -> None:
    child = node(scene)
    root = begun(scene, child)
    die(scene, child)
    scene.run(admin.remove_job(scene.queue, root.id))
    assert add(scene, root) == [Admission.ADMITTED, Admission.DUPLICATE]
    assert state(scene, root) is State.DEAD
