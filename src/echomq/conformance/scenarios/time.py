"""Scheduled jobs (protocol §4, §5): scheduling, promoting, rescheduling and delaying."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, PAST, ScenarioQueue
from echomq.protocol.replies import Admission, Rescheduling
from echomq.protocol.verbs import admission, jobs


@scenario("schedule", "A scheduled job is invisible to a claim until it is due and promoted.")
def _schedule(scene: ScenarioQueue) -> None:
    job_id = scene.scheduled_job()
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the number promoted before the due time", scene.run(jobs.promote(scene.queue)), 0)
    scene.expect_state(job_id, "scheduled", "schedule")
    scene.make_due(job_id)
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue)), 1)
    scene.expect_state(job_id, "pending", "pending")
    scene.expect("the job claimed after promotion", scene.claim().id, job_id)


@scenario("schedule_at", "A due time passed by the caller is stored unchanged; one in the past is due immediately.")
def _schedule_at(scene: ScenarioQueue) -> None:
    past, far = scene.mint(), scene.mint()
    verdict = scene.run(jobs.enqueue_at(scene.queue, past, b"p", at_ms=PAST))
    scene.expect("the reply", verdict, Admission.SCHEDULED)
    scene.run(jobs.enqueue_at(scene.queue, far, b"p", at_ms=2**53 - 1))
    scene.expect("the schedule set", scene.zset(scene.keys.schedule), {past: PAST, far: 2**53 - 1})
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue)), 1)
    scene.expect_state(past, "pending", "pending")


@scenario("promote_bounded", "Promote takes at most its batch, earliest first; with nothing due it takes nothing.")
def _promote_bounded(scene: ScenarioQueue) -> None:
    ids = [scene.scheduled_job() for _ in range(5)]
    scene.make_due(*ids[::-1])
    scene.expect("the number promoted in the first batch", scene.run(jobs.promote(scene.queue, batch=2)), 2)
    scene.expect("the pending set", scene.members(scene.keys.pending), ids[3:])
    scene.expect(
        "the numbers promoted in later batches",
        [scene.run(jobs.promote(scene.queue, batch=100)) for _ in range(2)],
        [3, 0],
    )
    scene.expect("the pending set after all batches", scene.members(scene.keys.pending), ids)
    scene.expect("the schedule set", scene.members(scene.keys.schedule), [])


@scenario("promote_slices", "Promote handles a batch of more than 1,000 jobs in one call.")
def _promote_slices(scene: ScenarioQueue) -> None:
    ids = scene.mint_many(1_100)
    scene.target.conn.run_many([jobs.enqueue_at(scene.queue, job_id, b"p", at_ms=PAST) for job_id in ids])
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue, batch=5_000)), 1_100)
    scene.expect("whether all jobs are pending", scene.members(scene.keys.pending) == ids, True)


@scenario("promote_ghost", "Promote drops a due id without a row, counts it, and creates nothing.", strays=True)
def _promote_ghost(scene: ScenarioQueue) -> None:
    ghost = scene.mint()
    scene.raw("ZADD", scene.keys.schedule, PAST, ghost)
    real = scene.scheduled_job()
    scene.make_due(real)
    scene.expect("the number of due ids handled", scene.run(jobs.promote(scene.queue)), 2)
    scene.expect("the schedule set", scene.members(scene.keys.schedule), [])
    scene.expect("the pending set", scene.members(scene.keys.pending), [real])
    scene.expect("the row of a missing job", scene.row(ghost), {})


@scenario(
    "reschedule",
    "Rescheduling changes only the score; a missing job is reported as gone, and a job that is not scheduled is "
    "refused.",
)
def _reschedule(scene: ScenarioQueue) -> None:
    job_id = scene.scheduled_job()
    row = scene.row(job_id)
    scene.expect(
        "the reply to rescheduling for a given time",
        scene.run(jobs.reschedule(scene.queue, job_id, at_ms=PAST)),
        Rescheduling.MOVED,
    )
    scene.expect("the job's score", scene.score("schedule", job_id), PAST)
    before = scene.now_ms()
    scene.run(jobs.reschedule(scene.queue, job_id, delay_ms=FAR_MS))
    scene.expect_between("the job's score", scene.score("schedule", job_id), before + FAR_MS, scene.now_ms() + FAR_MS)
    scene.expect("the job's row", scene.row(job_id), row)
    ghost = scene.mint()
    scene.expect(
        "the reply for a missing job", scene.run(jobs.reschedule(scene.queue, ghost, at_ms=5)), Rescheduling.GONE
    )
    scene.expect("the missing job's score", scene.score("schedule", ghost), None)
    pending = scene.job()
    scene.expect_refused(jobs.reschedule(scene.queue, pending, at_ms=5), "EMQSTATE reschedule not scheduled")


@scenario(
    "reschedule_job",
    "Moving a delayed job to a later time postpones its expiry; a job that is not delayed is left unchanged.",
)
def _reschedule_job(scene: ScenarioQueue) -> None:
    job_id, due = scene.mint(), scene.now_ms() + FAR_MS
    scene.run(jobs.enqueue_at(scene.queue, job_id, b'{"expires_ms":%d}' % (due + 5), at_ms=due))
    for moved in (due + 100, due - 100):
        scene.expect("the reply", scene.run(jobs.reschedule_job(scene.queue, job_id, at_ms=moved)), moved)
        scene.expect("the job's score", scene.score("schedule", job_id), moved)
        scene.expect("the job's payload", scene.row(job_id)["payload"], b'{"expires_ms":%d}' % (due + 105))
    scene.expect(
        "the reply for a pending job", scene.run(jobs.reschedule_job(scene.queue, scene.job(), at_ms=due)), None
    )


@scenario(
    "delay",
    "Delay ends the lease, counts no failure and reopens a full lane; a stale token or inactive job is refused.",
)
def _delay(scene: ScenarioQueue) -> None:
    job = scene.active_job(b"body")
    scene.raw("HSET", scene.row_key(job.id), "failures", "1", "stalled", "2")
    wanted = scene.row(job.id) | {"state": b"scheduled"}
    scene.expect_refused(jobs.delay(scene.queue, job.id, 2, delay_ms=5), "EMQSTALE delay token mismatch")
    before = scene.now_ms()
    scene.run(jobs.delay(scene.queue, job.id, job.token, delay_ms=FAR_MS))
    scene.expect("the job's row", scene.row(job.id), wanted)
    scene.expect_state(job.id, "scheduled", "schedule")
    scene.expect_between(
        "the job's due time", scene.score("schedule", job.id), before + FAR_MS, scene.now_ms() + FAR_MS
    )
    scene.expect_refused(jobs.delay(scene.queue, job.id, job.token, delay_ms=5), "EMQSTATE delay not active")
    group = scene.lane("delay")
    scene.raw("HSET", scene.keys.glimit, group, "1")
    first, second = scene.jobs(2, group=group)
    scene.expect("the claimed job", scene.claim().id, first)
    scene.expect("the lane ring while the lane is at its limit", scene.ring(), [])
    scene.run(jobs.delay(scene.queue, first, 1, at_ms=2**53 - 1))
    scene.expect("gactive and the lane ring", (scene.hash(scene.keys.gactive), scene.ring()), ({}, [group]))
    scene.expect("the lane's next job", scene.claim().id, second)


@scenario(
    "schedule_lane", "A job scheduled into a lane is a scheduled row with its group, and is promoted into the lane."
)
def _schedule_lane(scene: ScenarioQueue) -> None:
    group, job_id = scene.lane("later"), scene.mint()
    admitted = scene.run(admission.admit(scene.queue, job_id, b"p", at_ms=PAST, group=group))
    scene.expect("the reply", admitted.verdict, Admission.SCHEDULED)
    row = {"state": b"scheduled", "attempts": b"0", "payload": b"p", "group": group.encode()}
    scene.expect("the job's row", scene.row(job_id), row)
    scene.expect("the schedule set", scene.zset(scene.keys.schedule), {job_id: PAST})
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue)), 1)
    scene.expect_state(job_id, "pending", "lane")
    scene.expect("the lane ring", scene.ring(), [group])
