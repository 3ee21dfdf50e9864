"""Waking idle workers, and what an empty claim reports (protocol §12.2)."""

from __future__ import annotations

from collections.abc import Callable

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, PAST, ScenarioQueue
from echomq.protocol.replies import Idle
from echomq.protocol.verbs import admin, jobs, lanes, repeat


@scenario("wake_pushed", "Every verb pushes one wake for each job that it makes claimable.")
def _wake_pushed(scene: ScenarioQueue) -> None:
    group = scene.lane("wake")

    def expect_wakes(what: str, n: int, act: Callable[[], object]) -> None:
        scene.clear_wakes()
        act()
        scene.expect(f"the number of wakes after {what}", scene.wake_count(), n)
        scene.expect("the values in the wake list", set(scene.items(scene.keys.wake)), {"1"} if n else set[str]())

    def active_jobs(n: int) -> list[str]:
        ids = scene.jobs(n)
        scene.run(jobs.claim_many(scene.queue, n))
        return ids

    expect_wakes("one enqueue", 1, scene.job)
    expect_wakes("a batch", 3, lambda: scene.jobs(3))
    scene.run(admin.drain(scene.queue))
    expect_wakes("two enqueues to a lane", 2, lambda: scene.jobs(2, group=group))
    scene.run(lanes.pause(scene.queue, group))
    expect_wakes("an enqueue to a paused lane", 0, lambda: scene.jobs(1, group=group))
    expect_wakes("resuming a lane with 3 jobs", 3, lambda: scene.run(lanes.resume(scene.queue, group)))
    scene.run(lanes.drain(scene.queue, group))
    later = [scene.scheduled_job() for _ in range(3)]
    scene.make_due(*later)
    expect_wakes("promoting 3 jobs", 3, lambda: scene.run(jobs.promote(scene.queue)))
    scene.run(admin.pause_queue(scene.queue))
    expect_wakes("resuming the queue", 3, lambda: scene.run(admin.resume_queue(scene.queue)))
    scene.run(admin.drain(scene.queue))
    (released,) = active_jobs(1)
    expect_wakes("a release", 1, lambda: scene.run(jobs.release(scene.queue, released, 1)))
    scene.run(admin.drain(scene.queue))
    scene.expire_leases(*active_jobs(2))
    expect_wakes("reaping 2 jobs", 2, lambda: scene.run(jobs.reap(scene.queue)))
    scene.run(jobs.claim_many(scene.queue, 2))
    scene.expire_leases(*scene.members(scene.keys.active))
    expect_wakes("sweeping 2 jobs", 2, lambda: scene.run(jobs.sweep(scene.queue, max_stalled=9)))
    scene.run(admin.drain(scene.queue))
    (dead,) = active_jobs(1)
    final_failure = jobs.retry(scene.queue, dead, 1, delay_ms=0, max_attempts=1, error="e")
    expect_wakes("a final failure", 0, lambda: scene.run(final_failure))
    expect_wakes("reprocessing", 1, lambda: scene.run(admin.reprocess_job(scene.queue, dead)))


@scenario("wake_ceiling", "Making room under the queue's concurrency limit pushes a wake for each job that now fits.")
def _wake_ceiling(scene: ScenarioQueue) -> None:
    scene.run(admin.set_ceiling(scene.queue, 1))
    first, _second = scene.jobs(2)
    scene.claim()
    scene.run(jobs.claim(scene.queue))
    scene.expect("the number of wakes at the concurrency limit", scene.wake_count(), 0)
    scene.run(jobs.complete(scene.queue, first, 1))
    scene.expect("the number of wakes after a completion", scene.wake_count(), 1)
    scene.claim()
    scene.clear_wakes()
    scene.run(admin.set_ceiling(scene.queue, 5))
    scene.jobs(2)
    scene.expect("the number of wakes when two more jobs fit", scene.wake_count(), 2)
    scene.run(admin.set_ceiling(scene.queue, 1))
    scene.clear_wakes()
    scene.run(admin.set_ceiling(scene.queue, 3))
    scene.expect("the number of wakes after raising the concurrency limit", scene.wake_count(), 2)


@scenario("wake_cap", "A queue never has more than 64 wakes.")
def _wake_cap(scene: ScenarioQueue) -> None:
    scene.jobs(70)
    scene.job()
    scene.expect("the number of wakes", scene.wake_count(), 64)
    scene.jobs(3, group=scene.lane("cap"))
    scene.run(admin.pause_queue(scene.queue))
    scene.run(admin.resume_queue(scene.queue))
    scene.expect("the number of wakes after more enqueues", scene.wake_count(), 64)


