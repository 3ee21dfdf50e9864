"""Flows in one queue (protocol §8): waiting parents, fan-in, and adding a flow twice."""

from __future__ import annotations

from contextlib import suppress

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import flows, jobs
from echomq.protocol.verbs.flows import Node, OnDeath

_DAY_MS = 86_400_000


def add_family(
    scene: ScenarioQueue, children: int = 1, *, on_death: OnDeath = OnDeath.FAIL_PARENT
) -> tuple[str, list[str]]:
    """Add a parent and its children to the queue, and return their ids."""
    parent, *ids = scene.mint_many(children + 1)
    nodes = tuple(Node(scene.queue, child, b"c", on_death=on_death) for child in ids)
    scene.run(flows.add(Node(scene.queue, parent, b"p", nodes)))
    return parent, ids


def finish(scene: ScenarioQueue, child: str, result: bytes = b"") -> None:
    """Claim the child, which must be next in line, and complete it."""
    job = scene.claim()
    scene.expect("the claimed child", job.id, child)
    scene.run(jobs.complete(scene.queue, child, job.token, result=result))


def fail_for_good(scene: ScenarioQueue, child: str, error: str = "fatal") -> None:
    """Claim the child, which must be next in line, and fail it without a retry, so that it is dead."""
    job = scene.claim()
    scene.expect("the claimed child", job.id, child)
    scene.run(jobs.retry(scene.queue, child, job.token, delay_ms=0, max_attempts=job.attempts, error=error))


