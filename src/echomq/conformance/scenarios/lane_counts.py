"""Active counts of lanes (protocol §6).

A lane's count drops whenever one of its jobs stops being active, and a requeued job returns to its own lane.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.call import Call
from echomq.protocol.verbs import admin, jobs, lanes


def _after_expiry(scene: ScenarioQueue, job_id: str, call: Call[Any]) -> Call[Any]:
    scene.expire_leases(job_id)
    return call


@scenario("slot_freed", "Completion, retry, final failure, release, delay, reap and sweep each reopen a full lane.")
def _slot_freed(scene: ScenarioQueue) -> None:
    ways: dict[str, Callable[[str], Call[Any]]] = {
        "complete": lambda i: jobs.complete(scene.queue, i, 1),
        "complete_many": lambda i: jobs.complete_many(scene.queue, [(i, 1)]),
        "retry": lambda i: jobs.retry(scene.queue, i, 1, delay_ms=FAR_MS, max_attempts=9, error="e"),
        "final failure": lambda i: jobs.retry(scene.queue, i, 1, delay_ms=0, max_attempts=1, error="e"),
        "release": lambda i: jobs.release(scene.queue, i, 1),
        "delay": lambda i: jobs.delay(scene.queue, i, 1, delay_ms=FAR_MS),
        "reap": lambda i: _after_expiry(scene, i, jobs.reap(scene.queue)),
        "reap group": lambda i: _after_expiry(scene, i, lanes.reap(scene.queue, scene.lane("reap group"))),
        "sweep": lambda i: _after_expiry(scene, i, jobs.sweep(scene.queue, max_stalled=9)),
        "sweep at the cap": lambda i: _after_expiry(scene, i, jobs.sweep(scene.queue, max_stalled=1)),
        "remove": lambda i: admin.remove_job(scene.queue, i),
    }
    # Schedule an earlier job first. Otherwise a job that is retried or delayed below would become the earliest
    # scheduled job, which pushes an extra wake.
    scene.scheduled_job(delay_ms=FAR_MS // 2)
    for way, call in ways.items():
        group = scene.lane(way)
        scene.run(lanes.limit(scene.queue, group, 1))
        first, second = scene.jobs(2, group=group)
        scene.expect("the claimed job", scene.claim().id, first)
        scene.expect(f"gactive before {way}", scene.hash(scene.keys.gactive), {group: b"1"})
        scene.expect(f"the lane ring before {way}", scene.ring(), [])
        scene.clear_wakes()
        scene.run(call(first))
        scene.expect(f"gactive after {way}", scene.hash(scene.keys.gactive), {})
        scene.expect(f"the lane ring after {way}", scene.ring(), [group])
        scene.expect(f"the number of wakes after {way}", scene.wake_count(), 1)
        scene.run(lanes.drain(scene.queue, group))
        scene.expect(f"the row of the drained job {second}", scene.row(second), {})


@scenario("back_to_lane", "Promote, release, reap, sweep and reprocess return a job to its lane.")
def _back_to_lane(scene: ScenarioQueue) -> None:
    group = scene.lane("back")
    job_id = scene.job(group=group)

    def expect_back_in_lane(way: str, call: Call[Any]) -> None:
        scene.run(call)
        scene.expect(f"the sets that contain the job after {way}", scene.places(job_id), ["lane"])
        scene.expect_state(job_id, "pending", "lane")
        scene.expect(f"the lane ring after {way}", scene.ring(), [group])

    expect_back_in_lane("release", jobs.release(scene.queue, job_id, scene.claim().token))
    scene.run(jobs.retry(scene.queue, job_id, scene.claim().token, delay_ms=FAR_MS, max_attempts=9, error="e"))
    scene.make_due(job_id)
    expect_back_in_lane("promote", jobs.promote(scene.queue))
    scene.claim()
    expect_back_in_lane("reap", _after_expiry(scene, job_id, jobs.reap(scene.queue)))
    scene.claim()
    expect_back_in_lane("sweep", _after_expiry(scene, job_id, jobs.sweep(scene.queue, max_stalled=9)))
    scene.claim()
    scene.stall(job_id, max_stalled=1)
    expect_back_in_lane("reprocessing", admin.reprocess_job(scene.queue, job_id))


@scenario("reassign", "A waiting job can be moved to another lane, and then counts against that lane's limit.")
def _reassign(scene: ScenarioQueue) -> None:
    src, dst = scene.lane("src"), scene.lane("dst")
    scene.run(lanes.limit(scene.queue, dst, 1))
    job_id = scene.job(group=src)
    scene.expect("the reply to moving a job to its own lane", scene.run(lanes.reassign(scene.queue, job_id, src)), 0)
    scene.expect("the reply to moving a job to another lane", scene.run(lanes.reassign(scene.queue, job_id, dst)), 1)
    scene.expect("the job's group field", scene.field(job_id, "group"), dst.encode())
    scene.expect(
        "the jobs in the two lanes", [scene.members(scene.keys.lane(group)) for group in (src, dst)], [[], [job_id]]
    )
    scene.expect("the lane ring", scene.ring(), [dst])
    second = scene.job(group=dst)
    scene.expect("the claimed job", scene.claim().id, job_id)
    scene.expect("the lanes' active counts (gactive)", scene.hash(scene.keys.gactive), {dst: b"1"})
    scene.expect("the reply to a claim at the new lane's limit", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the reply to moving an active job", scene.run(lanes.reassign(scene.queue, job_id, src)), -2)
    flat = scene.job()
    scene.expect("the reply to moving a job without a lane", scene.run(lanes.reassign(scene.queue, flat, src)), -1)
    scene.expect("the reply to moving a missing job", scene.run(lanes.reassign(scene.queue, scene.mint(), src)), -1)
    scene.run(lanes.pause(scene.queue, src))
    scene.run(lanes.reassign(scene.queue, second, src))
    scene.expect("the lane ring after a move to a paused lane", scene.ring(), [])


@scenario("lane_drain", "Draining a lane deletes its waiting jobs; its active jobs and other lanes are untouched.")
def _lane_drain(scene: ScenarioQueue) -> None:
    group, sibling = scene.lane("drained"), scene.lane("sibling")
    running = scene.active_job(group=group).id
    ids = scene.jobs(3, group=group)
    scene.run(admin.add_log(scene.queue, ids[0], "a line"))
    (sibling_job,) = scene.jobs(1, group=sibling)
    flat = scene.job()
    scene.expect("the number of jobs drained", scene.run(lanes.drain(scene.queue, group)), 3)
    scene.expect("the drained jobs' rows", [scene.row(job_id) for job_id in ids], [{}, {}, {}])
    scene.expect("the drained job's log", scene.items(scene.row_key(ids[0], ":logs")), [])
    scene.expect_state(running, "active", "active")
    scene.expect_state(sibling_job, "pending", "lane")
    scene.expect_state(flat, "pending", "pending")
    scene.expect(
        "the lane ring and gactive", (scene.ring(), scene.hash(scene.keys.gactive)), ([sibling], {group: b"1"})
    )