@scenario("wake_earliest", "A schedule, retry or delay pushes one wake only if the job becomes the earliest scheduled.")
def _wake_earliest(scene: ScenarioQueue) -> None:
    def expect_wakes(what: str, n: int) -> None:
        scene.expect(f"the number of wakes after {what}", scene.wake_count(), n)
        scene.clear_wakes()

    middle = scene.scheduled_job(delay_ms=FAR_MS)
    expect_wakes("scheduling the first job", 1)
    scene.scheduled_job(delay_ms=2 * FAR_MS)
    expect_wakes("scheduling a later job", 0)
    scene.scheduled_job(delay_ms=FAR_MS // 2)
    expect_wakes("scheduling an earlier job", 1)
    job = scene.active_job()
    scene.clear_wakes()
    scene.run(jobs.retry(scene.queue, job.id, 1, delay_ms=FAR_MS // 4, max_attempts=9, error="e"))
    expect_wakes("a retry that is due first", 1)
    job = scene.active_job()
    scene.clear_wakes()
    scene.run(jobs.retry(scene.queue, job.id, 1, delay_ms=FAR_MS, max_attempts=9, error="e"))
    expect_wakes("a retry that is not due first", 0)
    job = scene.active_job()
    scene.clear_wakes()
    scene.run(jobs.delay(scene.queue, job.id, 1, delay_ms=FAR_MS // 6))
    expect_wakes("a delay that is due first", 1)
    scene.run(jobs.reschedule(scene.queue, middle, delay_ms=FAR_MS // 8))
    expect_wakes("rescheduling a job to be due first", 1)


@scenario("wake_swept", "A claim that finds nothing deletes all wakes in the same call; one that finds a job does not.")
def _wake_swept(scene: ScenarioQueue) -> None:
    scene.jobs(2)
    scene.claim()
    scene.expect("the number of wakes after a claim", scene.wake_count(), 2)
    scene.claim()
    scene.run(jobs.claim(scene.queue))
    scene.expect("whether the wake list exists after an empty claim", scene.raw("EXISTS", scene.keys.wake), 0)
    scene.job()
    scene.claim()
    scene.run(lanes.claim(scene.queue))
    scene.expect("whether the wake list exists after an empty lane claim", scene.raw("EXISTS", scene.keys.wake), 0)


@scenario("claim_why", "A claim that returns fewer jobs than asked for says why: empty, paused, ceiling or rate.")
def _claim_why(scene: ScenarioQueue) -> None:
    def idle_reason() -> Idle | None:
        return scene.run(jobs.claim_many(scene.queue, 2)).idle

    scene.expect("the reason given for an empty queue", idle_reason(), Idle.EMPTY)
    scene.jobs(5)
    scene.expect("the reason given when all requested jobs were claimed", idle_reason(), None)
    scene.run(admin.set_ceiling(scene.queue, 3))
    scene.expect("the reason given at the concurrency limit", idle_reason(), Idle.CEILING)
    scene.run(admin.set_ceiling(scene.queue, None))
    scene.run(admin.set_rate(scene.queue, 1, period_ms=FAR_MS))
    scene.expect("the reason given at the rate limit", idle_reason(), Idle.RATE)
    scene.run(admin.pause_queue(scene.queue))
    scene.expect("the reason given for a paused queue", idle_reason(), Idle.PAUSED)


@scenario("claim_next", "An empty claim says when to try again: the earliest time in schedule, repeat or cron.")
def _claim_next(scene: ScenarioQueue) -> None:
    def next_at_ms() -> int | None:
        claims = scene.run(jobs.claim_many(scene.queue, 1))
        scene.expect_between("the server's time in the reply", claims.now_ms, before, scene.now_ms())
        return claims.next_at_ms

    before = scene.now_ms()
    scene.expect("the next claim time when nothing is scheduled", next_at_ms(), None)
    later = scene.scheduled_job()
    score = scene.score("schedule", later)
    scene.expect("the next claim time with a scheduled job", next_at_ms(), score)
    scene.key("repeat:tick")
    first = before + FAR_MS // 2
    scene.run(repeat.register(scene.queue, "tick", every_ms=1_000, template=b"t", first_run_ms=first))
    scene.expect("the next claim time with an earlier repeat entry", next_at_ms(), first)
    scene.raw("ZADD", scene.keys.cron, first - 5, "tock")
    scene.expect("the next claim time with an earlier cron entry", next_at_ms(), first - 5)
    scene.make_due(later)
    scene.expect("the next claim time with an overdue entry", next_at_ms(), PAST)
