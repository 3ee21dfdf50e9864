"""Lane limits and rates, timed pauses, waits for a retry in an ordered lane, and weighted turns (protocol §6)."""

from __future__ import annotations

import math
from typing import Final

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.protocol import claim_time
from echomq.protocol.verbs import admin, admission, jobs, lanes

_HOUR_MS: Final = 3_600_000


def _send(scene: ScenarioQueue, group: str, rule: str, n: int = 1) -> None:
    for job_id in scene.mint_many(n):
        call = admission.admit(scene.queue, job_id, b"p", group=group, lane_text="ruled")
        scene.run(admission.with_lane_rule(call, rule))


def _claim_count(scene: ScenarioQueue) -> int:
    return len(scene.run(jobs.claim_many(scene.queue, 10)).jobs)


@scenario(
    "lane_rule",
    "A limit set by a send applies unless an operator has set one, and is removed with the lane's last job.",
)
def _lane_rule(scene: ScenarioQueue) -> None:
    group = scene.lane("ruled")
    _send(scene, group, "1 0 0", 4)
    rules = {group: b"1 0 0", f"{group}:by_code": b"1"}
    scene.expect("the lane rules", scene.hash(scene.keys.lanes_rules), rules)
    scene.expect("the number claimed under the sender's limit", _claim_count(scene), 1)
    scene.run(lanes.limit(scene.queue, group, 2))
    _send(scene, group, "3 0 0")
    scene.expect("the number claimed under the operator's limit", _claim_count(scene), 1)
    scene.run(lanes.limit(scene.queue, group, None))
    scene.expect("the number claimed under the latest sender's limit", _claim_count(scene), 1)
    scene.run(lanes.limit(scene.queue, group, math.inf))
    scene.expect("the number claimed when the lane is exempt", _claim_count(scene), 2)
    scene.run(lanes.limit(scene.queue, group, None))
    scene.run(jobs.complete_many(scene.queue, [(job_id, 1) for job_id in scene.members(scene.keys.active)]))
    remaining = [scene.hash(key) for key in (scene.keys.lanes_rules, scene.keys.glimit, scene.keys.lanes)]
    scene.expect("the lane rules, limits and names after the last job", remaining, [{}, {}, {}])


@scenario("lane_rate", "A lane that has had n claims within its period leaves the ring until promote reopens it.")
def _lane_rate(scene: ScenarioQueue) -> None:
    group = scene.lane("ruled")
    _send(scene, group, f"0 2 {_HOUR_MS}", 4)
    claims = scene.run(jobs.claim_many(scene.queue, 10))
    opens_ms, starts = claims.now_ms + _HOUR_MS + 1, scene.keys.lane_starts(group)
    scene.expect("the number claimed and the next claim time", (len(claims.jobs), claims.next_at_ms), (2, opens_ms))
    scene.expect("the lane's recorded start times", scene.items(starts), [str(claims.now_ms)] * 2)
    scene.expect("when the start times can be deleted", scene.zset(scene.keys.lanes_starts), {group: opens_ms})
    scene.expect(
        "the resting set and the lane ring", (scene.zset(scene.keys.resting), scene.ring()), ({group: opens_ms}, [])
    )
    scene.expect("the number promoted before the lane is due", scene.run(jobs.promote(scene.queue)), 0)
    scene.raw("ZADD", scene.keys.resting, 1, group)
    scene.expect(
        "the number promoted and the lane ring", (scene.run(jobs.promote(scene.queue)), scene.ring()), (1, [group])
    )
    scene.expect("the number claimed from a lane that was reopened early", _claim_count(scene), 0)
    scene.raw("LSET", starts, 1, claims.now_ms - _HOUR_MS - 1)
    scene.raw("ZADD", scene.keys.resting, 1, group)
    scene.run(jobs.promote(scene.queue))
    scene.expect("the number claimed once one start has left the window", _claim_count(scene), 1)


@scenario(
    "lane_pause_for",
    "Of two timed pauses, the one that ends later applies; resume ends it, and so does promote once it is due.",
)
def _lane_pause_for(scene: ScenarioQueue) -> None:
    group = scene.lane("paused")
    scene.jobs(2, group=group)
    now_ms = scene.now_ms()
    for span_ms in (_HOUR_MS, 3 * _HOUR_MS, 2 * _HOUR_MS):
        scene.run(lanes.pause_for(scene.queue, group, span_ms))
    ends_ms = scene.score("resting", group)
    scene.expect_between("the end of the pause", ends_ms, now_ms + 3 * _HOUR_MS, scene.now_ms() + 3 * _HOUR_MS)
    scene.expect("the number claimed during the pause", _claim_count(scene), 0)
    scene.run(lanes.resume(scene.queue, group))
    scene.expect("the lane ring and wakes after resume", (scene.ring(), scene.wake_count()), ([group], 2))
    scene.run(lanes.pause_for(scene.queue, group, 0))
    scene.expect(
        "the numbers promoted and claimed", (scene.run(jobs.promote(scene.queue)), _claim_count(scene)), (1, 2)
    )
    scene.expect(
        "the lane rules and limits", (scene.hash(scene.keys.lanes_rules), scene.hash(scene.keys.glimit)), ({}, {})
    )


