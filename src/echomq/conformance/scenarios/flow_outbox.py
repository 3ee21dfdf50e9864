"""Flows across queues (protocol §8): the outbox of parent notices, their delivery, and undeliverable entries."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.scenarios.flows import add_family, fail_for_good, finish
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import Admission, Completion
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.audit import audit
from echomq.protocol.verbs.flows import Node, OnDeath


def _add_cross_queue_flow(
    scene: ScenarioQueue, children: int = 1, *, on_death: OnDeath = OnDeath.FAIL_PARENT
) -> tuple[ScenarioQueue, Node, str, list[str]]:
    """Add a flow with the parent in this queue and its children in another."""
    other = scene.neighbour()
    (parent,) = scene.mint_many(1)
    ids = other.mint_many(children)
    nodes = tuple(Node(other.queue, child, b"c", on_death=on_death) for child in ids)
    flow = Node(scene.queue, parent, b"p", nodes)
    scene.run(flows.add(flow))
    return other, flow, parent, ids


def _deliver_outbox(scene: ScenarioQueue) -> int:
    """Deliver the parent notices in the queue's outbox, as a worker would, and return how many there were."""
    entries = scene.run(flows.outbox(scene.queue))
    for entry in entries:
        scene.run(flows.deliver(entry))
        scene.run(flows.settle(scene.queue, entry))
    return len(entries)


@scenario("flow_cross_queue", "A child in another queue leaves a notice in its own outbox, which takes effect once.")
def _flow_cross_queue(scene: ScenarioQueue) -> None:
    other, _flow, parent, (child,) = _add_cross_queue_flow(scene)
    scene.expect("the child's parent_queue field", other.field(child, "parent_queue"), scene.queue.encode())
    finish(other, child, b"a\0b\xff")
    entry = f"{scene.queue}\0{parent}\0{child}\0a\0b".encode() + b"\xff"
    scene.expect("the outbox", other.raw("LRANGE", other.keys.outbox, 0, -1), [entry])
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect("the number of notices delivered", _deliver_outbox(other), 1)
    scene.expect_state(parent, "pending", "pending")
    scene.expect("the parent's :processed hash", scene.hash(scene.row_key(parent, ":processed")), {child: b"a\0b\xff"})
    with scene.expect_unchanged("a second delivery of the notice"):
        scene.run(flows.deliver(entry))
    scene.expect("the outbox after delivery", other.items(other.keys.outbox), [])


@scenario(
    "flow_cross_death", "A dead child in another queue sends a notice with its policy, which is then applied upwards."
)
def _flow_cross_death(scene: ScenarioQueue) -> None:
    other, _flow, parent, (child,) = _add_cross_queue_flow(scene)
    fail_for_good(other, child, "lost\0it")
    entry = f"\0fail\0{scene.queue}\0{parent}\0{child}\0fp\0lost\0it".encode()
    scene.expect("the outbox", other.raw("LRANGE", other.keys.outbox, 0, -1), [entry])
    _deliver_outbox(other)
    scene.expect_state(parent, "dead", "dead")
    scene.expect("the parent's :failed hash", scene.hash(scene.row_key(parent, ":failed")), {child: b"lost\0it"})
    third, _flow, ignoring, (ignored,) = _add_cross_queue_flow(scene, on_death=OnDeath.IGNORE)
    fail_for_good(third, ignored)
    _deliver_outbox(third)
    scene.expect_state(ignoring, "pending", "pending")


@scenario("flow_cross_levels", "Success and failure both propagate up a flow that spans three queues.")
def _flow_cross_levels(scene: ScenarioQueue) -> None:
    low, middle = scene.neighbour(), scene.neighbour()
    for dies in (False, True):
        root, branch, leaf = scene.mint_many(1)[0], middle.mint_many(1)[0], low.mint_many(1)[0]
        tree = Node(scene.queue, root, b"r", (Node(middle.queue, branch, b"m", (Node(low.queue, leaf, b"l"),)),))
        scene.run(flows.add(tree))
        (fail_for_good if dies else finish)(low, leaf)
        _deliver_outbox(low)
        if not dies:
            finish(middle, branch)
        _deliver_outbox(middle)
        place = ("dead", "dead") if dies else ("pending", "pending")
        scene.expect_state(root, *place)


