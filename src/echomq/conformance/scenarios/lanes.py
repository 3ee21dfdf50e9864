"""Lanes (protocol §6): round-robin order, pauses, concurrency limits and weights."""

from __future__ import annotations

from hashlib import sha256

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.identity import id_format
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import admission, jobs, lanes


@scenario(
    "lane_mint", "Enqueueing to a lane stores the group in the row, puts the lane on the ring once, and pushes a wake."
)
def _lane_mint(scene: ScenarioQueue) -> None:
    group = scene.lane("mint")
    first = scene.mint()
    verdict = scene.run(lanes.enqueue(scene.queue, first, b"body", group))
    scene.expect("the reply", verdict, Admission.ADMITTED)
    row = {"state": b"pending", "attempts": b"0", "payload": b"body", "group": group.encode()}
    scene.expect("the job's row", scene.row(first), row)
    second = scene.job(group=group)
    scene.expect("the jobs in the lane", scene.zset(scene.keys.lane(group)), {first: 0, second: 0})
    scene.expect("the lane ring", scene.ring(), [group])
    scene.expect("the number of wakes", scene.wake_count(), 2)
    scene.expect("the pending jobs without a lane", scene.members(scene.keys.pending), [])


@scenario("rotate", "Two lanes alternate (a, b, a, b), and each serves its jobs in the order of their ids.")
def _rotate(scene: ScenarioQueue) -> None:
    a, b = scene.lane("a"), scene.lane("b")
    a1, a2 = scene.jobs(2, group=a)
    b1, b2 = scene.jobs(2, group=b)
    claimed = [scene.run(lanes.claim(scene.queue)) for _ in range(4)]
    served = [(job.id, job.group) if job else None for job in claimed]
    scene.expect("the claimed jobs", served, [(a1, a), (b1, b), (a2, a), (b2, b)])
    scene.expect("the lanes' active counts (gactive)", scene.hash(scene.keys.gactive), {a: b"2", b: b"2"})
    scene.expect("the lane ring once all lanes are empty", scene.ring(), [])
    scene.expect("the reply to a claim once all lanes are empty", scene.run(lanes.claim(scene.queue)), None)


@scenario("pause", "A paused lane keeps its backlog and is skipped until it is resumed.")
def _pause(scene: ScenarioQueue) -> None:
    group, other = scene.lane("pause"), scene.lane("other")
    ids = scene.jobs(2, group=group)
    scene.run(lanes.pause(scene.queue, group))
    scene.expect(
        "the set of paused lanes", [member.decode() for member in scene.raw("SMEMBERS", scene.keys.paused)], [group]
    )
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    ids += scene.jobs(1, group=group)
    scene.expect("the paused lane's jobs", scene.members(scene.keys.lane(group)), ids)
    sibling_job = scene.active_job(group=other)
    scene.expect("the lane of the claimed job", sibling_job.group, other)
    scene.clear_wakes()
    scene.run(lanes.resume(scene.queue, group))
    scene.expect("the lane ring and wakes", (scene.ring(), scene.wake_count()), ([group], 3))
    scene.expect("the claimed jobs", [scene.claim().id for _ in ids], ids)


