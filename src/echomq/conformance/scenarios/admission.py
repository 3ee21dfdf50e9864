"""Enqueueing (protocol §3, §5): the data that is written for a new job, and the detection of duplicates."""

from __future__ import annotations

from dataclasses import replace

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.errors import WireError
from echomq.protocol.replies import Admission, Completion
from echomq.protocol.verbs import admission, jobs, lanes

RESULT_MS = 60_000


@scenario("mint", "Enqueueing writes a row with exactly state, attempts and payload, and adds the id to its set.")
def _mint(scene: ScenarioQueue) -> None:
    payload = b"any \x00\xff bytes"
    now = scene.job(payload)
    scene.expect("the job's row", scene.row(now), {"state": b"pending", "attempts": b"0", "payload": payload})
    scene.expect("the pending set", scene.zset(scene.keys.pending), {now: 0})
    before = scene.now_ms()
    later = scene.mint()
    verdict = scene.run(jobs.enqueue_in(scene.queue, later, payload, delay_ms=FAR_MS))
    scene.expect("the reply", verdict, Admission.SCHEDULED)
    scene.expect(
        "the scheduled job's row", scene.row(later), {"state": b"scheduled", "attempts": b"0", "payload": payload}
    )
    scene.expect_between("the job's due time", scene.score("schedule", later), before + FAR_MS, scene.now_ms() + FAR_MS)


@scenario("duplicate", "An id that already has a row is a duplicate however it is enqueued, and nothing changes.")
def _duplicate(scene: ScenarioQueue) -> None:
    running, pending, later = scene.active_job(b"held").id, scene.job(b"first"), scene.scheduled_job()
    group = scene.lane("duplicate")
    for job_id in (pending, running, later):
        calls = (
            jobs.enqueue(scene.queue, job_id, b"second"),
            jobs.enqueue_in(scene.queue, job_id, b"second", delay_ms=1),
            lanes.enqueue(scene.queue, job_id, b"second", group),
        )
        for call in calls:
            with scene.expect_unchanged(f"a duplicate {call.verb}"):
                scene.expect(f"the reply to a duplicate {call.verb}", scene.run(call), Admission.DUPLICATE)
        with scene.expect_unchanged("a duplicate admit"):
            admitted = scene.run(admission.admit(scene.queue, job_id, b"second", group=group))
            scene.expect("the reply to a duplicate admit", admitted.verdict, Admission.DUPLICATE)


@scenario(
    "mint_again",
    "An id is replaced only if it was generated and its first send finds it taken, never after a lost reply.",
)
def _id_collision(scene: ScenarioQueue) -> None:
    taken = [scene.active_job(b"first").id, scene.job(b"second")]
    fresh = scene.mint()
    ids = iter([*taken, fresh])
    before = {job_id: scene.row(job_id) for job_id in taken}
    admitted = scene.run(
        admission.admit_fresh("the job", lambda: next(ids), lambda job_id: jobs.enqueue(scene.queue, job_id, b"third"))
    )
    scene.expect("the reply to admit", admitted, admission.Admitted(Admission.ADMITTED, fresh))
    scene.expect("the job's payload", scene.field(fresh, "payload"), b"third")
    scene.expect("the rows of the existing jobs", {job_id: scene.row(job_id) for job_id in taken}, before)
    scene.expect(
        "the reply to an enqueue with an id chosen by the caller",
        scene.run(jobs.enqueue(scene.queue, fresh, b"fourth")),
        Admission.DUPLICATE,
    )
    dedup = admission.Dedup("key")
    scene.key("de:key")
    key_holder = scene.mint()
    scene.run(admission.admit(scene.queue, key_holder, b"p", dedup=dedup))
    duplicate = scene.run(
        admission.admit_fresh(
            "the job", scene.mint, lambda job_id: admission.admit(scene.queue, job_id, b"p", dedup=dedup)
        )
    )
    scene.expect(
        "the reply when the deduplication key is held", duplicate, admission.Admitted(Admission.DUPLICATE, key_holder)
    )
    minted: list[str] = []

    def mint() -> str:
        minted.append(scene.mint())
        return minted[-1]

    sending = admission.admit_fresh("the job", mint, lambda job_id: jobs.enqueue(scene.queue, job_id, b"p"))
    next(sending)
    try:
        sending.throw(WireError("the answer was lost"))
    except WireError:
        scene.expect("the number of ids generated after a lost reply", len(minted), 1)
    else:
        raise ContractBrokenError("a job whose reply was lost was sent again under another id")


@scenario(
    "order", "Ids sort in the order in which they were generated, so the pending set in reverse order is newest first."
)
def _order(scene: ScenarioQueue) -> None:
    ids = scene.mint_many(5)
    for job_id in (ids[3], ids[0], ids[4], ids[1], ids[2]):
        scene.run(jobs.enqueue(scene.queue, job_id, b"p"))
    newest_first = [member.decode() for member in scene.raw("ZRANGE", scene.keys.pending, "+", "-", "BYLEX", "REV")]
    scene.expect("the pending set in reverse order", newest_first, ids[::-1])
    scene.expect("the reply to browse", list(scene.run(jobs.browse(scene.queue, limit=2))), ids[:2:-1])


@scenario("priority", "A pending job's score is its negated priority, even after a promotion or a release.")
def _priority(scene: ScenarioQueue) -> None:
    low, plain, high = scene.mint_many(3)
    scene.run(admission.admit(scene.queue, low, b"p", priority=-3))
    scene.run(admission.admit(scene.queue, plain, b"p"))
    scene.run(admission.admit(scene.queue, high, b"p", priority=7, delay_ms=0))
    scene.run(jobs.promote(scene.queue))
    scene.expect(
        "the jobs' priority fields",
        [scene.field(job_id, "priority") for job_id in (low, plain, high)],
        [b"-3", None, b"7"],
    )
    first = scene.claim()
    scene.expect("the first job claimed", first.id, high)
    scene.run(jobs.release(scene.queue, high, first.token))
    scene.expect(
        "the jobs' scores in the pending set",
        [scene.score("pending", job_id) for job_id in (low, plain, high)],
        [3, 0, -7],
    )