@scenario(
    "flow_cross_readd", "Adding a partly added cross-queue flow again adds the rest; finished children stay finished."
)
def _flow_cross_readd(scene: ScenarioQueue) -> None:
    other, flow, parent, (a, b) = _add_cross_queue_flow(scene, 2)
    other.raw("DEL", other.row_key(b))
    other.raw("ZREM", other.keys.pending, b)
    finish(other, a)
    _deliver_outbox(other)
    verdicts = scene.run(flows.add(flow))
    old, new = Admission.DUPLICATE, Admission.ADMITTED
    scene.expect("the replies", verdicts, {parent: old, a: old, b: new})
    scene.expect("the parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, parent)), 1)
    finish(other, b)
    _deliver_outbox(other)
    scene.expect_state(parent, "pending", "pending")


@scenario(
    "flow_cross_stranger",
    "A cross-queue flow that uses another job's id is refused before any write.",
)
def _flow_cross_id_taken(scene: ScenarioQueue) -> None:
    other = scene.neighbour()
    taken, free = other.job(), other.mint()
    root = Node(scene.queue, scene.mint(), b"p", (Node(other.queue, free, b"c"), Node(other.queue, taken, b"c")))
    with other.expect_unchanged("a flow that uses another job's id"):
        scene.expect_refused(flows.add(root), f"EMQSTATE flow add {taken} not of this flow")


@scenario(
    "flow_late_stranger",
    "If another job takes an id while a flow is being added, the parent waits; adding can resume once it is free.",
)
def _flow_id_taken_during_add(scene: ScenarioQueue) -> None:
    other, parent = scene.neighbour(), scene.mint()
    a, b = other.mint_many(2)
    flow = Node(scene.queue, parent, b"p", (Node(other.queue, a, b"c"), Node(other.queue, b, b"c")))
    plan = flows.add(flow)
    call = scene.next_call(plan)
    while call.subject != a or call.verb != "flow add":
        call = scene.next_call(plan, scene.run(call))
    other.run(jobs.enqueue(other.queue, b, b"another"))
    other.expect_refused(call, f"EMQSTATE flow add {b} not of this flow")
    plan.close()
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect(
        "the jobs reported by the audit", [breach.subject for breach in scene.run(audit(scene.queue))], [parent]
    )
    other.run(admin.remove_job(other.queue, b))
    scene.run(flows.add(flow))
    scene.expect("the problems found once the flow is complete", scene.run(audit(scene.queue)), ())
    for child in (a, b):
        finish(other, child)
    _deliver_outbox(other)
    scene.expect_state(parent, "pending", "pending")


@scenario("outbox_by_value", "When two workers read the same outbox, no entry is lost and the parent is released once.")
def _outbox_by_value(scene: ScenarioQueue) -> None:
    other, _flow, parent, ids = _add_cross_queue_flow(scene, 4)
    for child in ids[:2]:
        finish(other, child)
    first, second = (list(other.run(flows.outbox(other.queue))) for _ in range(2))
    for child in ids[2:]:
        finish(other, child)
    removed: list[int] = []
    for entry in first + second:
        scene.run(flows.deliver(entry))
        removed.append(other.run(flows.settle(other.queue, entry)))
    scene.expect("the number of entries removed by each delivery", removed, [1, 1, 0, 0])
    scene.expect(
        "the entries left in the outbox", [text.split("\0")[2] for text in other.items(other.keys.outbox)], ids[2:]
    )
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect("the parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, parent)), 2)
    scene.expect("the number of remaining notices delivered", _deliver_outbox(other), 2)
    scene.expect_state(parent, "pending", "pending")


@scenario("outbox_own_queue", "A child's parent_queue may be its own queue.")
def _outbox_own_queue(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    scene.raw("HSET", scene.row_key(child), "parent_queue", scene.queue)
    finish(scene, child)
    scene.expect("the number of notices delivered", _deliver_outbox(scene), 1)
    scene.expect_state(parent, "pending", "pending")


@scenario(
    "outbox_rejected",
    "A malformed entry is moved to flow:rejected, which keeps at most 1,000, and never blocks the outbox.",
)
def _outbox_rejected(scene: ScenarioQueue) -> None:
    other, _flow, parent, (child,) = _add_cross_queue_flow(scene)
    junk = [b"", b"junk", b"q\0JOB", b"q\0ORD0KHTOWnGLuC\0x\0y", b"\0fail\0q\0x", b"a b\0%b\0%b\0r" % (b"J" * 14, b"J")]
    for entry in junk:
        other.raw("RPUSH", other.keys.outbox, entry)
    finish(other, child)
    for entry in other.run(flows.outbox(other.queue)):
        try:
            call = flows.deliver(entry)
        except InvalidInputError:
            scene.expect(f"the reply to rejecting {entry!r}", other.run(flows.reject(other.queue, entry)), 1)
        else:
            scene.run(call)
            other.run(flows.settle(other.queue, entry))
    scene.expect_state(parent, "pending", "pending")
    scene.expect("the outbox", other.items(other.keys.outbox), [])
    scene.expect("the rejected entries", other.raw("LRANGE", other.keys.rejected, 0, -1), junk[::-1])
    scene.expect(
        "the reply to rejecting an entry that another worker has removed",
        other.run(flows.reject(other.queue, b"junk")),
        0,
    )
    other.raw("RPUSH", other.keys.rejected, *(["old"] * 1_200))
    other.raw("RPUSH", other.keys.outbox, "one more")
    other.run(flows.reject(other.queue, b"one more"))
    scene.expect("the number of rejected entries kept", other.raw("LLEN", other.keys.rejected), 1_000)
    scene.expect("the newest rejected entry", other.items(other.keys.rejected)[0], "one more")


@scenario("outbox_parent_gone", "A notice to a missing parent is dropped and creates nothing.")
def _outbox_parent_gone(scene: ScenarioQueue) -> None:
    parent, child = scene.mint_many(2)
    for entry in (f"{scene.queue}\0{parent}\0{child}\0r", f"\0fail\0{scene.queue}\0{parent}\0{child}\0fp\0e"):
        scene.run(flows.deliver(entry.encode()))
    scene.expect("the queue's keys", scene.existing_keys(), [])


@scenario("outbox_batch", "A batch of completions reports which jobs left a notice in the outbox.")
def _outbox_batch(scene: ScenarioQueue) -> None:
    other, _flow, _parent, (child,) = _add_cross_queue_flow(scene)
    other.claim()
    plain = other.active_job()
    answers = other.run(jobs.complete_many(other.queue, [(child, 1), (plain.id, 1)]))
    scene.expect("the replies", answers, (Completion.SIGNALLED, Completion.RETIRED))
    scene.expect("the number of notices in the outbox", other.raw("LLEN", other.keys.outbox), 1)
    _deliver_outbox(other)


@scenario(
    "flow_cross_obliterate",
    "Obliterate delivers the outbox, and a parent in another queue treats a deleted child as dead.",
)
def _flow_cross_obliterate(scene: ScenarioQueue) -> None:
    for done in (True, False):
        other, _flow, parent, (child,) = _add_cross_queue_flow(scene)
        if done:
            finish(other, child, b"r")
        scene.run(admin.pause_queue(other.queue))
        scene.run(admin.obliterate(other.queue, unreachable=False))
        scene.expect_state(parent, *(("pending", "pending") if done else ("dead", "dead")))
