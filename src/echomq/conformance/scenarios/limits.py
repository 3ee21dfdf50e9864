"""Limits on claiming from a queue (protocol §7): the pause, the concurrency limit and the rate limit."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.protocol.replies import Admission, Completion, Idle
from echomq.protocol.verbs import admin, jobs, lanes

_PERIOD_MS = 60_000


@scenario("queue_pause", "A paused queue serves no claims until resumed, but jobs can still be enqueued and settled.")
def _queue_pause(scene: ScenarioQueue) -> None:
    running = scene.active_job()
    first = scene.job()
    scene.jobs(1, group=scene.lane("pause"))
    scene.run(admin.pause_queue(scene.queue))
    scene.expect("the meta hash", scene.hash(scene.keys.meta), {"paused": b"1"})
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the reply to a lane claim", scene.run(lanes.claim(scene.queue)), None)
    scene.expect("the reason for the empty claim", scene.run(jobs.claim_many(scene.queue, 5)).idle, Idle.PAUSED)
    verdict = scene.run(jobs.enqueue(scene.queue, scene.mint(), b"p"))
    scene.expect("the reply to an enqueue", verdict, Admission.ADMITTED)
    scene.expect("the reply to a completion", scene.run(jobs.complete(scene.queue, running.id, 1)), Completion.RETIRED)
    scene.raw("HSET", scene.keys.meta, "paused", "no")
    scene.expect("the reply to a claim when paused has any value", scene.run(jobs.claim(scene.queue)), None)
    scene.run(admin.resume_queue(scene.queue))
    scene.expect("the meta hash", scene.hash(scene.keys.meta), {})
    scene.expect("the job claimed after resume", scene.claim().id, first)


@scenario("rate", "The gate check is refused at the concurrency limit and passes below it.")
def _rate(scene: ScenarioQueue) -> None:
    scene.run(admin.gate(scene.queue))
    scene.run(admin.set_ceiling(scene.queue, 2))
    scene.expect("the meta hash", scene.hash(scene.keys.meta), {"concurrency": b"2"})
    job = scene.active_job()
    scene.run(admin.gate(scene.queue))
    scene.active_job()
    scene.expect_refused(admin.gate(scene.queue), "EMQRATE at concurrency ceiling")
    scene.run(jobs.complete(scene.queue, job.id, 1))
    scene.run(admin.gate(scene.queue))


@scenario("ceiling_claim", "A claim takes only as many jobs as fit under the queue's concurrency limit.")
def _ceiling_claim(scene: ScenarioQueue) -> None:
    scene.run(admin.set_ceiling(scene.queue, 2))
    ids = scene.jobs(3)
    scene.jobs(1, group=scene.lane("ceiling"))
    claims = scene.run(jobs.claim_many(scene.queue, 9))
    scene.expect("the number claimed and the reason for stopping", (len(claims.jobs), claims.idle), (2, Idle.CEILING))
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the reply to a lane claim", scene.run(lanes.claim(scene.queue)), None)
    scene.run(jobs.complete(scene.queue, claims.jobs[0].id, 1))
    scene.expect("the number claimed after a completion", len(scene.run(jobs.claim_many(scene.queue, 9)).jobs), 1)
    scene.run(admin.set_ceiling(scene.queue, None))
    scene.expect("the number of remaining jobs claimed", len(scene.run(jobs.claim_many(scene.queue, 9)).jobs), 1)
    scene.expect("the pending set", set(scene.members(scene.keys.pending)) & set(ids), set())


@scenario(
    "rate_limit", "At most n jobs are claimed per period, by the server's clock; the first claim opens the window."
)
def _rate_limit(scene: ScenarioQueue) -> None:
    scene.run(admin.set_rate(scene.queue, 3, period_ms=_PERIOD_MS))
    scene.jobs(6)
    before = scene.now_ms()
    claims = scene.run(jobs.claim_many(scene.queue, 2))
    scene.expect("the number claimed and the reason for stopping", (len(claims.jobs), claims.idle), (2, None))
    scene.expect("the rate limiter's count", scene.raw("GET", scene.keys.limiter), b"2")
    scene.expect_between("the rate limiter's PTTL", scene.raw("PTTL", scene.keys.limiter), 1, _PERIOD_MS)
    claims = scene.run(jobs.claim_many(scene.queue, 4))
    scene.expect("the number claimed and the reason for stopping", (len(claims.jobs), claims.idle), (1, Idle.RATE))
    scene.expect_between("the next claim time", claims.next_at_ms, before + _PERIOD_MS, scene.now_ms() + _PERIOD_MS + 1)
    scene.expect("the reply to a claim", scene.run(jobs.claim(scene.queue)), None)
    scene.expect("the reply to a lane claim", scene.run(lanes.claim(scene.queue)), None)
    scene.raw("DEL", scene.keys.limiter)
    scene.expect("the reply to a claim once the limiter is evicted", scene.run(jobs.claim(scene.queue)), None)
    scene.raw("HDEL", scene.keys.meta, "window")
    scene.expect("the number claimed in the next window", len(scene.run(jobs.claim_many(scene.queue, 9)).jobs), 3)


@scenario(
    "rate_consult",
    "The rate TTL is the limiter's PTTL once the limit is reached, and 0 before; reading it does not count against the "
    "limit.",
)
def _rate_consult(scene: ScenarioQueue) -> None:
    scene.expect("the rate TTL without a limiter", scene.run(admin.rate_ttl(scene.queue, n=1)), 0)
    scene.raw("SET", scene.keys.limiter, "5", "PX", _PERIOD_MS)
    scene.expect("the rate TTL below the limit", scene.run(admin.rate_ttl(scene.queue, n=6)), 0)
    scene.expect_between("the rate TTL at the limit", scene.run(admin.rate_ttl(scene.queue, n=5)), 1, _PERIOD_MS)
    scene.expect("the rate TTL without a limit", scene.run(admin.rate_ttl(scene.queue)), 0)
    scene.raw("HSET", scene.keys.meta, "max", "4")
    scene.expect_between(
        "the rate TTL at the limit stored in meta", scene.run(admin.rate_ttl(scene.queue)), 1, _PERIOD_MS
    )
    scene.expect("the rate limiter's count", scene.raw("GET", scene.keys.limiter), b"5")
