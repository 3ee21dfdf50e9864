"""Inspecting and managing jobs (protocol §7): counts, states, payload, progress, logs and cancellation."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import astuple
from typing import Any

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.conformance.scenarios.flows import add_family
from echomq.protocol.call import Call
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import Claimed, Completion, RetryReply, State
from echomq.protocol.verbs import admin, jobs, metrics
from echomq.protocol.verbs.admin import Cancellation
from echomq.protocol.verbs.run_notes import RunNote, record_run_info
from echomq.protocol.views import job_walk


def dead_job(scene: ScenarioQueue, error: str = "fatal", *, group: str = "") -> str:
    """Create a dead job and return its id."""
    job = scene.active_job(group=group)
    scene.run(jobs.retry(scene.queue, job.id, job.token, delay_ms=0, max_attempts=job.attempts, error=error))
    return job.id


@scenario(
    "counts",
    "The counts cover pending jobs without a lane, active, scheduled and dead jobs, and the completed and failed "
    "counters.",
)
def _counts(scene: ScenarioQueue) -> None:
    dead_job(scene)
    for job in [scene.active_job() for _ in range(3)]:
        scene.run(jobs.complete(scene.queue, job.id, job.token))
    scene.active_job()
    scene.active_job()
    scene.scheduled_job()
    scene.jobs(4)
    scene.jobs(2, group=scene.lane("not counted"))
    counts = scene.run(metrics.counts(scene.queue))
    names = ("pending", "active", "schedule", "dead")
    cards = [scene.raw("ZCARD", scene.keys.base + name) for name in names]
    scene.expect("the sizes of the sets on the server", cards, [4, 2, 1, 1])
    scene.expect("the reported counts", astuple(counts), (4, 2, 1, 1, 3, 1))


@scenario(
    "state",
    "A job's state follows from where it is: pending (also in a lane), scheduled, active, dead, awaiting_children.",
)
def _state(scene: ScenarioQueue) -> None:
    dead, active = dead_job(scene), scene.active_job().id
    parent, (child,) = add_family(scene)
    wanted = {
        dead: State.DEAD,
        active: State.ACTIVE,
        parent: State.AWAITING_CHILDREN,
        child: State.PENDING,
        scene.job(): State.PENDING,
        scene.job(group=scene.lane("state")): State.PENDING,
        scene.scheduled_job(): State.SCHEDULED,
    }
    seen = {job_id: scene.run(metrics.state(scene.queue, job_id)) for job_id in wanted}
    scene.expect("the jobs' states", list(seen.values()), list(wanted.values()))


@scenario(
    "unknown_state",
    "A row in no set is unknown, a job without a row is absent, and counting an invalid state is an error.",
    strays=True,
)
def _unknown_state(scene: ScenarioQueue) -> None:
    stray = scene.mint()
    scene.raw("HSET", scene.row_key(stray), "state", "pending", "attempts", "0", "payload", "p")
    states = [scene.run(metrics.state(scene.queue, job_id)) for job_id in (stray, scene.mint())]
    scene.expect("the jobs' states", states, [State.UNKNOWN, State.ABSENT])
    scene.expect("the count of the pending state", scene.run(metrics.count(scene.queue, "pending")), 0)
    with suppress(InvalidInputError):
        metrics.count(scene.queue, "sleeping")
        raise ContractBrokenError("counting the invalid state 'sleeping' did not raise an error")


@scenario("metrics", "Refused calls and missing, retried or released jobs count as neither completed nor failed.")
def _metrics(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.outcome(jobs.complete(scene.queue, job.id, 7))
    scene.outcome(jobs.complete(scene.queue, scene.mint(), 1))
    scene.run(jobs.release(scene.queue, job.id, 1))
    scene.run(jobs.retry(scene.queue, scene.claim().id, 2, delay_ms=0, max_attempts=9, error="e"))
    scene.expect("the completed and failed counters", (scene.count("completed"), scene.count("failed")), (0, 0))
    scene.make_due(job.id)
    scene.run(jobs.promote(scene.queue))
    scene.claim()
    verdicts = [scene.run(jobs.complete(scene.queue, job.id, 3)) for _ in range(2)]
    scene.expect("the replies", verdicts, [Completion.RETIRED, Completion.GONE])
    scene.expect("the completed counter", scene.count("completed"), 1)


@scenario("update_data", "A job's payload can be replaced while it has a row; the rest of the row stays.")
def _update_data(scene: ScenarioQueue) -> None:
    job_id, gone = scene.job(b"old"), scene.mint()
    wanted = scene.row(job_id) | {"payload": b"new\0\xff"}
    scene.expect(
        "the reply to updating the payload", scene.run(admin.update_data(scene.queue, job_id, b"new\0\xff")), True
    )
    scene.expect("the job's row", scene.row(job_id), wanted)
    scene.expect("the reply for a missing job", scene.run(admin.update_data(scene.queue, gone, b"new")), False)
    scene.expect("the row of a missing job", scene.row(gone), {})
    scene.expect("the claimed payload", scene.claim().payload, b"new\0\xff")


@scenario("job_logs", "A job keeps the newest n lines of its log, and none without a row.")
def _job_logs(scene: ScenarioQueue) -> None:
    job_id, gone = scene.job(), scene.mint()
    kept = [scene.run(admin.add_log(scene.queue, job_id, f"line {n}", keep=3)) for n in range(5)]
    scene.expect("the number of log lines kept", kept, [1, 2, 3, 3, 3])
    scene.expect("the stored log", scene.items(scene.row_key(job_id, ":logs")), ["line 2", "line 3", "line 4"])
    scene.expect("the number of log lines without a limit", scene.run(admin.add_log(scene.queue, job_id, "more")), 4)
    scene.expect(
        "the log lines read", scene.run(admin.logs(scene.queue, job_id)), ("line 2", "line 3", "line 4", "more")
    )
    scene.expect("the reply for a missing job", scene.run(admin.add_log(scene.queue, gone, "line")), None)
    scene.expect("the log of a missing job", scene.items(scene.row_key(gone, ":logs")), [])


@scenario(
    "reprocess_job",
    "Only a dead job can be reprocessed; its error, stalls and failures are cleared, its attempts kept.",
)
def _reprocess(scene: ScenarioQueue) -> None:
    job_id = dead_job(scene)
    scene.raw("HSET", scene.row_key(job_id), "stalled", "2")
    scene.clear_wakes()
    scene.expect("the reply to reprocess", scene.run(admin.reprocess_job(scene.queue, job_id)), True)
    scene.expect_state(job_id, "pending", "pending")
    scene.expect("the job's row", scene.row(job_id), {"state": b"pending", "attempts": b"1", "payload": b"p"})
    scene.expect("the number of wakes", scene.wake_count(), 1)
    scene.expect_refused(admin.reprocess_job(scene.queue, job_id), "EMQSTATE not dead")
    scene.expect("the reply for a missing job", scene.run(admin.reprocess_job(scene.queue, scene.mint())), False)
    delayed = scene.scheduled_job()
    scene.run(admin.cancel_job(scene.queue, delayed))
    scene.run(admin.reprocess_job(scene.queue, delayed))
    scene.expect_state(delayed, "scheduled", "schedule")
    group = scene.lane("life")
    scene.claim()
    grouped = dead_job(scene, group=group)
    scene.run(admin.reprocess_job(scene.queue, grouped))
    scene.expect_state(grouped, "pending", "lane")
    scene.expect("the lane ring", scene.ring(), [group])


@scenario("reprocess_parent", "A reprocessed parent with unfinished children waits for them again.")
def _reprocess_parent(scene: ScenarioQueue) -> None:
    parent, (a, _b) = add_family(scene, 2)
    scene.run(jobs.retry(scene.queue, a, scene.claim().token, delay_ms=0, max_attempts=1, error="fatal"))
    scene.expect_state(parent, "dead", "dead")
    scene.run(admin.reprocess_job(scene.queue, parent))
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect("the parent's last error", scene.field(parent, "last_error"), None)


@scenario("cancel", "Cancelling makes a waiting job dead at once; an active job gets a cancel request in its row.")
def _cancel(scene: ScenarioQueue) -> None:
    group = scene.lane("cancel")
    for job_id in (scene.job(), scene.scheduled_job(), scene.job(group=group)):
        verdict = scene.run(admin.cancel_job(scene.queue, job_id, reason="not needed"))
        scene.expect("the reply", verdict, Cancellation.DEAD)
        scene.expect_state(job_id, "dead", "dead")
        scene.expect("the job's last error", scene.field(job_id, "last_error"), b"cancelled: not needed")
    dead = dead_job(scene)
    scene.expect(
        "the reply to cancelling a dead job", scene.run(admin.cancel_job(scene.queue, dead)), Cancellation.DEAD
    )
    scene.expect("the dead job's last error", scene.field(dead, "last_error"), b"cancelled, after fatal")
    running = scene.active_job()
    request = admin.cancel_job(scene.queue, running.id)
    scene.expect("the reply to cancelling an active job", scene.run(request), Cancellation.REQUESTED)
    scene.expect_state(running.id, "active", "active")
    scene.expect("the cancel request in the row", scene.field(running.id, "cancel"), b"cancelled")
    scene.expect(
        "the reply to cancelling a missing job",
        scene.run(admin.cancel_job(scene.queue, scene.mint())),
        Cancellation.GONE,
    )


@scenario("cancel_survives", "A cancel request outlives the worker: the job ends up dead and is not claimed again.")
def _cancel_survives(scene: ScenarioQueue) -> None:
    running = scene.active_job()
    scene.run(admin.cancel_job(scene.queue, running.id))
    scene.stall(running.id)
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect_state(running.id, "dead", "dead")
    scene.expect("the job's last error", scene.field(running.id, "last_error"), b"cancelled")
    scene.run(admin.reprocess_job(scene.queue, running.id))
    scene.expect("the job claimed after reprocessing", scene.claim().id, running.id)


@scenario(
    "cancel_minded",
    "Retry, delay, release and sweep make a job with a cancel request dead instead of running it again.",
)
def _cancel_request_honoured(scene: ScenarioQueue) -> None:
    ways: dict[str, Callable[[Claimed], Call[Any]]] = {
        "retry": lambda job: jobs.retry(scene.queue, job.id, job.token, delay_ms=FAR_MS, max_attempts=9, error="e"),
        "delay": lambda job: jobs.delay(scene.queue, job.id, job.token, delay_ms=FAR_MS),
        "release": lambda job: jobs.release(scene.queue, job.id, job.token),
        "sweep": lambda _: jobs.sweep(scene.queue, max_stalled=9),
    }
    group = scene.lane("minded")
    for lane in ("", group):
        for way, call in ways.items():
            job = scene.active_job(group=lane)
            scene.run(admin.cancel_job(scene.queue, job.id, reason="stop"))
            if way == "sweep":
                scene.expire_leases(job.id)
            verdict = scene.run(call(job))
            if way == "sweep":
                scene.expect(
                    "the dead and cancelled jobs reported by the sweep",
                    (verdict.dead, verdict.cancelled),
                    ((job.id,), {job.id: "cancelled: stop"}),
                )
            else:
                scene.expect(f"the reply to {way}", verdict, RetryReply.DEAD)
            scene.expect_state(job.id, "dead", "dead")
            scene.expect("the job's last error", scene.field(job.id, "last_error"), b"cancelled: stop")
            scene.expect("the lanes' active counts (gactive)", scene.hash(scene.keys.gactive), {})
    scene.expect("the failed counter", scene.count("failed"), 2 * len(ways))


@scenario(
    "completed_list",
    "A kept job is listed once it has a result. A limit deletes the kept copies of jobs, but never their results.",
)
def _completed_list(scene: ScenarioQueue) -> None:
    def listed() -> list[str]:
        found = scene.run(job_walk.read(scene.queue, "completed", count=10)).jobs
        return [job.id for _, job in found if job.state is State.COMPLETED]

    ids: list[str] = []
    for keep_ms in (2 * FAR_MS, FAR_MS):
        job = scene.active_job()
        scene.run(*record_run_info(scene.queue, "worker", [RunNote(job, 0, keep_ms=keep_ms)]))
        scene.expect("the kept jobs before a completion", listed(), ids)
        scene.run(jobs.complete(scene.queue, job.id, job.token, result=b"r", result_ttl_ms=keep_ms))
        ids.append(job.id)
    scene.expect("the kept jobs", listed(), ids)
    last_ms = scene.score("completed:ends", ids[0])
    for key in (scene.keys.completed, scene.keys.completed_ends):
        scene.expect(f"the expiry of {key}", scene.raw("PEXPIRETIME", key), last_ms)
    scene.run(admin.set_completed_max(scene.queue, 1))
    scene.run(admin.retain(scene.queue))
    scene.expect("the kept jobs under a limit", scene.members(scene.keys.completed), ids[:1])
    exists = [scene.raw("EXISTS", scene.row_key(ids[1], subkey)) for subkey in (":info", ":result")]
    scene.expect("whether the dropped job's copy and result exist", exists, [0, 1])


@scenario(
    "retention", "Dead jobs are purged by the count and age limits in meta, keeping those that died most recently."
)
def _retention(scene: ScenarioQueue) -> None:
    ids = [dead_job(scene) for _ in range(4)]
    scene.run(admin.set_retention(scene.queue, dead_max=3, dead_age_ms=FAR_MS))
    scene.expect("the number purged by the count limit", scene.run(admin.retain(scene.queue))[0], 1)
    scene.expect("the dead jobs", scene.members(scene.keys.dead), ids[1:])
    scene.raw("HSET", scene.row_key(ids[2]), "died_ms", "1000")
    scene.expect("the number purged by the age limit", scene.run(admin.retain(scene.queue))[0], 1)
    scene.expect("the dead jobs", scene.members(scene.keys.dead), [ids[1], ids[3]])
    scene.expect("the purged jobs' rows", [scene.row(job_id) for job_id in (ids[0], ids[2])], [{}, {}])
    scene.raw("HSET", scene.row_key(ids[3]), "died_ms", "1000")
    scene.run(admin.set_retention(scene.queue, dead_max=1, dead_age_ms=None))
    scene.run(admin.retain(scene.queue))
    scene.expect("the job that died last", scene.members(scene.keys.dead), [ids[1]])
