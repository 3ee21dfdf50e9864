"""Recovering jobs with expired leases (protocol §5, §6): `reap` requeues them, and `sweep` also counts stalls."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.scenarios.flows import add_family
from echomq.protocol.verbs import jobs, lanes


@scenario("reap", "Reap makes a job with an expired lease pending without counting a stall; live leases stay.")
def _reap(scene: ScenarioQueue) -> None:
    expired, live = scene.active_job(), scene.active_job()
    scene.expire_leases(expired.id)
    scene.expect("the number of leases reaped", scene.run(jobs.reap(scene.queue)), 1)
    scene.expect_state(expired.id, "pending", "pending")
    scene.expect_state(live.id, "active", "active")
    scene.expect("the job's stall count", scene.field(expired.id, "stalled"), None)
    scene.expect("the token of the next claim", scene.claim().attempts, 2)


@scenario("reap_bounded", "A reap returns at most 100 leases.")
def _reap_bounded(scene: ScenarioQueue) -> None:
    ids = scene.jobs(105)
    scene.run(jobs.claim_many(scene.queue, 105))
    scene.expire_leases(*ids)
    scene.expect("the number of leases reaped", [scene.run(jobs.reap(scene.queue)) for _ in range(3)], [100, 5, 0])


@scenario("stalled", "The sweep counts each stall: below the limit the job is recovered, and at the limit it is dead.")
def _stalled(scene: ScenarioQueue) -> None:
    job_id = scene.active_job().id
    live = scene.active_job().id
    swept = scene.stall(job_id, max_stalled=2)
    scene.expect("the recovered jobs and the dead jobs", (swept.recovered, swept.dead), ((job_id,), ()))
    scene.expect_state(job_id, "pending", "pending")
    scene.expect("the job's stall count", scene.field(job_id, "stalled"), b"1")
    running = scene.claim()
    scene.expect("the claimed job and its stall count", (running.id, running.stalled), (job_id, 1))
    swept = scene.stall(job_id, max_stalled=2)
    scene.expect("the recovered jobs and the dead jobs", (swept.recovered, swept.dead), ((), (job_id,)))
    scene.expect_state(job_id, "dead", "dead")
    scene.expect("the job's last error", scene.field(job_id, "last_error"), b"stalled")
    scene.expect("the failed counter", scene.count("failed"), 1)
    scene.expect_state(live, "active", "active")


@scenario("stalled_bounded", "The sweep takes at most its limit, the earliest deadlines first.")
def _stalled_bounded(scene: ScenarioQueue) -> None:
    ids = scene.jobs(3)
    scene.run(jobs.claim_many(scene.queue, 3))
    scene.expire_leases(*ids[::-1])
    swept = scene.run(jobs.sweep(scene.queue, max_stalled=9, limit=2))
    scene.expect("the recovered jobs", swept.recovered, (ids[2], ids[1]))


@scenario(
    "stalled_group",
    "A stalled job returns to its lane or is dead; either way it no longer counts against the lane's limit.",
)
def _stalled_group(scene: ScenarioQueue) -> None:
    group = scene.lane("stalled")
    scene.run(lanes.limit(scene.queue, group, 1))
    job_id, other = scene.jobs(2, group=group)
    for cap, state, place, served in ((9, "pending", "lane", job_id), (1, "dead", "dead", other)):
        scene.expect("the claimed job", scene.claim().id, job_id)
        scene.expect("the lane ring while the lane is at its limit", scene.ring(), [])
        scene.stall(job_id, max_stalled=cap)
        scene.expect_state(job_id, state, place)
        scene.expect("gactive and the lane ring", (scene.hash(scene.keys.gactive), scene.ring()), ({}, [group]))
        scene.expect("the first job in the lane", scene.members(scene.keys.lane(group))[0], served)


@scenario("stalled_flow", "A child that dies from stalling fails its parent.")
def _stalled_flow(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    scene.claim()
    scene.stall(child, max_stalled=1)
    scene.expect_state(child, "dead", "dead")
    scene.expect_state(parent, "dead", "dead")
    scene.expect("the parent's failed children", scene.hash(scene.row_key(parent, ":failed")), {child: b"stalled"})


@scenario("reap_group", "Reaping a lane recovers only its own jobs, and scans no more leases than its limit.")
def _reap_group(scene: ScenarioQueue) -> None:
    mine, theirs = scene.lane("mine"), scene.lane("theirs")
    flat = scene.active_job().id
    other = scene.active_job(group=theirs).id
    own = scene.active_job(group=mine).id
    scene.expire_leases(flat, other, own)
    scene.expect(
        "the number of leases reaped with a scan limit of 2", scene.run(lanes.reap(scene.queue, mine, scan=2)), 0
    )
    scene.expect("the number of leases reaped", scene.run(lanes.reap(scene.queue, mine)), 1)
    scene.expect_state(own, "pending", "lane")
    scene.expect_state(other, "active", "active")
    scene.expect_state(flat, "active", "active")
    scene.expect("gactive and the lane ring", (list(scene.hash(scene.keys.gactive)), scene.ring()), ([theirs], [mine]))