@scenario(
    "pool_enqueue", "A batch is enqueued in one call with one reply per job, in order; a repeated id is a duplicate."
)
def _pool_enqueue(scene: ScenarioQueue) -> None:
    first = scene.job(b"first")
    a, b = scene.mint_many(2)
    verdicts = scene.run(jobs.enqueue_many(scene.queue, [(a, b"a"), (first, b"no"), (b, b"b"), (a, b"no")]))
    new, old = Admission.ADMITTED, Admission.DUPLICATE
    scene.expect("the replies", verdicts, (new, old, new, old))
    payloads = [scene.field(job_id, "payload") for job_id in (first, a, b)]
    scene.expect("the jobs' payloads", payloads, [b"first", b"a", b"b"])
    scene.expect("the pending set", scene.members(scene.keys.pending), [first, a, b])


@scenario("pool_enqueue_kind", "If any id in a batch is not a job id, the whole batch is refused before any write.")
def _pool_enqueue_kind(scene: ScenarioQueue) -> None:
    call = jobs.enqueue_many(scene.queue, [(scene.mint(), b"a"), (scene.mint(), b"b")])
    args = (*call.args[:2], "ORD0KHTOWnGLuC", *call.args[3:])
    scene.expect_refused(replace(call, args=args), "EMQKIND job id must be JOB-namespaced")


@scenario("pool_order", "Jobs enqueued as a batch are claimed in the order of their ids.")
def _pool_order(scene: ScenarioQueue) -> None:
    ids = scene.mint_many(12)
    scene.run(jobs.enqueue_many(scene.queue, [(job_id, job_id) for job_id in ids[::-1]]))
    scene.expect("the first job claimed", scene.claim().id, ids[0])
    rest = scene.run(jobs.claim_many(scene.queue, 20)).jobs
    scene.expect(
        "the remaining jobs claimed",
        [(job.id, job.payload) for job in rest],
        [(job_id, job_id.encode()) for job_id in ids[1:]],
    )


@scenario("batch_slices", "A batch of more than 1,000 jobs is enqueued, claimed and completed in one call each.")
def _batch_slices(scene: ScenarioQueue) -> None:
    ids = scene.jobs(1_100)
    scene.expect("the number of pending jobs", scene.raw("ZCARD", scene.keys.pending), 1_100)
    claims = scene.run(jobs.claim_many(scene.queue, 1_100)).jobs
    scene.expect("whether all jobs were claimed in order", [job.id for job in claims] == ids, True)
    scene.expect("the number of active jobs", scene.raw("ZCARD", scene.keys.active), 1_100)
    answers = scene.run(jobs.complete_many(scene.queue, [(job.id, job.token) for job in claims]))
    scene.expect("the replies", set(answers), {Completion.RETIRED})
    scene.expect("the number of active jobs after completion", scene.raw("ZCARD", scene.keys.active), 0)
    scene.expect("the completed counter", scene.count("completed"), 1_100)


@scenario("receipt_after_completion", "An id whose result is still stored is a duplicate however it is enqueued.")
def _duplicate_after_completion(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(jobs.complete(scene.queue, job.id, job.token, result=b"the result", result_ttl_ms=RESULT_MS))
    result = scene.row_key(job.id, ":result")
    scene.expect("the stored result", scene.raw("GET", result), b"the result")
    scene.expect_between("the result's PTTL", scene.raw("PTTL", result), 1, RESULT_MS)
    group = scene.lane("receipt")
    with scene.expect_unchanged("enqueueing a finished job again"):
        verdicts = [
            scene.run(jobs.enqueue(scene.queue, job.id, b"p")),
            *scene.run(jobs.enqueue_many(scene.queue, [(job.id, b"p")])),
            scene.run(jobs.enqueue_in(scene.queue, job.id, b"p", delay_ms=1)),
            scene.run(lanes.enqueue(scene.queue, job.id, b"p", group)),
            scene.run(admission.admit(scene.queue, job.id, b"p")).verdict,
        ]
        scene.expect("the replies", verdicts, [Admission.DUPLICATE] * 5)
    without_result = scene.active_job()
    scene.run(jobs.complete(scene.queue, without_result.id, without_result.token, result_ttl_ms=RESULT_MS))
    scene.expect(
        "the result key of a job without a result", scene.raw("GET", scene.row_key(without_result.id, ":result")), b""
    )
    scene.raw("DEL", result)
    scene.expect(
        "the reply to an enqueue after the result has expired",
        scene.run(jobs.enqueue(scene.queue, job.id, b"p")),
        Admission.ADMITTED,
    )


@scenario("foreign_fields", "Row fields that a client does not know survive every change of state.")
def _foreign_fields(scene: ScenarioQueue) -> None:
    job_id = scene.job()
    scene.raw("HSET", scene.row_key(job_id), "colour", "blue")
    token = scene.claim().attempts
    scene.run(jobs.retry(scene.queue, job_id, token, delay_ms=FAR_MS, max_attempts=9, error="e"))
    scene.make_due(job_id)
    scene.run(jobs.promote(scene.queue))
    token = scene.claim().attempts
    scene.run(jobs.delay(scene.queue, job_id, token, delay_ms=FAR_MS))
    scene.expect("the value of the unknown field", scene.field(job_id, "colour"), b"blue")