@scenario("flow_add", "A new parent waits in no set, while its children can be claimed.")
def _flow_add(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    scene.expect(
        "the parent's row", scene.row(parent), {"state": b"awaiting_children", "attempts": b"0", "payload": b"p"}
    )
    scene.expect("the sets that contain the parent", scene.places(parent), [])
    scene.expect(
        "the parent's number of unfinished children", scene.raw("GET", scene.row_key(parent, ":dependencies")), b"2"
    )
    row = {"state": b"pending", "attempts": b"0", "payload": b"c", "parent": parent.encode(), "parent_policy": b"fp"}
    scene.expect("the child's row", scene.row(a), row)
    scene.expect("the pending set", scene.members(scene.keys.pending), [a, b])
    scene.expect("the number of wakes", scene.wake_count(), 2)


@scenario(
    "flow_bad", "A parent without a child, a repeated id and a 101st level are refused before anything is written."
)
def _flow_bad(scene: ScenarioQueue) -> None:
    ids = scene.mint_many(101)
    chain = Node(scene.queue, ids[-1], b"p")
    for job_id in ids[-2::-1]:
        chain = Node(scene.queue, job_id, b"p", (chain,))
    twice = Node(scene.queue, ids[1], b"p", (Node(scene.queue, ids[0], b"p"),))
    for root in (Node(scene.queue, ids[0], b"p"), Node(scene.queue, ids[0], b"p", (twice,)), chain):
        with suppress(InvalidInputError):
            scene.run(flows.add(root))
            raise ContractBrokenError("an invalid flow was accepted")
    scene.expect("the queue's keys", scene.existing_keys(), [])


@scenario("flow_fanin", "The last child's completion releases the parent, and each child counts once.")
def _flow_fanin(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    finish(scene, a)
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect("the parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, parent)), 1)
    scene.run(flows.deliver(f"{scene.queue}\0{parent}\0{a}\0".encode()))
    scene.expect(
        "the number of unfinished children after a repeated completion",
        scene.run(flows.outstanding(scene.queue, parent)),
        1,
    )
    scene.clear_wakes()
    finish(scene, b)
    scene.expect_state(parent, "pending", "pending")
    scene.expect("the number of wakes", scene.wake_count(), 1)
    scene.expect("the parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, parent)), 0)
    scene.expect("the next job claimed", scene.claim().id, parent)


@scenario(
    "flow_children_values", "Children's results are stored with the parent by child id, and may contain any bytes."
)
def _flow_children_values(scene: ScenarioQueue) -> None:
    parent, (a, b) = add_family(scene, 2)
    finish(scene, a, b"one\0\xff")
    finish(scene, b)
    scene.expect(
        "the parent's :processed hash", scene.hash(scene.row_key(parent, ":processed")), {a: b"one\0\xff", b: b""}
    )
    scene.expect(
        "the children's results read from the parent",
        scene.run(flows.children_values(scene.queue, parent)),
        {a: b"one\0\xff", b: b""},
    )


@scenario("flow_grandchild", "A flow of three levels is released from the bottom up, one level at a time.")
def _flow_grandchild(scene: ScenarioQueue) -> None:
    root, middle, leaf = scene.mint_many(3)
    tree = Node(scene.queue, root, b"r", (Node(scene.queue, middle, b"m", (Node(scene.queue, leaf, b"l"),)),))
    scene.run(flows.add(tree))
    scene.expect("the pending set", scene.members(scene.keys.pending), [leaf])
    finish(scene, leaf)
    scene.expect_state(middle, "pending", "pending")
    scene.expect_state(root, "awaiting_children", "")
    finish(scene, middle)
    scene.expect_state(root, "pending", "pending")


@scenario("flow_deep", "A flow may be 100 levels deep.")
def _flow_deep(scene: ScenarioQueue) -> None:
    ids = scene.mint_many(100)
    node = Node(scene.queue, ids[-1], b"p")
    for job_id in ids[-2::-1]:
        node = Node(scene.queue, job_id, b"p", (node,))
    scene.run(flows.add(node))
    for job_id in ids[::-1]:
        finish(scene, job_id)
    scene.expect("the completed counter", scene.count("completed"), 100)


@scenario(
    "flow_shared_child", "A child's additional parents are informed by notices, even if they are in its own queue."
)
def _flow_shared_child(scene: ScenarioQueue) -> None:
    first, second, child = scene.mint_many(3)
    below = (Node(scene.queue, child, b"c"),)
    scene.run(
        flows.add_bulk([Node(scene.queue, first, b"p", below), Node(scene.queue, second, b"p", shares_child=True)])
    )
    finish(scene, child)
    scene.expect(
        "each parent's number of unfinished children",
        [scene.run(flows.outstanding(scene.queue, parent_id)) for parent_id in (first, second)],
        [0, 1],
    )
    (notice,) = scene.run(flows.outbox(scene.queue))
    scene.run(flows.deliver(notice))
    scene.run(flows.settle(scene.queue, notice))
    for parent in first, second:
        scene.expect(
            "the parent's completed children", list(scene.run(flows.children_values(scene.queue, parent))), [child]
        )
        finish(scene, parent)


@scenario(
    "flow_add_bulk", "Many flows can be added in a row, and a parent with hundreds of children waits for them all."
)
def _flow_add_bulk(scene: ScenarioQueue) -> None:
    parents = scene.mint_many(3)
    trees = [
        Node(scene.queue, parent, b"p", tuple(Node(scene.queue, i, b"c") for i in scene.mint_many(2)))
        for parent in parents
    ]
    verdicts = scene.run(flows.add_bulk(trees))
    scene.expect(
        "the replies to adding the flows", [set(by_job.values()) for by_job in verdicts], [{Admission.ADMITTED}] * 3
    )
    counts = [scene.run(flows.outstanding(scene.queue, parent)) for parent in parents]
    scene.expect("each parent's number of unfinished children", counts, [2, 2, 2])
    big, ids = add_family(scene, 400)
    scene.expect(
        "the large parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, big)), 400
    )
    claims = scene.run(jobs.claim_many(scene.queue, 500)).jobs
    scene.expect("the number of jobs claimed", len(claims), 406)
    scene.run(jobs.complete_many(scene.queue, [(job.id, job.token) for job in claims]))
    scene.expect("the released parents", scene.members(scene.keys.pending), [*parents, big])
    scene.expect("the number of children recorded", scene.raw("HLEN", scene.row_key(big, ":processed")), len(ids))


@scenario(
    "flow_readd",
    "Adding a flow again leaves its rows unchanged, skips children already recorded, and reports them as duplicates.",
)
def _flow_readd(scene: ScenarioQueue) -> None:
    parent, a, b = scene.mint_many(3)
    flow = Node(scene.queue, parent, b"p", (Node(scene.queue, a, b"a"), Node(scene.queue, b, b"b")))
    verdicts = scene.run(flows.add(flow))
    scene.expect("the replies to the first add", set(verdicts.values()), {Admission.ADMITTED})
    finish(scene, a, b"done")
    with scene.expect_unchanged("adding a flow again"):
        again = scene.run(flows.add(flow))
        scene.expect("the replies to the second add", again, dict.fromkeys((parent, a, b), Admission.DUPLICATE))
    finish(scene, b)
    finish(scene, parent)
    with scene.expect_unchanged("adding a finished flow again"):
        scene.expect(
            "the replies to adding a finished flow", set(scene.run(flows.add(flow)).values()), {Admission.DUPLICATE}
        )


@scenario(
    "flow_stranger",
    "A flow that uses another job's id is refused before any write, and the error names the id.",
)
def _flow_id_taken(scene: ScenarioQueue) -> None:
    alone, middle = scene.job(), scene.job()
    other, (foreign,) = add_family(scene)
    for taken in (alone, foreign, other):
        leaves = (Node(scene.queue, scene.mint(), b"c"), Node(scene.queue, taken, b"c"))
        low = Node(scene.queue, scene.mint(), b"m", leaves)
        scene.expect_refused(
            flows.add(Node(scene.queue, scene.mint(), b"p", (low,))), f"EMQSTATE flow add {taken} not of this flow"
        )
    root = Node(scene.queue, middle, b"p", (Node(scene.queue, scene.mint(), b"c"),))
    scene.expect_refused(flows.add(root), f"EMQSTATE flow add {middle} not a parent")


@scenario(
    "flow_other_children",
    "Adding a parent again with different children is refused, since a new child would release it early.",
)
def _flow_other_children(scene: ScenarioQueue) -> None:
    parent, ids = add_family(scene, 2)
    fresh = [Node(scene.queue, job_id, b"c") for job_id in scene.mint_many(2)]
    existing = [Node(scene.queue, job_id, b"c") for job_id in ids]
    for children in (fresh, fresh[:1], [*existing, *fresh[:1]]):
        root = Node(scene.queue, parent, b"p", tuple(children))
        scene.expect_refused(flows.add(root), f"EMQSTATE flow add {parent} has other children")
    other = scene.neighbour()
    far = Node(scene.queue, parent, b"p", (Node(other.queue, other.mint(), b"c"),))
    scene.expect_refused(flows.add(far), f"EMQSTATE flow add {parent} has other children")
    scene.expect("the other queue's keys", other.existing_keys(), [])


@scenario("flow_readd_taken", "Adding a flow again is safe even if another job has reused a finished child's id.")
def _flow_readd_taken(scene: ScenarioQueue) -> None:
    parent, a, b = scene.mint_many(3)
    flow = Node(scene.queue, parent, b"p", (Node(scene.queue, a, b"a"), Node(scene.queue, b, b"b")))
    scene.run(flows.add(flow))
    finish(scene, a)
    scene.run(jobs.enqueue(scene.queue, a, b"another"))
    with scene.expect_unchanged("adding a flow again"):
        scene.expect("the replies", set(scene.run(flows.add(flow)).values()), {Admission.DUPLICATE})


@scenario("flow_guard", "A finished parent's subkeys expire after one day, and guard against redelivery until then.")
def _flow_guard(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    finish(scene, child, b"r")
    finish(scene, parent)
    scene.expect("the job's row", scene.row(parent), {})
    for subkey in (":processed", ":dependencies"):
        ttl_ms = scene.raw("PTTL", scene.row_key(parent, subkey))
        scene.expect_between(f"the PTTL of {subkey}", ttl_ms, _DAY_MS - 60_000, _DAY_MS)
    with scene.expect_unchanged("a redelivery to a finished parent"):
        scene.run(flows.deliver(f"{scene.queue}\0{parent}\0{child}\0again".encode()))


@scenario("flow_unleased", "A completed child counts with or without a lease, and only a waiting parent is released.")
def _flow_unleased(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    scene.claim()
    scene.expire_leases(child)
    scene.run(jobs.reap(scene.queue))
    scene.run(jobs.complete(scene.queue, child, 1))
    scene.expect_state(parent, "pending", "pending")
    late, (first, second) = add_family(scene, 2)
    scene.expect("the claimed job", scene.claim().id, parent)
    fail_for_good(scene, first)
    scene.expect_state(late, "dead", "dead")
    finish(scene, second)
    scene.expect_state(late, "dead", "dead")


@scenario("flow_retry_delay", "A child that is retried or delayed does not count as finished.")
def _flow_retry(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    scene.run(jobs.retry(scene.queue, child, scene.claim().token, delay_ms=FAR_MS, max_attempts=9, error="e"))
    scene.make_due(child)
    scene.run(jobs.promote(scene.queue))
    scene.run(jobs.delay(scene.queue, child, scene.claim().token, delay_ms=FAR_MS))
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect("the parent's number of unfinished children", scene.run(flows.outstanding(scene.queue, parent)), 1)
