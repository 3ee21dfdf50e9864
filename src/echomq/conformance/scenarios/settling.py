"""Reporting how a run ended (protocol §3, §5): completion, failure and release, each guarded by the claim's token."""

from __future__ import annotations

from typing import Any

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol import backoff, claim_time
from echomq.protocol.call import Call
from echomq.protocol.errors import ServerError, StaleTokenError
from echomq.protocol.replies import Completion, Extension, Idle, RetryReply
from echomq.protocol.verbs import admin, declined, jobs, workers
from echomq.protocol.verbs.jobs import complete_and_claim


def by_holder(scene: ScenarioQueue, job_id: str) -> dict[str, Call[Any]]:
    """Return, by verb, the calls that the job's first worker could make with its claim token (1)."""
    return {
        "complete": jobs.complete(scene.queue, job_id, 1),
        "retry": jobs.retry(scene.queue, job_id, 1, delay_ms=FAR_MS, max_attempts=9, error="e"),
        "extend": jobs.extend(scene.queue, job_id, 1),
        "delay": jobs.delay(scene.queue, job_id, 1, delay_ms=0),
        "release": jobs.release(scene.queue, job_id, 1),
    }


@scenario(
    "stale", "A stale token is refused, even just after the script cache was flushed; the current token is accepted."
)
def _stale(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.stall(job.id)
    scene.expect("the token of the second claim", scene.claim().attempts, 2)
    for verb, call in by_holder(scene, job.id).items():
        scene.expect_refused(call, f"EMQSTALE {verb} token mismatch")
    scene.target.administer(scene.keys.base, "SCRIPT", "FLUSH")
    for verb, call in by_holder(scene, job.id).items():
        scene.expect_refused(call, f"EMQSTALE {verb} token mismatch")
    scene.expect(
        "the reply to complete with the current token",
        scene.run(jobs.complete(scene.queue, job.id, 2)),
        Completion.RETIRED,
    )


@scenario(
    "gone",
    "A call on a job without a row writes nothing: complete and extend report it as gone, and other calls are refused.",
)
def _gone(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(jobs.complete(scene.queue, job.id, job.token))
    with scene.expect_unchanged("completing or extending a missing job"):
        scene.expect("the reply to complete", scene.run(jobs.complete(scene.queue, job.id, job.token)), Completion.GONE)
        scene.expect("the reply to extend", scene.run(jobs.extend(scene.queue, job.id, job.token)), Extension.GONE)
    for verb in ("retry", "delay", "release"):
        scene.expect_refused(by_holder(scene, job.id)[verb], "EMQSTALE job gone")


@scenario("complete", "Completing deletes the row, logs, lock and lease, and increments completed.")
def _complete(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(admin.add_log(scene.queue, job.id, "a line"))
    scene.run(workers.keep_leases(scene.queue, [(job.id, job.token)]))
    scene.expect("whether the lock key exists", scene.raw("EXISTS", scene.row_key(job.id, ":lock")), 1)
    scene.expect("the reply", scene.run(jobs.complete(scene.queue, job.id, job.token)), Completion.RETIRED)
    scene.clear_wakes()
    scene.expect("the remaining keys", scene.existing_keys(), ["metrics:completed"])
    scene.expect("the completed counter", scene.count("completed"), 1)


@scenario("complete_batch", "A batch of completions has one reply per job, in order; a refusal affects only its job.")
def _complete_batch(scene: ScenarioQueue) -> None:
    live, stale, gone = scene.active_job(), scene.active_job(), scene.active_job()
    scene.run(jobs.complete(scene.queue, gone.id, gone.token))
    running = [(stale.id, 7), (live.id, 1), (gone.id, 1), (live.id, 1)]
    answers = scene.run(jobs.complete_many(scene.queue, running))
    refusal = answers[0]
    if not isinstance(refusal, StaleTokenError):
        raise ContractBrokenError(f"expected an error for the stale token, got {refusal!r}")
    scene.expect("the error for the stale token", refusal.reply, "EMQSTALE complete token mismatch")
    scene.expect("the replies for the other jobs", answers[1:], (Completion.RETIRED, Completion.GONE, Completion.GONE))
    scene.expect_state(stale.id, "active", "active")
    scene.expect("the completed counter", scene.count("completed"), 2)


@scenario("complete_and_claim", "One call completes jobs and claims more; a refused completion affects only its job.")
def _complete_and_claim(scene: ScenarioQueue) -> None:
    live, stale, waiting = scene.active_job(), scene.active_job(), scene.job()
    call = complete_and_claim(scene.queue, [(stale.id, 7), (live.id, live.token)], 5)
    answers, claims = scene.run(call)
    scene.expect(
        "the replies to the completions", (type(answers[0]), answers[1]), (StaleTokenError, Completion.RETIRED)
    )
    if isinstance(claims, ServerError):
        raise ContractBrokenError(f"the claim returned {claims!r}")
    scene.expect("the reply to a claim", ([job.id for job in claims.jobs], claims.idle), ([waiting], Idle.EMPTY))
    scene.expect_state(waiting, "active", "active")
    scene.expect_state(stale.id, "active", "active")


@scenario("retry", "A failed job keeps its error and is scheduled; once promoted, it is claimed with token 2.")
def _retry(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    before = scene.now_ms()
    call = jobs.retry(scene.queue, job.id, job.token, delay_ms=FAR_MS, max_attempts=3, error="it broke")
    scene.expect("the reply", scene.run(call), RetryReply.SCHEDULED)
    scene.expect_state(job.id, "scheduled", "schedule")
    scene.expect("the job's last error", scene.field(job.id, "last_error"), b"it broke")
    scene.expect_between(
        "the job's due time", scene.score("schedule", job.id), before + FAR_MS, scene.now_ms() + FAR_MS
    )
    scene.make_due(job.id)
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue)), 1)
    again = scene.claim()
    scene.expect("the second claim", (again.id, again.attempts, again.failures), (job.id, 2, 1))
    scene.expect("the failed counter", scene.count("failed"), 0)


@scenario(
    "dead", "A job that fails its last attempt is dead: it keeps its error and time, is listed, and counts as failed."
)
def _dead(scene: ScenarioQueue) -> None:
    job = scene.active_job(b"poison")
    before = scene.now_ms()
    call = jobs.retry(scene.queue, job.id, job.token, delay_ms=0, max_attempts=1, error="the last")
    scene.expect("the reply", scene.run(call), RetryReply.DEAD)
    scene.expect_state(job.id, "dead", "dead")
    row = scene.row(job.id)
    scene.expect(
        "the job's error, payload and attempts",
        (row["last_error"], row["payload"], row["attempts"]),
        (b"the last", b"poison", b"1"),
    )
    scene.expect_between("the job's died_ms field", int(row.get("died_ms", b"0")), before, scene.now_ms())
    scene.expect("the dead jobs", scene.zset(scene.keys.dead), {job.id: 0})
    scene.expect("the reply to browse_dead", scene.run(jobs.browse_dead(scene.queue)), (job.id,))
    scene.expect("the failed counter", scene.count("failed"), 1)
    scene.expect("the reply to a later claim", scene.run(jobs.claim(scene.queue)), None)


@scenario(
    "backoff", "A job that always fails is retried with Exponential(1, 10) delays and is dead after attempt 3 of 3."
)
def _backoff(scene: ScenarioQueue) -> None:
    policy = backoff.Exponential(1, 10)
    job_id = scene.job()
    delays: list[int] = []
    verdicts: list[RetryReply] = []
    for attempt in (1, 2, 3):
        scene.until(f"attempt {attempt} to become due", lambda: _promote_and_check_pending(scene))
        job = scene.claim()
        scene.expect("the claim's token", job.attempts, attempt)
        delays.append(backoff.delay_ms(policy, attempt))
        before = scene.now_ms()
        error = f"error {attempt}"
        call = jobs.retry(scene.queue, job_id, job.token, delay_ms=delays[-1], max_attempts=3, error=error)
        verdicts.append(scene.run(call))
        if verdicts[-1] is RetryReply.SCHEDULED:
            score = scene.score("schedule", job_id)
            scene.expect_between("the job's due time", score, before + delays[-1], scene.now_ms() + delays[-1])
    scene.expect("the retry delays", delays, [1, 2, 4])
    scene.expect("the replies", verdicts, [RetryReply.SCHEDULED, RetryReply.SCHEDULED, RetryReply.DEAD])
    scene.expect_state(job_id, "dead", "dead")
    scene.expect("the job's last error", scene.field(job_id, "last_error"), b"error 3")


def _promote_and_check_pending(scene: ScenarioQueue) -> bool:
    scene.run(jobs.promote(scene.queue))
    return bool(scene.raw("ZCARD", scene.keys.pending))


@scenario("failures", "Only a reported failure counts as a failure; a delay, a release and an expired lease do not.")
def _failures(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(jobs.delay(scene.queue, job.id, 1, delay_ms=FAR_MS))
    scene.make_due(job.id)
    scene.run(jobs.promote(scene.queue))
    scene.run(jobs.release(scene.queue, job.id, scene.claim().token))
    scene.claim()
    scene.stall(job.id)
    running = scene.claim()
    scene.expect(
        "the job's attempts, failures and stalls", (running.attempts, running.failures, running.stalled), (4, 0, 1)
    )
    scene.run(jobs.retry(scene.queue, job.id, running.token, delay_ms=0, max_attempts=9, error="e"))
    scene.expect("the job's failures after a retry", scene.field(job.id, "failures"), b"1")


@scenario("token_never_falls", "Only a claim increases attempts, and nothing decreases it, not even reprocessing.")
def _token(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(jobs.release(scene.queue, job.id, 1))
    scene.expect("the job's attempts after a release", scene.field(job.id, "attempts"), b"1")
    scene.claim()
    scene.run(jobs.extend(scene.queue, job.id, 2))
    scene.run(jobs.retry(scene.queue, job.id, 2, delay_ms=0, max_attempts=2, error="e"))
    scene.expect("the job's attempts when it is dead", scene.field(job.id, "attempts"), b"2")
    scene.run(admin.reprocess_job(scene.queue, job.id))
    scene.expect("the job's attempts after reprocessing", scene.field(job.id, "attempts"), b"2")
    scene.expect("the token of the next claim", scene.claim().attempts, 3)


@scenario("release", "A released job keeps its token, counts no failure, and is pending at once, with a wake.")
def _release(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.clear_wakes()
    scene.run(jobs.release(scene.queue, job.id, job.token))
    scene.expect_state(job.id, "pending", "pending")
    row = scene.row(job.id)
    scene.expect("the job's attempts and failures", (row["attempts"], row.get("failures", b"0")), (b"1", b"0"))
    scene.expect("the number of wakes", scene.wake_count(), 1)
    scene.expect_refused(jobs.release(scene.queue, job.id, job.token), "EMQSTATE release not active")
    scene.expect("the token of the next claim", scene.claim().attempts, 2)


@scenario("decline", "A declined job is delayed without a failure, and a recall ends that delay but no other.")
def _decline(scene: ScenarioQueue) -> None:
    first, moved = scene.jobs(2)
    claims = scene.run(jobs.claim_many(scene.queue, 2))
    for job in claims.jobs:
        call = declined.decline(scene.queue, job, name="new", digest="", delay_ms=FAR_MS, spacing_ms=0, in_order=False)
        scene.run(claim_time.for_put_off(call, claims.now_ms, refund=True))
    scene.expect_state(first, "scheduled", "schedule")
    scene.expect("the declined job's failures", scene.field(first, "failures"), None)
    scene.run(jobs.reschedule(scene.queue, moved, delay_ms=2 * FAR_MS))
    lists = scene.run(declined.lists(scene.queue))
    scene.expect("the jobs listed as declined", scene.zset(scene.key("declined::new")).keys(), {first, moved})
    scene.expect("the number of entries taken by a recall", scene.run(declined.recall(scene.queue, lists, 9)), 2)
    scene.expect_state(first, "pending", "pending")
    scene.expect_state(moved, "scheduled", "schedule")
