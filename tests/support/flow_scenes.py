"""Helpers for flow tests: build nodes, finish children, and read a parent's subkeys."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from echomq.protocol.replies import Admission, Claimed, Completion, State
from echomq.protocol.verbs import admin, flows, jobs, metrics
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene

SUBKEYS = ("dependencies", "processed", "failed", "unsuccessful")


def node(scene: Scene, *children: Node, dies: OnDeath = OnDeath.FAIL_PARENT, payload: str = "p") -> Node:
    return Node(scene.queue, scene.mint(), payload, children, dies)


def deep(scene: Scene, levels: int) -> list[Node]:
    """Return the nodes of a flow with one node per level, deepest first."""
    chain = [node(scene)]
    while len(chain) < levels:
        chain.append(node(scene, chain[-1]))
    return chain


def add(scene: Scene, root: Node) -> list[Admission]:
    """Add a flow, and return its admissions in traversal order, parents first."""
    return list(scene.finish(flows.add(root)).values())


def add_in_part(scene: Scene, root: Node, adds: int) -> None:
    """Add part of a flow, as if the sender died after `adds` calls of `flow add`."""
    plan = flows.add(root)
    call = next(plan)
    while adds:
        adds -= call.verb == "flow add"
        answer = scene.run(call)
        if adds:
            call = plan.send(answer)
    plan.close()


def claimed(scene: Scene) -> dict[str, Claimed]:
    return {job.id: job for job in scene.run(jobs.claim_many(scene.queue, 10_000)).jobs}


def begun(scene: Scene, *children: Node, at: Scene | None = None) -> Node:
    """Add a root with these children, and claim all claimable jobs in its queue, or in the queue of `at`."""
    root = node(scene, *children)
    add(scene, root)
    claimed(scene if at is None else at)
    return root


def state(scene: Scene, each: Node) -> State:
    return scene.run(metrics.state(each.queue, each.id))


def waits_for(scene: Scene, each: Node) -> int:
    return scene.run(flows.outstanding(each.queue, each.id))


def complete(scene: Scene, each: Node, token: int = 1, result: bytes = b"") -> None:
    done = jobs.Finished(each.id, token, result)
    assert scene.run(jobs.complete_many(scene.queue, [done])) == (Completion.RETIRED,)


def finish(scene: Scene, each: Node, result: bytes = b"", token: int = 1) -> None:
    """Complete a job whose parent may be in another queue."""
    done = jobs.Finished(each.id, token, result)
    (answer,) = scene.run(jobs.complete_many(scene.queue, [done]))
    assert answer in (Completion.SIGNALLED, Completion.RETIRED)


def die(scene: Scene, each: Node, error: str = "boom", token: int = 1) -> None:
    scene.run(jobs.retry(scene.queue, each.id, token, delay_ms=0, max_attempts=token, error=error))


def subkeys(scene: Scene, each: Node) -> dict[str, int]:
    """The parent's subkeys that exist, with their TTL in ms, -1 for none."""
    ttls = {name: scene.execute("PTTL", f"{scene.keys.job(each.id)}:{name}") for name in SUBKEYS}
    return {name: ttl for name, ttl in ttls.items() if ttl != -2}


def outbox(scene: Scene) -> list[bytes]:
    entries: list[bytes] = scene.execute("LRANGE", scene.keys.outbox, 0, -1)
    return entries


def deliver(scene: Scene) -> int:
    """Deliver every entry in a queue's outbox, as a pump would, and return the count."""
    count = 0
    while entries := scene.run(flows.outbox(scene.queue)):
        for entry in entries:
            scene.run(flows.deliver(entry))
            assert scene.run(flows.settle(scene.queue, entry)) == 1
            count += 1
    return count


def finish_later(scene: Scene) -> None:
    """Finish interrupted flows, as a worker does once their senders' deadline has passed."""
    for digest in scene.execute("ZRANGE", scene.keys.flow_backups, 0, -1):
        overdue = "#!lua flags=allow-oom\nreturn redis.call('ZADD', KEYS[1], 0, ARGV[1])"
        scene.execute("EVAL", overdue, 1, scene.keys.flow_backups, digest)
    scene.finish(flows.finish_interrupted(scene.queue))


def work_off(*scenes: Scene) -> list[str]:
    """Complete all that becomes claimable in these queues, and return the ids in order."""
    ran: list[str] = []
    for scene in scenes * 4:
        while taken := claimed(scene):
            scene.run(jobs.complete_many(scene.queue, [jobs.Finished(each, 1, each) for each in taken]))
            ran += taken
        for entry in scene.run(flows.outbox(scene.queue, limit=1000)):
            scene.run(flows.deliver(entry))
            scene.run(flows.settle(scene.queue, entry))
    return ran


def everything(scene: Scene) -> dict[bytes, Any]:
    """Return all queue keys on the server except `wake` and `turn`."""
    return {key: value for key, value in scene.dump().items() if not key.endswith((b":wake", b":turn"))}


def beside(scene: Scene, name: str) -> Scene:
    """Return a scene for another queue that shares this scene's minter."""
    other = Scene(scene.runner, scene.queue + name)
    other.minter, other.mint = scene.minter, scene.mint
    return other


DEATHS: dict[str, Callable[[Scene, Node], Any]] = {
    "retry": die,
    "stalled": lambda scene, child: (scene.lapse(child.id), scene.run(jobs.sweep(scene.queue))),
    "removed": lambda scene, child: scene.run(admin.remove_job(scene.queue, child.id)),
    "cancelled": lambda scene, child: (
        scene.run(jobs.release(scene.queue, child.id, 1)),
        scene.run(admin.cancel_job(scene.queue, child.id)),
    ),
    "cancelled in hand": lambda scene, child: (
        scene.run(admin.cancel_job(scene.queue, child.id)),
        scene.run(jobs.release(scene.queue, child.id, 1)),
        scene.run(jobs.claim(scene.queue)),
    ),
    "payload missing": lambda scene, child: (
        scene.run(jobs.release(scene.queue, child.id, 1)),
        scene.execute("HDEL", scene.keys.job(child.id), "payload"),
        scene.run(jobs.claim(scene.queue)),
    ),
    "drained": lambda scene, child: (
        scene.run(jobs.release(scene.queue, child.id, 1)),
        scene.finish(admin.drain(scene.queue)),
    ),
    "drained from the schedule": lambda scene, child: (
        scene.run(jobs.delay(scene.queue, child.id, 1, delay_ms=60_000)),
        scene.finish(admin.drain(scene.queue, scheduled=True)),
    ),
}
"""The ways in which an active child can die."""
