"""Claiming one job or many, and the invalid jobs that a claim must never return (protocol §5, §12.3)."""

from __future__ import annotations

from itertools import pairwise

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import jobs, lanes
from echomq.protocol.verbs.jobs import LEASE_MS


@scenario(
    "claim", "A claim makes the lowest id active, returns token 1 and the payload, and leases it by the server's clock."
)
def _claim(scene: ScenarioQueue) -> None:
    first, second = scene.jobs(2, b"body")
    before = scene.now_ms()
    claimed = scene.run(jobs.claim(scene.queue))
    scene.expect("the reply to a claim", claimed, Claimed(first, b"body", 1, 0, 0))
    scene.expect("the job's row", scene.row(first), {"state": b"active", "attempts": b"1", "payload": b"body"})
    scene.expect_state(first, "active", "active")
    scene.expect_between(
        "the lease deadline", scene.score("active", first), before + LEASE_MS, scene.now_ms() + LEASE_MS
    )
    scene.expect("the pending set", scene.members(scene.keys.pending), [second])


@scenario("claim_empty", "A claim on an empty queue returns nothing and creates no key.")
def _claim_empty(scene: ScenarioQueue) -> None:
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the lane claim", scene.run(lanes.claim(scene.queue)), None)
    scene.expect("the reply to a claim of 10 jobs", scene.run(jobs.claim_many(scene.queue, 10)).jobs, ())
    scene.expect("the queue's keys", scene.existing_keys(), [])


@scenario("claim_ghost", "A claim drops an id without a row, creates nothing for it, and takes the next.", strays=True)
def _claim_ghost(scene: ScenarioQueue) -> None:
    ghosts = scene.mint_many(3)
    for ghost in ghosts:
        scene.raw("ZADD", scene.keys.pending, 0, ghost)
    real = scene.job()
    scene.expect("the claimed id", scene.claim().id, real)
    scene.expect("the pending set", scene.members(scene.keys.pending), [])
    scene.expect("the rows of the missing jobs", [scene.row(ghost) for ghost in ghosts], [{}, {}, {}])
    no_hash, real = scene.mint_many(2)
    scene.raw("SET", scene.row_key(no_hash), "a string")
    scene.raw("ZADD", scene.keys.pending, 0, no_hash)
    scene.run(jobs.enqueue(scene.queue, real, b"p"))
    scene.expect("the id claimed after a row that is not a hash", scene.claim().id, real)
    scene.raw("DEL", scene.row_key(no_hash))
    group = scene.lane("ghost")
    in_lane = scene.job(group=group)
    scene.raw("ZADD", scene.keys.lane(group), 0, ghosts[0])
    scene.expect("the id claimed from the lane", scene.claim().id, in_lane)
    scene.expect("the jobs in the lane", scene.members(scene.keys.lane(group)), [])
    scene.expect("the row of a missing job", scene.row(ghosts[0]), {})


@scenario("ghosts_elsewhere", "Any verb that finds an id without a row drops it and creates no job.", strays=True)
def _ghosts(scene: ScenarioQueue) -> None:
    def keys_left() -> list[str]:
        return [name for name in scene.existing_keys() if name != "missing"]  # an outdated native module has no count

    ghost = scene.mint()
    for verb, call in (("sweep", jobs.sweep(scene.queue, max_stalled=1)), ("reap", jobs.reap(scene.queue))):
        scene.raw("ZADD", scene.keys.active, 1_000, ghost)
        scene.run(call)
        scene.expect(f"the keys left by {verb}", keys_left(), [])
    scene.raw("ZADD", scene.keys.active, scene.now_ms() + LEASE_MS, ghost)
    scene.run(jobs.complete(scene.queue, ghost, 1))
    scene.expect("the keys left by complete", keys_left(), [])
    scene.raw("ZADD", scene.keys.active, scene.now_ms() + LEASE_MS, ghost)
    scene.run(jobs.extend(scene.queue, ghost, 1))
    scene.expect("the keys left by extend", keys_left(), [])


@scenario("claim_payload", "A row without a payload never reaches a handler.")
def _claim_payload(scene: ScenarioQueue) -> None:
    empty, whole = scene.jobs(2)
    scene.raw("HDEL", scene.row_key(empty), "payload")
    scene.expect("the claimed id", scene.claim().id, whole)
    scene.expect("whether the job without a payload is active", "active" in scene.places(empty), False)
    scene.expect("the reply to another claim", scene.run(jobs.claim(scene.queue)), None)


@scenario("claim_batch", "Claiming n jobs at once has the same effect as n single claims, but with one lease deadline.")
def _claim_batch(scene: ScenarioQueue) -> None:
    other = scene.neighbour()
    seen: list[list[tuple[str, str | None]]] = []
    for current in (scene, other):
        names: dict[str, str] = {}
        for text in ("a", "b", "c"):
            for i, job_id in enumerate(current.jobs(3, group=current.lane(text))):
                names[job_id] = f"{text}{i}"
        names |= {job_id: f"flat{i}" for i, job_id in enumerate(current.jobs(4))}
        if current is scene:
            batch = [
                *current.run(jobs.claim_many(current.queue, 7)).jobs,
                *current.run(jobs.claim_many(current.queue, 9)).jobs,
            ]
            scene.expect(
                "whether the claimed jobs share their deadlines",
                len(set(current.zset(current.keys.active).values())) <= 2,
                True,
            )
        else:
            batch = [current.claim() for _ in range(13)]
        seen.append([(names[job.id], job.group) for job in batch])
    scene.expect("the result of a batch claim, compared with single claims", seen[0], seen[1])


@scenario(
    "turn", "Jobs without a lane alternate with the lanes: with L lanes, none waits for more than L other claims."
)
def _turn(scene: ScenarioQueue) -> None:
    names = {scene.lane(text): text for text in ("a", "b", "c")}
    for group in names:
        scene.jobs(6, group=group)
    scene.jobs(6)
    served = [names.get(scene.claim().group or "", "flat") for _ in range(20)]
    for source in ("a", "b", "c", "flat"):
        turns = [-1, *(i for i, served_source in enumerate(served) if served_source == source)]
        gaps = [later - earlier for earlier, later in pairwise(turns)]
        scene.expect_between(f"the number of claims between two turns of {source} in {served}", max(gaps), 1, 4)
