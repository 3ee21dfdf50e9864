"""What a worker may do when its lease has expired but its token is still valid (the table in protocol §5)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.scenarios.flows import add_family
from echomq.conformance.scenarios.settling import by_holder
from echomq.protocol.replies import Completion, RetryReply
from echomq.protocol.verbs import admin, jobs


def _stalled_job(scene: ScenarioQueue, group: str) -> str:
    job = scene.active_job(group=group)
    scene.stall(job.id)
    return job.id


@scenario(
    "holder_after_lapse",
    "A job that is pending again after its lease expired can be completed or retried by its old worker.",
)
def _pending(scene: ScenarioQueue) -> None:
    for group in ("", scene.lane("holder")):
        job_id = _stalled_job(scene, group)
        scene.expect_state(job_id, "pending", "lane" if group else "pending")
        for verb in ("extend", "delay", "release"):
            scene.expect_refused(by_holder(scene, job_id)[verb], f"EMQSTATE {verb} not active")
        scene.expect("the reply to complete", scene.run(by_holder(scene, job_id)["complete"]), Completion.RETIRED)
        scene.expect("the job's row and sets after completion", (scene.row(job_id), scene.places(job_id)), ({}, []))
        job_id = _stalled_job(scene, group)
        scene.expect("the reply to retry", scene.run(by_holder(scene, job_id)["retry"]), RetryReply.SCHEDULED)
        scene.expect_state(job_id, "scheduled", "schedule")
        scene.expect("the job's failure count", scene.field(job_id, "failures"), b"1")
        job_id = _stalled_job(scene, group)
        last_failure = jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="late")
        scene.expect("the reply to retry on the last attempt", scene.run(last_failure), RetryReply.DEAD)
        scene.expect_state(job_id, "dead", "dead")


@scenario("holder_fan_in", "A child completed after its lease expired still counts towards its parent.")
def _fan_in(scene: ScenarioQueue) -> None:
    parent, (child,) = add_family(scene)
    scene.expect("the claimed job", scene.claim().id, child)
    scene.stall(child)
    scene.run(by_holder(scene, child)["complete"])
    scene.expect_state(parent, "pending", "pending")


@scenario("holder_elsewhere", "Once a job is scheduled or dead, every call from its former worker is refused.")
def _scheduled_or_dead(scene: ScenarioQueue) -> None:
    for group in ("", scene.lane("holder")):
        scheduled = _stalled_job(scene, group)
        scene.run(by_holder(scene, scheduled)["retry"])
        dead = scene.active_job(group=group).id
        scene.stall(dead, max_stalled=1)
        for job_id in (scheduled, dead):
            for verb, call in by_holder(scene, job_id).items():
                scene.expect_refused(call, f"EMQSTATE {verb} not active")


@scenario("holder_held", "Once a parent is waiting for children again, every call from its former worker is refused.")
def _awaiting_children(scene: ScenarioQueue) -> None:
    parent, _ = add_family(scene)
    scene.raw("HSET", scene.row_key(parent), "attempts", "1")
    for verb, call in by_holder(scene, parent).items():
        scene.expect_refused(call, f"EMQSTATE {verb} not active")
    job = scene.claim()
    scene.run(jobs.retry(scene.queue, job.id, job.token, delay_ms=0, max_attempts=1, error="fatal"))
    scene.run(admin.reprocess_job(scene.queue, parent))
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect_refused(by_holder(scene, parent)["complete"], "EMQSTATE complete not active")
