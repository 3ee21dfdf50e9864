"""Deaths in a flow of one queue (protocol §8): by their policy, up through every level, and reprocessing."""

from __future__ import annotations

from itertools import pairwise

import pytest

from echomq.protocol.replies import State
from echomq.protocol.verbs import admin, flows, jobs, metrics
from echomq.protocol.verbs.admin import purge_dead
from echomq.protocol.verbs.flows import OnDeath
from support.call_runner import Scene
from support.flow_scenes import DEATHS, add, begun, claimed, complete, deep, die, node, state, subkeys, waits_for

# Children that die


@pytest.mark.parametrize("dies", OnDeath)
def test_dead_child_fails_the_parent_or_is_ignored_according_to_on_death(scene: Scene, dies: OnDeath) -> None:
    child, other = node(scene, dies=dies), node(scene)
    root = begun(scene, child, other)
    before = scene.now_ms()
    die(scene, child, error="no\0way")
    if dies is OnDeath.IGNORE:
        assert (state(scene, root), waits_for(scene, root)) == (State.AWAITING_CHILDREN, 1)
        assert scene.run(flows.ignored_failures(scene.queue, root.id)) == {child.id: b"no\0way"}
        complete(scene, other)
        assert state(scene, root) is State.PENDING
    else:
        assert (state(scene, root), waits_for(scene, root)) == (State.DEAD, 2)
        assert scene.run(flows.failures(scene.queue, root.id)) == {child.id: b"no\0way"}
        row = scene.row(root.id)
        assert row[b"last_error"] == f"child {child.id} failed: no\0way".encode()
        assert before <= int(row[b"died_ms"]) <= scene.now_ms()
        assert scene.run(metrics.counts(scene.queue)).failed == 2


def test_child_death_propagates_up_eight_levels(scene: Scene) -> None:
    chain = deep(scene, 8)
    add(scene, chain[-1])
    claimed(scene)
    die(scene, chain[0])
    assert {state(scene, each) for each in chain} == {State.DEAD}
    for below, above in pairwise(chain):
        assert list(scene.run(flows.failures(scene.queue, above.id))) == [below.id]
    assert scene.row(chain[-1].id)[b"last_error"].endswith(b"failed: boom")
    assert scene.run(metrics.counts(scene.queue)).failed == 8


def test_child_death_stops_propagating_at_an_ignore_policy(scene: Scene) -> None:
    leaf = node(scene)
    middle = node(scene, leaf, dies=OnDeath.IGNORE)
    top = node(scene, middle)
    root = begun(scene, top)
    die(scene, leaf)
    states = [state(scene, each) for each in (leaf, middle, top, root)]
    assert states == [State.DEAD, State.DEAD, State.PENDING, State.AWAITING_CHILDREN]


def test_completions_release_parents_up_eight_levels(scene: Scene) -> None:
    chain = deep(scene, 8)
    add(scene, chain[-1])
    for each in chain:
        assert list(claimed(scene)) == [each.id]
        complete(scene, each)
    assert scene.run(metrics.counts(scene.queue)).completed == 8


@pytest.mark.parametrize("how", DEATHS)
@pytest.mark.parametrize("dies", OnDeath)
def test_every_cause_of_child_death_is_reported_to_the_parent(scene: Scene, how: str, dies: OnDeath) -> None:
    child, other = node(scene, dies=dies), node(scene)
    root = begun(scene, child, other)
    DEATHS[how](scene, child)
    if dies is OnDeath.IGNORE:
        assert (state(scene, root), waits_for(scene, root)) == (State.AWAITING_CHILDREN, 1)
        assert list(scene.run(flows.ignored_failures(scene.queue, root.id))) == [child.id]
    else:
        assert state(scene, root) is State.DEAD
        (error,) = scene.run(flows.failures(scene.queue, root.id)).values()
        assert how.split()[0].encode() in error or how in ("retry", "drained from the schedule")


# One child, one count


def test_ignored_dead_child_is_not_counted_again_when_its_retry_succeeds(scene: Scene) -> None:
    child, other = node(scene, dies=OnDeath.IGNORE), node(scene)
    root = begun(scene, child, other)
    die(scene, child)
    scene.run(admin.reprocess_job(scene.queue, child.id))
    claimed(scene)
    complete(scene, child, token=2)
    assert (waits_for(scene, root), state(scene, root)) == (1, State.AWAITING_CHILDREN)
    assert scene.run(flows.children_values(scene.queue, root.id)) == {}


def test_retried_parent_waits_until_its_failed_child_succeeds(scene: Scene) -> None:
    child, other = node(scene), node(scene)
    root = begun(scene, child, other)
    die(scene, child)
    complete(scene, other)
    assert scene.run(admin.reprocess_job(scene.queue, root.id)) is True
    assert (state(scene, root), waits_for(scene, root)) == (State.AWAITING_CHILDREN, 1)
    assert b"last_error" not in scene.row(root.id)
    scene.run(admin.reprocess_job(scene.queue, child.id))
    claimed(scene)
    complete(scene, child, token=2, result=b"r")
    assert state(scene, root) is State.PENDING
    assert scene.run(flows.failures(scene.queue, root.id)) == {}
    assert scene.run(flows.children_values(scene.queue, root.id)) == {child.id: b"r", other.id: b""}