@scenario("limit", "A lane at its limit yields no job until one completes.")
def _limit(scene: ScenarioQueue) -> None:
    group = scene.lane("limit")
    scene.run(lanes.limit(scene.queue, group, 1))
    first, second = scene.jobs(2, group=group)
    scene.expect("the claimed job", scene.claim().id, first)
    scene.expect("the reply to a claim at the lane's limit", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the reply to a lane claim", scene.run(lanes.claim(scene.queue)), None)
    scene.run(jobs.complete(scene.queue, first, 1))
    scene.expect("the lane ring", scene.ring(), [group])
    scene.expect("the job claimed after a completion", scene.claim().id, second)


@scenario(
    "limit_lowered", "Lowering a lane's limit to its active count stops it; raising or lifting the limit restarts it."
)
def _limit_lowered(scene: ScenarioQueue) -> None:
    group = scene.lane("lowered")
    ids = scene.jobs(5, group=group)
    scene.expect("the claimed jobs", [scene.claim().id for _ in range(2)], ids[:2])
    scene.run(lanes.limit(scene.queue, group, 1))
    scene.expect("the lane ring with a limit below the active count", scene.ring(), [])
    scene.run(jobs.complete(scene.queue, ids[0], 1))
    scene.expect("the lane ring while the lane is at its limit", scene.ring(), [])
    scene.clear_wakes()
    scene.run(lanes.limit(scene.queue, group, 3))
    scene.expect("the lane ring and wakes after raising the limit", (scene.ring(), scene.wake_count()), ([group], 2))
    scene.run(lanes.limit(scene.queue, group, None))
    scene.expect("the remaining jobs claimed", [scene.claim().id for _ in range(3)], ids[2:])


@scenario("lane_depth", "A lane's depth counts only its own pending jobs.")
def _lane_depth(scene: ScenarioQueue) -> None:
    a, b = scene.lane("a"), scene.lane("b")
    scene.jobs(3, group=a)
    scene.jobs(1, group=b)
    depths = [scene.run(lanes.depth(scene.queue, group)) for group in (a, b, scene.lane("none"))]
    scene.expect("the lanes' depths", depths, [3, 1, 0])
    scene.claim()
    scene.expect("the lane's depth after a claim", scene.run(lanes.depth(scene.queue, a)), 2)


@scenario("weight", "A weighted claim takes min(weight, depth, limit - active) jobs from one lane, under one deadline.")
def _weight(scene: ScenarioQueue) -> None:
    heavy, light = scene.lane("heavy"), scene.lane("light")
    scene.run(lanes.weight(scene.queue, heavy, 3))
    ids = scene.jobs(5, group=heavy)
    (light_job,) = scene.jobs(1, group=light)
    turns = [[job.id for job in scene.run(lanes.claim_weighted(scene.queue)).jobs] for _ in range(4)]
    scene.expect("the jobs claimed in each turn", turns, [ids[:3], [light_job], ids[3:], []])
    scores = scene.zset(scene.keys.active)
    scene.expect("the number of distinct deadlines in one turn", len({scores[job_id] for job_id in ids[:3]}), 1)
    more = scene.jobs(4, group=heavy)
    scene.run(lanes.limit(scene.queue, heavy, 7))
    last = [job.id for job in scene.run(lanes.claim_weighted(scene.queue)).jobs]
    scene.expect("the jobs claimed up to the lane's limit", last, more[:2])


@scenario(
    "lane_text", "The id of a named lane is LAN plus the first 63 bits of the name's SHA-256; the name is stored."
)
def _lane_text(scene: ScenarioQueue) -> None:
    text = "Ärzte & co"
    number = int.from_bytes(sha256(text.encode()).digest()[:8], "big") >> 1
    group = scene.lane(text)
    scene.expect("the lane's id", group, id_format.encode("LAN", number))
    scene.run(admission.admit(scene.queue, scene.mint(), b"p", group=group, lane_text=text))
    scene.expect("the stored lane names", scene.hash(scene.keys.lanes), {group: text.encode()})
    scene.expect("the lane ring", scene.ring(), [group])


@scenario(
    "ring_strays", "A lane that cannot be served is taken off the ring and the next is tried, for one lap at most."
)
def _ring_strays(scene: ScenarioQueue) -> None:
    empty, paused, full, good = (scene.lane(text) for text in ("empty", "paused", "full", "good"))
    scene.jobs(1, group=paused)
    scene.run(lanes.pause(scene.queue, paused))
    scene.jobs(2, group=full)
    scene.run(lanes.limit(scene.queue, full, 1))
    scene.claim()
    (job_id,) = scene.jobs(1, group=good)
    scene.raw("DEL", scene.keys.ring)
    scene.raw("RPUSH", scene.keys.ring, empty, paused, full, good)
    claimed = scene.run(lanes.claim(scene.queue))
    scene.expect("the claimed job", claimed.id if claimed else None, job_id)
    scene.expect("the lane ring", scene.ring(), [])
    scene.raw("RPUSH", scene.keys.ring, empty, paused, full)
    scene.expect("the reply to a claim when no lane can be served", scene.run(lanes.claim(scene.queue)), None)
    scene.expect("the lane ring after that claim", scene.ring(), [])
