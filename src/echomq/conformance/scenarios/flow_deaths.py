"""How a dead child affects its parent under each policy (protocol §8)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.scenarios.flows import add_family, fail_for_good, finish
from echomq.protocol.verbs import admin, flows, jobs, lanes
from echomq.protocol.verbs.flows import Node, OnDeath


@scenario("flow_fail_parent", "A child's death records its error in :failed, and the parent dies.")
def _flow_fail_parent(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    fail_for_good(scene, a, "it burst")
    scene.expect_state(parent, "dead", "dead")
    scene.expect("the parent's :failed hash", scene.hash(scene.row_key(parent, ":failed")), {a: b"it burst"})
    scene.expect("the failures read from the parent", scene.run(flows.failures(scene.queue, parent)), {a: b"it burst"})
    scene.expect("whether the parent's error names the child", a in str(scene.field(parent, "last_error")), True)
    scene.expect_state(b, "pending", "pending")
    scene.expect("the failed counter", scene.count("failed"), 2)


@scenario("flow_ignore_dep", "A child whose death is ignored is recorded in :unsuccessful and counts as done.")
def _flow_ignore_dep(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2, on_death=OnDeath.IGNORE)
    scene.expect("the child's parent_policy field", scene.field(a, "parent_policy"), b"id")
    fail_for_good(scene, a, "never mind")
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect(
        "the parent's :unsuccessful hash", scene.hash(scene.row_key(parent, ":unsuccessful")), {a: b"never mind"}
    )
    finish(scene, b)
    scene.expect_state(parent, "pending", "pending")
    scene.expect(
        "the ignored failures read from the parent",
        scene.run(flows.ignored_failures(scene.queue, parent)),
        {a: b"never mind"},
    )


@scenario(
    "flow_grandchild_fail",
    "A child's death propagates up through every level, until it reaches a level that ignores it.",
)
def _flow_grandchild_fail(scene: ScenarioQueue) -> None:
    for policy in OnDeath:
        root, middle, leaf = scene.mint_many(3)
        low = Node(scene.queue, leaf, b"l")
        scene.run(flows.add(Node(scene.queue, root, b"r", (Node(scene.queue, middle, b"m", (low,), policy),))))
        fail_for_good(scene, leaf)
        scene.expect_state(middle, "dead", "dead")
        if policy is OnDeath.FAIL_PARENT:
            scene.expect_state(root, "dead", "dead")
            scene.expect("the root's :failed hash", list(scene.hash(scene.row_key(root, ":failed"))), [middle])
        else:
            scene.expect_state(root, "pending", "pending")
            scene.expect(
                "the root's :unsuccessful hash", list(scene.hash(scene.row_key(root, ":unsuccessful"))), [middle]
            )


@scenario(
    "flow_first_appearance",
    "A notice about a child already recorded as done, failed or ignored changes nothing.",
)
def _flow_duplicate_notice(scene: ScenarioQueue) -> None:
    for record in (finish, fail_for_good, None):
        policy = OnDeath.IGNORE if record is None else OnDeath.FAIL_PARENT
        parent, (a, b) = add_family(scene, 2, on_death=policy)
        (record or fail_for_good)(scene, a)
        signals = [f"\0fail\0{scene.queue}\0{parent}\0{a}\0{policy_code}\0again" for policy_code in ("fp", "id")]
        if record is not fail_for_good:
            signals.append(f"{scene.queue}\0{parent}\0{a}\0again")
        for signal in signals:
            with scene.expect_unchanged(f"a second notice {signal!r}"):
                scene.run(flows.deliver(signal.encode()))
        scene.run(admin.remove_job(scene.queue, b))
        scene.clear_wakes()


@scenario("flow_child_removed", "A removed, drained or cancelled child counts as dead, and its policy applies.")
def _flow_child_removed(scene: ScenarioQueue) -> None:
    removed, (a, _b) = add_family(scene, 2)
    scene.run(admin.remove_job(scene.queue, a))
    scene.expect_state(removed, "dead", "dead")
    scene.run(admin.drain(scene.queue))
    drained, _ids = add_family(scene)
    scene.expect("the number of jobs drained", scene.run(admin.drain(scene.queue)), 1)
    scene.expect_state(drained, "dead", "dead")
    cancelled, (c,) = add_family(scene)
    scene.run(admin.cancel_job(scene.queue, c))
    scene.expect_state(cancelled, "dead", "dead")
    ignored, (d,) = add_family(scene, on_death=OnDeath.IGNORE)
    scene.run(admin.remove_job(scene.queue, d))
    scene.expect_state(ignored, "pending", "pending")


@scenario("flow_lane_drained", "A child in a drained lane counts as dead, and its policy applies.")
def _flow_lane_drained(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    group = scene.lane("drained")
    scene.raw("ZREM", scene.keys.pending, child)
    scene.raw("HSET", scene.row_key(child), "group", group)
    scene.raw("ZADD", scene.keys.lane(group), 0, child)
    scene.raw("RPUSH", scene.keys.ring, group)
    scene.run(lanes.drain(scene.queue, group))
    scene.expect_state(parent, "dead", "dead")


@scenario("flow_parent_removed", "Removing a waiting parent deletes its subkeys; later notices to it are dropped.")
def _flow_parent_removed(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    finish(scene, a, b"r")
    scene.expect("the reply to remove", scene.run(admin.remove_job(scene.queue, parent)), True)
    finish(scene, b)
    scene.clear_wakes()
    scene.expect("the remaining keys", scene.existing_keys(), ["metrics:completed"])


@scenario("flow_another_life", "A reprocessed parent waits again, and a reprocessed child counts when it succeeds.")
def _flow_reprocessed(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    fail_for_good(scene, a)
    scene.run(admin.reprocess_job(scene.queue, parent))
    scene.expect_state(parent, "awaiting_children", "")
    finish(scene, b)
    scene.expect_state(parent, "awaiting_children", "")
    scene.run(admin.reprocess_job(scene.queue, a))
    finish(scene, a)
    scene.expect_state(parent, "pending", "pending")
    scene.expect("the token of the parent's next claim", scene.claim().attempts, 1)
    scene.run(jobs.complete(scene.queue, parent, 1))
    scene.expect("the completed counter", scene.count("completed"), 3)
