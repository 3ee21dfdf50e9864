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
        scene.expect("removed", scene.run(admin.remove_job(scene.queue, job_id, dedup="k")), True)
        gone = [scene.row_key(job_id), scene.row_key(job_id, ":logs"), scene.key("de:k")]
        scene.expect("row, logs and key", scene.raw("EXISTS", *gone), 0)
        scene.expect("its places", scene.places(job_id), [])
    scene.expect("the ring", scene.ring(), [])
    scene.expect("without a row", scene.run(admin.remove_job(scene.queue, dead)), False)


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
    scene.expect("purged", scene.run(result_purge.purge_results(scene.queue, [done, child, parent])), 2)
    scene.expect("the results", scene.raw("EXISTS", *(scene.row_key(i, ":result") for i in (done, child))), 0)
    scene.expect("the waiting parent's copy", scene.raw(*copy), b"r")
    scene.run(result_purge.purge_own_ids(scene.queue, ["done", "live"]))
    scene.expect("the own ids", [scene.raw("EXISTS", scene.key(f"id:{text}")) for text in ("done", "live")], [0, 1])
    complete_next()
    scene.run(result_purge.purge_results(scene.queue, [parent]))
    scene.expect("the purged parent's copy", scene.raw(*copy), b"!expired")


@scenario("dedup_release", "Removal leaves a deduplication key that names another job.")
def _dedup_release(scene: ScenarioQueue) -> None:
    job_id, other = scene.job(), scene.job()
    scene.raw("SET", scene.key("de:k"), other)
    scene.run(admin.remove_job(scene.queue, job_id, dedup="k"))
    scene.expect("the key", scene.raw("GET", scene.key("de:k")), other.encode())


@scenario(
    "drain", "Drain deletes flat pending jobs, and scheduled ones if asked; active jobs, lanes and schedules stay."
)
def _drain(scene: ScenarioQueue) -> None:
    active = scene.active_job().id
    ids = scene.jobs(3)
    scene.run(admin.add_log(scene.queue, ids[0], "line"))
    later = scene.scheduled_job()
    grouped = scene.job(group=scene.lane("stays"))
    scene.key("repeat:tick")
    scene.run(repeat.register(scene.queue, "tick", every_ms=60_000, template=b"t", first_run_ms=2**52))
    scene.expect("drained", scene.run(admin.drain(scene.queue, budget=2)), 3)
    scene.expect("rows and logs", scene.raw("EXISTS", *(scene.row_key(i, s) for i in ids for s in ("", ":logs"))), 0)
    scene.expect_state(later, "scheduled", "schedule")
    scene.expect("drained with the schedule", scene.run(admin.drain(scene.queue, scheduled=True)), 1)
    scene.expect("the scheduled row", scene.row(later), {})
    scene.expect_state(active, "active", "active")
    scene.expect_state(grouped, "pending", "lane")
    scene.expect("the schedule", scene.members(scene.keys.repeat), ["tick"])


@scenario("obliterate", "Obliterate is refused unless the queue is paused and idle; force takes active jobs, too.")
def _obliterate(scene: ScenarioQueue) -> None:
    scene.active_job()
    scene.jobs(3)
    scene.expect_refused(scene.next_call(admin.obliterate(scene.queue)), "EMQSTATE not paused")
    scene.run(admin.pause_queue(scene.queue))
    scene.expect_refused(scene.next_call(admin.obliterate(scene.queue)), "EMQSTATE active jobs present")
    scene.run(admin.obliterate(scene.queue, force=True))
    scene.expect("the keys left", scene.existing_keys(), [])


@scenario("obliterate_bounded", "One obliterate call deletes no more than its budget, and reports that more remains.")
def _obliterate_bounded(scene: ScenarioQueue) -> None:
    scene.jobs(25)
    scene.run(admin.pause_queue(scene.queue))
    step = scene.next_call(admin.obliterate(scene.queue, budget=10))
    scene.expect("the answer", scene.run(step), 1)
    scene.expect_between("left after one call of 10", scene.raw("ZCARD", scene.keys.pending), 15, 24)
    scene.expect("still paused", scene.raw("HEXISTS", scene.keys.meta, "paused"), 1)
    scene.run(admin.obliterate(scene.queue, budget=10))
    scene.expect("the keys left", scene.existing_keys(), [])


@scenario("obliterate_grouped", "No row of any lane is left: on the ring, paused, limited, weighted or named by text.")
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
    scene.expect("the keys left", scene.existing_keys(), [])


@scenario("obliterate_all", "Obliterate leaves no subkey, no outbox and none of our own keys.")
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
    scene.expect("the keys left", scene.existing_keys(), [])
    scene.expect("a claim afterwards", scene.run(jobs.claim(scene.queue)), None)
