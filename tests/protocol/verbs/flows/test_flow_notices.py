"""No parent waits for a child that was deleted from another queue (protocol §8)."""

from __future__ import annotations

import pytest

from echomq.protocol.errors import ServerError, StateError
from echomq.protocol.replies import State
from echomq.protocol.verbs import admin, flows
from echomq.protocol.verbs.flow_notices import deliver_outbox
from echomq.protocol.verbs.flows import OnDeath
from support.call_runner import Scene
from support.flow_scenes import add, add_in_part, begun, beside, claimed, die, finish, node, outbox, state, work_off


def obliterate(scene: Scene) -> None:
    scene.run(admin.pause_queue(scene.queue))
    scene.finish(admin.obliterate(scene.queue, force=True))
    assert scene.execute("KEYS", f"{scene.keys.base}*") == []


def test_an_obliterated_child_counts_as_dead_in_any_state(scene: Scene) -> None:
    gone, below = beside(scene, "gone"), beside(scene, "below")
    dead = node(gone)
    retried = begun(scene, dead, at=gone)
    die(gone, dead)
    scene.finish(deliver_outbox(gone.queue))
    scene.run(admin.reprocess_job(scene.queue, retried.id))
    active = begun(scene, node(gone), at=gone)
    others = [node(scene, child) for child in (node(gone), node(gone, node(gone)), node(gone, node(below)))]
    lenient = node(scene, *(node(gone, dies=OnDeath.IGNORE) for _ in range(150)))
    above = node(below, node(scene, node(gone)))
    for root in (*others, lenient, above):
        add(scene, root)
    obliterate(gone)
    assert {state(scene, root) for root in (retried, active, *others, above)} == {State.DEAD}
    assert state(scene, lenient) is State.PENDING
    assert scene.row(active.id)[b"last_error"].decode() == f"child {active.children[0].id} failed: obliterated"


def test_obliterate_delivers_queued_child_results_to_the_parent(scene: Scene) -> None:
    gone = beside(scene, "gone")
    child = node(gone)
    root = begun(scene, child, at=gone)
    finish(gone, child, b"r")
    obliterate(gone)
    assert state(scene, root) is State.PENDING
    assert scene.run(flows.children_values(scene.queue, root.id)) == {child.id: b"r"}


def test_obliterating_the_root_queue_of_an_interrupted_flow_leaves_no_parent_waiting(scene: Scene) -> None:
    gone = beside(scene, "gone")
    runs, dies = node(scene, node(scene)), node(scene, node(gone))
    add_in_part(scene, node(gone, runs, dies), 2)
    obliterate(gone)
    assert (work_off(scene), state(scene, dies)) == ([runs.children[0].id, runs.id], State.DEAD)


def test_refused_parent_notice_is_kept_and_does_not_block_other_notices(scene: Scene) -> None:
    gone = beside(scene, "gone")
    broken, sound = node(scene, node(gone)), node(scene, node(gone))
    add(scene, broken)
    add(scene, sound)
    scene.execute("SET", f"{scene.keys.job(broken.id)}:failed", "x")
    with pytest.raises(ServerError, match=f"{broken.id}.*WRONGTYPE"):
        obliterate(gone)
    assert (len(outbox(gone)), state(scene, sound)) == (1, State.DEAD)
    scene.execute("DEL", f"{scene.keys.job(broken.id)}:failed")
    obliterate(gone)
    assert state(scene, broken) is State.DEAD


@pytest.mark.parametrize("marked", [True, False], ids=["now", "by an earlier version"])
def test_parent_of_a_deleted_child_cannot_be_retried(scene: Scene, marked: bool) -> None:
    gone = beside(scene, "gone")
    root = node(scene, node(gone))
    add(scene, root)
    scene.finish(admin.drain(gone.queue))
    scene.finish(deliver_outbox(gone.queue))
    if not marked:
        scene.execute("HDEL", scene.keys.job(root.id), "deleted_child")
    refusal = scene.refusal(admin.reprocess_job(scene.queue, root.id))
    assert (type(refusal), refusal.reply) == (StateError, f"EMQSTATE {root.children[0].id} is a deleted child")


def test_child_whose_error_is_the_word_removed_is_not_mistaken_for_a_deleted_child(scene: Scene) -> None:
    child = node(scene)
    root = begun(scene, child)
    die(scene, child, "removed")
    for each in (root, child):
        assert scene.run(admin.reprocess_job(scene.queue, each.id))
    assert list(claimed(scene)) == [child.id]


def test_parent_of_a_deleted_child_cannot_be_retried_after_a_stale_notice(scene: Scene) -> None:
    other = beside(scene, "other")
    again, deleted = node(other), node(scene)
    root = node(scene, again, deleted)
    add(scene, root)
    other.run(admin.remove_job(other.queue, again.id))
    (late,) = outbox(other)
    scene.finish(deliver_outbox(other.queue))
    scene.run(admin.remove_job(scene.queue, root.id))
    add(scene, root)
    scene.run(admin.remove_job(scene.queue, deleted.id))
    scene.run(flows.deliver(late))
    claimed(other)
    finish(other, again, b"r")
    scene.finish(deliver_outbox(other.queue))
    assert isinstance(scene.refusal(admin.reprocess_job(scene.queue, root.id)), StateError)