@scenario(
    "lane_wait",
    "An ordered lane waits for a retrying job until that job leaves it; a separate pause keeps its own end time.",
)
def _lane_wait(scene: ScenarioQueue) -> None:
    group = scene.lane("ordered")
    first, second = scene.jobs(2, group=group)
    job = scene.claim()
    scene.run(lanes.pause_for(scene.queue, group, _HOUR_MS))
    pause_ms, now_ms = scene.zset(scene.keys.resting)[group], scene.now_ms()
    scene.run(
        jobs.retry(scene.queue, first, job.token, delay_ms=2 * _HOUR_MS, max_attempts=9, error="e", in_order=True)
    )
    scene.expect_state(first, "pending", "lane")
    ends_ms = scene.zset(scene.keys.resting)[group]
    scene.expect_between("the end of the lane's wait", ends_ms, now_ms + 2 * _HOUR_MS, scene.now_ms() + 2 * _HOUR_MS)
    pause = f"{first} {ends_ms - pause_ms} retry".encode()
    scene.expect("the lane rules", scene.hash(scene.keys.lanes_rules), {f"{group}:pause": pause})
    scene.expect("the number claimed during the wait", _claim_count(scene), 0)
    scene.run(admin.cancel_job(scene.queue, first))
    scene.expect("the end of the pause after the job has left", scene.score("resting", group), pause_ms)
    scene.expect("the lane rules after the job has left", scene.hash(scene.keys.lanes_rules), {f"{group}:pause": b"1"})
    scene.run(lanes.resume(scene.queue, group))
    scene.expect("the next job", scene.claim().id, second)


@scenario(
    "put_off",
    "Postponing a job does not count as a failure. In an ordered lane the job keeps its position, and the lane waits "
    "for it.",
)
def _put_off(scene: ScenarioQueue) -> None:
    group = scene.lane("ordered")
    first, _ = scene.jobs(2, group=group)
    at_ms = scene.now_ms() + _HOUR_MS
    scene.run(jobs.put_off(scene.queue, first, scene.claim().token, at_ms=at_ms, in_order=True, hours="at night"))
    scene.expect_state(first, "pending", "lane")
    noted = scene.field(first, "hours"), scene.field(first, "failures")
    scene.expect("the job's hours and failures", noted, (b"1 at night", None))
    scene.expect(
        "the end of the lane's wait and the number claimed",
        (scene.score("resting", group), _claim_count(scene)),
        (at_ms, 0),
    )
    scene.expect("the reply to ending the wait", scene.run(lanes.end_wait(scene.queue, first)), True)
    scene.expect(
        "the number promoted and the next job", (scene.run(jobs.promote(scene.queue)), scene.claim().id), (1, first)
    )
    scene.run(jobs.put_off(scene.queue, first, 2, at_ms=at_ms))
    scene.expect("the job's due time in an unordered lane", scene.score("schedule", first), at_ms)
    scene.expect("the number claimed from the unordered lane", _claim_count(scene), 1)


@scenario(
    "rate_refund",
    "The claim of a job that did not start is refunded to the queue's and the lane's rate, but only within the same "
    "window.",
)
def _rate_refund(scene: ScenarioQueue) -> None:
    scene.run(admin.set_rate(scene.queue, 2, period_ms=_HOUR_MS))
    _send(scene, scene.lane("ruled"), f"0 2 {_HOUR_MS}", 5)
    claims = scene.run(jobs.claim_many(scene.queue, 10))
    first, second = (jobs.put_off(scene.queue, job.id, job.token, delay_ms=_HOUR_MS) for job in claims.jobs)
    scene.run(claim_time.for_put_off(first, claims.now_ms - 1, refund=True))
    scene.expect("whether the queue's rate limit is still used up", scene.run(admin.rate_ttl(scene.queue)) > 0, True)
    refund = claim_time.for_put_off(second, claims.now_ms, refund=True)
    scene.run(refund)
    scene.expect_refused(refund, "EMQSTATE delay not active")
    scene.expect("the number claimed after one refund", _claim_count(scene), 1)
    scene.run(admin.set_rate(scene.queue, 9, period_ms=_HOUR_MS))
    scene.expect("the number claimed under the lane's rate alone", _claim_count(scene), 0)


@scenario("lane_turns", "A lane of weight w gets w jobs in a row, however many jobs each claim asks for.")
def _lane_turns(scene: ScenarioQueue) -> None:
    heavy, light = scene.lane("heavy"), scene.lane("light")
    scene.run(lanes.weight(scene.queue, heavy, 3))
    scene.jobs(7, group=heavy)
    scene.jobs(3, group=light)
    served = [job.group for n in (1, 1, 3, 5) for job in scene.run(jobs.claim_many(scene.queue, n)).jobs]
    scene.expect(
        "the order in which the lanes were served", served, [*[heavy] * 3, light, *[heavy] * 3, light, heavy, light]
    )
