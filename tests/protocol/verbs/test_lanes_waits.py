"""A lane that waits for a job, where the scenarios and the state machine do not go: keys, rates and other clients."""

from __future__ import annotations

import pytest

from echomq.protocol.replies import Claimed, RetryReply
from echomq.protocol.verbs import admin, admission, jobs, lanes, lapses
from echomq.protocol.verbs.admission import Debounce, Dedup, Throttle
from support.call_runner import Scene
from support.job_scenes import HOUR, A, found, in_lane, make_active

ORDERED = "1 0 0"


def send(scene: Scene, payload: bytes = b"p", rule: str = ORDERED, **options: object) -> str:
    call = admission.admit(scene.queue, scene.mint(), payload, group=A, lane_text="a", **options)
    return scene.run(admission.with_lane_rule(call, rule)).id


def claim(scene: Scene) -> list[str]:
    """Open the lanes that are due, as a worker does, and claim."""
    scene.run(jobs.promote(scene.queue))
    return [job.id for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs]


def fail(scene: Scene, job_id: str, delay_ms: int = HOUR, most: int = 9) -> RetryReply:
    return scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=delay_ms, max_attempts=most, error="e", in_order=True))


def awaited(scene: Scene, **options: object) -> str:
    job_id = send(scene, **options)
    assert claim(scene) == [job_id]
    fail(scene, job_id)
    return job_id


def test_job_without_a_lane_is_scheduled_normally_despite_the_in_order_option(scene: Scene) -> None:
    failed, put_off = make_active(scene), make_active(scene)
    fail(scene, failed)
    scene.run(jobs.put_off(scene.queue, put_off, 1, delay_ms=HOUR, in_order=True))
    assert [scene.places(job_id) for job_id in (failed, put_off)] == [["schedule"]] * 2


def test_dead_job_unblocks_the_next_job_in_an_ordered_lane(scene: Scene) -> None:
    first, second = send(scene), send(scene)
    claim(scene)
    assert (fail(scene, first, most=1), claim(scene)) == (RetryReply.DEAD, [second])


@pytest.mark.parametrize("verb", ["retry", "put off"])
def test_in_order_retry_without_delay_does_not_pause_the_lane_and_pushes_one_wake(scene: Scene, verb: str) -> None:
    first, *_ = (in_lane(scene) for _ in range(3))
    scene.run(jobs.claim(scene.queue))
    scene.drop_tokens()
    if verb == "retry":
        fail(scene, first, 0)
    else:
        scene.run(jobs.put_off(scene.queue, first, 1, delay_ms=0, in_order=True))
    assert (scene.score("resting", A), scene.tokens(), claim(scene)[0]) == (None, 1, first)


def test_removing_the_job_a_lane_waits_for_leaves_no_lane_keys(scene: Scene) -> None:
    scene.run(admin.remove_job(scene.queue, awaited(scene)))
    assert (found(scene), claim(scene)) == ([], [])
    assert scene.execute("KEYS", scene.keys.base + "[glr]*") == []


def test_send_with_a_different_lane_rate_does_not_end_the_wait(scene: Scene) -> None:
    awaited(scene)
    send(scene, rule=f"1 5 {HOUR}")
    assert claim(scene) == []


def test_end_wait_does_not_reset_a_used_up_lane_rate(scene: Scene) -> None:
    assert scene.run(lanes.end_wait(scene.queue, awaited(scene, rule=f"1 1 {HOUR}")))
    assert claim(scene) == []


@pytest.mark.parametrize(("token", "runs"), [(1, True), (2, False)])
def test_end_delay_ends_the_lane_wait_only_with_the_current_token(scene: Scene, token: int, runs: bool) -> None:
    job_id = awaited(scene)
    scene.run(lapses.end_delay(scene.queue, Claimed(job_id, b"p", token, 0, 0)))
    assert claim(scene) == [job_id] * runs


def test_debounce_reschedules_the_lane_wait_and_keeps_the_job_first(scene: Scene) -> None:
    job_id = awaited(scene, dedup=Debounce("k", 9 * HOUR))
    send(scene)
    before_ms = scene.now_ms()
    assert send(scene, b"new", delay_ms=3 * HOUR, dedup=Debounce("k", 9 * HOUR)) == job_id
    assert before_ms <= scene.score("resting", A) - 3 * HOUR <= scene.now_ms()
    assert scene.places(job_id) == [f"g:{A}:pending"]
    assert scene.run(lanes.end_wait(scene.queue, job_id))
    assert (claim(scene), scene.row(job_id)[b"payload"]) == ([job_id], b"new")


def test_throttle_replaces_the_payload_without_changing_the_lane_wait(scene: Scene) -> None:
    throttle = Throttle("k", 9 * HOUR, replace=True)
    job_id = awaited(scene, dedup=throttle)
    ends_ms = scene.score("resting", A)
    assert send(scene, b"new", dedup=throttle) == job_id
    assert (scene.score("resting", A), scene.row(job_id)[b"payload"]) == (ends_ms, b"new")


def test_failed_job_with_a_pending_replacement_reruns_at_once_with_the_new_payload(scene: Scene) -> None:
    job_id = send(scene, dedup=Dedup("k", replace=True))
    claim(scene)
    assert send(scene, b"new", dedup=Dedup("k", replace=True)) != job_id
    fail(scene, job_id)
    assert (claim(scene), scene.row(job_id)[b"payload"]) == ([job_id], b"new")


def test_lane_waiting_for_a_job_removed_by_another_client_can_be_resumed(scene: Scene) -> None:
    job_id, second = awaited(scene), send(scene)
    pause, ends_ms = scene.execute("HGET", scene.keys.lanes_rules, f"{A}:pause"), scene.score("resting", A)
    scene.run(admin.cancel_job(scene.queue, job_id))
    scene.execute("HSET", scene.keys.lanes_rules, f"{A}:pause", pause)
    scene.execute("ZADD", scene.keys.resting, ends_ms, A)
    assert (found(scene), claim(scene)) == ([], [])
    scene.run(lanes.resume(scene.queue, A))
    assert claim(scene) == [second]


def test_job_that_is_retried_in_its_ordered_lane_counts_as_retrying(scene: Scene) -> None:
    job_id = awaited(scene)

    assert scene.score("metrics:failing", job_id) == scene.score("resting", A)
