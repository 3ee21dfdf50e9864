"""Deleting one job, all pending jobs, or a whole queue (protocol §7)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.conformance.scenarios.flows import add_family
from echomq.conformance.scenarios.operator import dead_job
from echomq.protocol.verbs import admin, admission, jobs, lanes, repeat, result_purge, workers


@scenario("remove_job", "Removal works in any state and frees the deduplication key; a locked job is refused.")
def _remove_job(scene: ScenarioQueue) -> None:
    group = scene.lane("remove")
    dead, active = dead_job(scene), scene.active_job().id
    for job_id in (dead, active, scene.scheduled_job(), scene.job(), scene.job(group=group)):
        scene.run(admin.add_log(scene.queue, job_id, "line"))
        scene.raw("SET", scene.row_key(job_id, ":lock"), "1", "PX", 60_000)
        scene.expect_refused(admin.remove_job(scene.queue, job_id), "EMQLOCK job is locked")
        scene.raw("DEL", scene.row_key(job_id, ":lock"))
        scene.raw("SET", scene.key("de:k"), job_id)
        scene.expect("the reply to remove", scene.run(admin.remove_job(scene.queue, job_id, dedup="k")), True)
        gone = [scene.row_key(job_id), scene.row_key(job_id, ":logs"), scene.key("de:k")]
        scene.expect("the number of the job's keys that still exist", scene.raw("EXISTS", *gone), 0)
        scene.expect("the sets that contain the job", scene.places(job_id), [])
    scene.expect("the lane ring", scene.ring(), [])
    scene.expect("the reply for a missing job", scene.run(admin.remove_job(scene.queue, dead)), False)


@scenario("purge_results", "Purging a result frees its own id, and leaves the copy that a waiting parent has.")
def _purge_results(scene: ScenarioQueue) -> None:
    def complete_next() -> str:
        job = scene.claim()
        scene.run(jobs.complete(scene.queue, job.id, job.token, result=b"r", result_ttl_ms=FAR_MS))
        return job.id

    scene.run(admission.admit(scene.queue, scene.mint(), b"p", own_id="done"))
    done = complete_next()
    parent, (child,) = add_family(scene)
    complete_next()
    scene.run(admission.admit(scene.queue, scene.mint(), b"p", own_id="live", delay_ms=FAR_MS))
    copy = ("HGET", scene.row_key(parent, ":processed"), child)
    scene.expect(
        "the number of results purged", scene.run(result_purge.purge_results(scene.queue, [done, child, parent])), 2
    )
    scene.expect(
        "the number of results left", scene.raw("EXISTS", *(scene.row_key(i, ":result") for i in (done, child))), 0
    )
    scene.expect("the waiting parent's copy of the result", scene.raw(*copy), b"r")
    scene.run(result_purge.purge_own_ids(scene.queue, ["done", "live"]))
    scene.expect(
        "whether each own id still exists",
        [scene.raw("EXISTS", scene.key(f"id:{text}")) for text in ("done", "live")],
        [0, 1],
    )
    complete_next()
    scene.run(result_purge.purge_results(scene.queue, [parent]))
    scene.expect("the purged parent's copy of the result", scene.raw(*copy), None)


@scenario("dedup_release", "Removal keeps a deduplication key that belongs to another job.")
def _dedup_release(scene: ScenarioQueue) -> None:
    job_id, other = scene.job(), scene.job()
    scene.raw("SET", scene.key("de:k"), other)
    scene.run(admin.remove_job(scene.queue, job_id, dedup="k"))
    scene.expect("the deduplication key", scene.raw("GET", scene.key("de:k")), other.encode())


@scenario(
    "drain",
    "Drain deletes pending jobs without a lane, and scheduled jobs if asked; active jobs, lanes and schedules are "
    "kept.",
)
def _drain(scene: ScenarioQueue) -> None:
    active = scene.active_job().id
    ids = scene.jobs(3)
    scene.run(admin.add_log(scene.queue, ids[0], "line"))
    later = scene.scheduled_job()
    grouped = scene.job(group=scene.lane("stays"))
    scene.key("repeat:tick")
    scene.run(repeat.register(scene.queue, "tick", every_ms=60_000, template=b"t", first_run_ms=2**52))
    scene.expect("the number of jobs drained", scene.run(admin.drain(scene.queue, budget=2)), 3)
    scene.expect(
        "the number of rows and logs left",
        scene.raw("EXISTS", *(scene.row_key(i, s) for i in ids for s in ("", ":logs"))),
        0,
    )
    scene.expect_state(later, "scheduled", "schedule")
    scene.expect("the number drained, including scheduled jobs", scene.run(admin.drain(scene.queue, scheduled=True)), 1)
    scene.expect("the scheduled job's row", scene.row(later), {})
    scene.expect_state(active, "active", "active")
    scene.expect_state(grouped, "pending", "lane")
    scene.expect("the repeat set", scene.members(scene.keys.repeat), ["tick"])


@scenario(
    "obliterate", "Obliterate is refused unless the queue is paused and idle; with force, it also deletes active jobs."
)
def _obliterate(scene: ScenarioQueue) -> None:
    scene.active_job()
    scene.jobs(3)
    scene.expect_refused(scene.next_call(admin.obliterate(scene.queue)), "EMQSTATE not paused")
    scene.run(admin.pause_queue(scene.queue))
    scene.expect_refused(scene.next_call(admin.obliterate(scene.queue)), "EMQSTATE active jobs present")
    scene.run(admin.obliterate(scene.queue, force=True))
    scene.expect("the remaining keys", scene.existing_keys(), [])


@scenario("obliterate_bounded", "One obliterate call deletes no more than its budget, and reports that more remains.")
def _obliterate_bounded(scene: ScenarioQueue) -> None:
    scene.jobs(25)
    scene.run(admin.pause_queue(scene.queue))
    step = scene.next_call(admin.obliterate(scene.queue, budget=10))
    scene.expect("the reply to obliterate", scene.run(step), 1)
    scene.expect_between(
        "the number of jobs left after one call with a budget of 10", scene.raw("ZCARD", scene.keys.pending), 15, 24
    )
    scene.expect("whether the queue is still paused", scene.raw("HEXISTS", scene.keys.meta, "paused"), 1)
    scene.run(admin.obliterate(scene.queue, budget=10))
    scene.expect("the remaining keys", scene.existing_keys(), [])


@scenario(
    "obliterate_grouped",
    "Obliterate deletes the jobs of every lane, whether it is on the ring, paused, limited, weighted or named.",
)
def _obliterate_grouped(scene: ScenarioQueue) -> None:
    ringed, paused, limited, weighted, named = (scene.lane(text) for text in ("r", "p", "l", "w", "n"))
    for group in (ringed, paused, limited, weighted):
        scene.jobs(2, group=group)
    scene.run(lanes.pause(scene.queue, paused))
    scene.run(lanes.limit(scene.queue, limited, 1))
    scene.run(lanes.weight(scene.queue, weighted, 5))
    scene.run(admission.admit(scene.queue, scene.mint(), b"p", group=named, lane_text="n"))
    for _ in range(5):
        scene.claim()
    scene.raw("LREM", scene.keys.ring, 0, weighted)
    scene.raw("LREM", scene.keys.ring, 0, named)
    scene.run(admin.pause_queue(scene.queue))
    scene.run(admin.obliterate(scene.queue, force=True))
    scene.expect("the remaining keys", scene.existing_keys(), [])


@scenario(
    "obliterate_all", "Obliterate leaves no subkeys, no outbox and none of the keys that EchoMQ adds to the protocol."
)
def _obliterate_all(scene: ScenarioQueue) -> None:
    running = scene.active_job()
    scene.run(workers.keep_leases(scene.queue, [(running.id, running.token)]))
    scene.run(admin.add_log(scene.queue, running.id, "line"))
    dead_job(scene)
    scene.scheduled_job()
    parent, (child,) = add_family(scene)
    scene.raw("HSET", scene.row_key(parent, ":processed"), child, "r")
    scene.run(admission.admit(scene.queue, scene.mint(), b"p", dedup=admission.Dedup("k")))
    for name in ("de:k", "repeat:tick", "cron:tock"):
        scene.key(name)
    scene.run(repeat.register(scene.queue, "tick", every_ms=60_000, template=b"t", first_run_ms=2**52))
    scene.raw("ZADD", scene.keys.cron, 2**52, "tock")
    scene.raw("HSET", scene.key("cron:tock"), "expression", "@daily")
    scene.raw("SET", scene.keys.limiter, "1", "PX", 60_000)
    scene.raw("RPUSH", scene.keys.outbox, "x")
    scene.raw("RPUSH", scene.keys.rejected, "x")
    scene.raw("SET", scene.key("turn"), "1")
    scene.raw("RPUSH", scene.key("metrics:completed:data"), "1")
    scene.run(workers.beat(scene.queue, "w", b"{}"))
    scene.run(admin.set_ceiling(scene.queue, 9))
    scene.run(admin.pause_queue(scene.queue))
    scene.run(admin.obliterate(scene.queue, force=True))
    scene.expect("the remaining keys", scene.existing_keys(), [])
    scene.expect("the reply to a later claim", scene.run(jobs.claim(scene.queue)), None)