def test_dead_parent_stays_dead_but_keeps_counting_completed_children(scene: Scene) -> None:
    child, other = node(scene), node(scene)
    root = begun(scene, child, other)
    die(scene, child)
    scene.run(admin.reprocess_job(scene.queue, child.id))
    claimed(scene)
    complete(scene, child, token=2)
    complete(scene, other)
    assert (state(scene, root), waits_for(scene, root)) == (State.DEAD, 0)
    scene.run(admin.reprocess_job(scene.queue, root.id))
    assert (state(scene, root), scene.places(root.id)) == (State.PENDING, ["pending"])


def test_retried_child_that_dies_again_fails_the_retried_parent(scene: Scene) -> None:
    child = node(scene)
    root = begun(scene, child)
    die(scene, child, error="first")
    scene.run(admin.reprocess_job(scene.queue, root.id))
    scene.run(admin.reprocess_job(scene.queue, child.id))
    claimed(scene)
    die(scene, child, token=2, error="second")
    assert state(scene, root) is State.DEAD
    assert scene.run(flows.failures(scene.queue, root.id)) == {child.id: b"second"}


@pytest.mark.parametrize("how", ["removed", "purged", "purged by hand"])
def test_deleting_a_dead_child_keeps_its_failure_on_the_parent(scene: Scene, how: str) -> None:
    child = node(scene)
    root = begun(scene, child)
    die(scene, child)
    if how == "removed":
        scene.run(admin.remove_job(scene.queue, child.id))
    elif how == "purged by hand":
        scene.run(purge_dead(scene.queue, [child.id]))
    else:
        scene.run(admin.set_retention(scene.queue, dead_max=1, dead_age_ms=None))
        scene.run(admin.retain(scene.queue))
    assert state(scene, child) is State.ABSENT
    assert scene.run(flows.failures(scene.queue, root.id)) == {child.id: b"boom"}
    assert scene.run(metrics.counts(scene.queue)).failed == 2


@pytest.mark.parametrize("how", ["removed", "purged", "purged by hand"])
def test_deleting_a_dead_child_fails_its_retried_parent(scene: Scene, how: str) -> None:
    child = node(scene)
    root = begun(scene, child)
    die(scene, child)
    scene.run(admin.reprocess_job(scene.queue, root.id))
    if how == "removed":
        scene.run(admin.remove_job(scene.queue, child.id))
    elif how == "purged by hand":
        scene.run(purge_dead(scene.queue, [child.id]))
    else:
        scene.run(admin.set_retention(scene.queue, dead_max=0, dead_age_ms=None))
        scene.run(admin.retain(scene.queue, budget=1))
    assert state(scene, root) is State.DEAD
    assert list(scene.run(flows.failures(scene.queue, root.id)).values()) == [how.split()[0].encode()]


def test_notice_to_a_removed_parent_is_dropped(scene: Scene) -> None:
    children = [node(scene), node(scene), node(scene, dies=OnDeath.IGNORE)]
    root = node(scene, *children)
    add(scene, root)
    assert scene.run(admin.remove_job(scene.queue, root.id)) is True
    assert subkeys(scene, root) == {}
    claimed(scene)
    complete(scene, children[0])
    die(scene, children[1])
    die(scene, children[2])
    assert not [key for key in scene.dump() if root.id.encode() in key]


def test_notice_to_a_job_that_reused_the_parent_id_is_dropped(scene: Scene) -> None:
    child = node(scene)
    root = node(scene, child)
    add(scene, root)
    scene.run(admin.remove_job(scene.queue, root.id))
    scene.run(jobs.enqueue(scene.queue, root.id, b"another"))
    claimed(scene)
    complete(scene, child)
    assert subkeys(scene, root) == {}
    complete(scene, root)


def test_removing_a_waiting_parent_fails_the_grandparent(scene: Scene) -> None:
    middle = node(scene, node(scene))
    root = node(scene, middle)
    add(scene, root)
    scene.run(admin.remove_job(scene.queue, middle.id))
    assert (state(scene, middle), state(scene, root)) == (State.ABSENT, State.DEAD)
    assert scene.run(flows.failures(scene.queue, root.id)) == {middle.id: b"removed"}


def test_cancelling_a_waiting_parent_makes_it_dead_and_its_children_still_run(scene: Scene) -> None:
    child = node(scene)
    root = node(scene, child)
    add(scene, root)
    assert scene.run(admin.cancel_job(scene.queue, root.id)) is admin.Cancellation.DEAD
    claimed(scene)
    complete(scene, child)
    assert (state(scene, root), waits_for(scene, root)) == (State.DEAD, 0)
