"""Ceiling, rate and pause of a queue (protocol §7, §12.2): read inside the claim, on the server's clock."""

from __future__ import annotations

from typing import Any

import pytest

from echomq.protocol import claim_time
from echomq.protocol.errors import InvalidInputError, RateError
from echomq.protocol.replies import Idle
from echomq.protocol.verbs import admin, jobs, lanes
from echomq.protocol.views import queue_view
from support.call_runner import Scene
from support.servers import wait_until

HOUR = 3_600_000
GROUP = lanes.lane_id("a")


def fill(scene: Scene, count: int) -> list[str]:
    """Jobs that wait, every other one in a lane."""
    ids = scene.minter.mint_many(count)
    for n, job_id in enumerate(ids):
        scene.run(lanes.enqueue(scene.queue, job_id, b"p", GROUP) if n % 2 else jobs.enqueue(scene.queue, job_id, b"p"))
    scene.drop_tokens()
    return ids


def take(scene: Scene, n: int = 99) -> tuple[int, Idle | None]:
    """How many jobs a claim of n brings, and why fewer."""
    claims = scene.run(jobs.claim_many(scene.queue, n))
    return len(claims.jobs), claims.idle


# Ceiling


def test_concurrency_limit_covers_jobs_in_and_outside_lanes(scene: Scene) -> None:
    fill(scene, 9)
    scene.run(admin.set_ceiling(scene.queue, 4))
    assert [take(scene, 3), take(scene, 3), take(scene)] == [(3, None), (1, Idle.CEILING), (0, Idle.CEILING)]
    held = list(scene.snapshot().places["active"])
    scene.run(jobs.complete_many(scene.queue, [(i, 1) for i in held[:2]]))
    assert take(scene) == (2, Idle.CEILING)


def test_gate_verb_raises_rate_error_at_the_concurrency_limit(scene: Scene) -> None:
    (job_id, _) = fill(scene, 2)
    scene.run(admin.gate(scene.queue))
    scene.run(admin.set_ceiling(scene.queue, 1))
    scene.run(admin.gate(scene.queue))
    take(scene)
    refusal = scene.refusal(admin.gate(scene.queue))
    assert isinstance(refusal, RateError)
    assert refusal.reply == "EMQRATE at concurrency ceiling"
    scene.run(jobs.complete(scene.queue, job_id, 1))
    scene.run(admin.gate(scene.queue))


@pytest.mark.parametrize(("before", "after", "tokens"), [(2, 5, 3), (2, None, 5), (5, 2, 0), (None, 2, 0), (7, 7, 0)])
def test_raising_the_concurrency_limit_pushes_a_wake_per_unblocked_job(
    scene: Scene, before: int | None, after: int | None, tokens: int
) -> None:
    fill(scene, 7)
    scene.run(admin.set_ceiling(scene.queue, before))
    scene.run(admin.set_ceiling(scene.queue, after))
    assert scene.tokens() == tokens


def test_invalid_stored_concurrency_limit_is_ignored(scene: Scene) -> None:
    fill(scene, 2)
    for value in ("0", "-1", "", "many"):
        scene.execute("HSET", scene.keys.meta, "concurrency", value)
        scene.run(admin.gate(scene.queue))
    assert take(scene) == (2, Idle.EMPTY)


# Rate


def test_rate_limit_caps_claims_per_period(scene: Scene) -> None:
    fill(scene, 9)
    scene.run(admin.set_rate(scene.queue, 4, period_ms=HOUR))
    assert [take(scene, 3), take(scene, 3), take(scene)] == [(3, None), (1, Idle.RATE), (0, Idle.RATE)]
    scene.run(jobs.complete_many(scene.queue, [(i, 1) for i in scene.snapshot().places["active"]]))
    assert take(scene) == (0, Idle.RATE)


def test_rate_window_starts_at_the_first_claim_and_its_end_is_reported(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    assert scene.execute("EXISTS", scene.keys.limiter) == 0
    before = scene.now_ms()
    claims = scene.run(jobs.claim_many(scene.queue, 9))
    assert claims.next_at_ms is not None
    assert before + HOUR < claims.next_at_ms <= scene.now_ms() + HOUR + 1
    left_ms = scene.run(admin.rate_ttl(scene.queue))
    assert before + left_ms <= claims.next_at_ms <= scene.now_ms() + left_ms + 2  # each of two readings is rounded
    later = scene.run(jobs.claim_many(scene.queue, 9))
    assert abs((later.next_at_ms or 0) - claims.next_at_ms) <= 1


def test_slow_claim_reports_the_exact_end_of_the_rate_window(scene: Scene) -> None:
    """On Redis 7.0 the clock runs on during a script."""
    scene.run(jobs.enqueue_many(scene.queue, [(each, b"p") for each in scene.minter.mint_many(501)]))
    scene.run(admin.set_rate(scene.queue, 500, period_ms=HOUR))
    claims = scene.run(jobs.claim_many(scene.queue, 501))
    assert claims.next_at_ms == scene.execute("PEXPIRETIME", scene.keys.limiter) + 1


def test_later_claim_does_not_extend_the_rate_window(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 3, period_ms=HOUR))
    take(scene, 1)
    scene.execute("PEXPIRE", scene.keys.limiter, HOUR // 2)
    take(scene, 1)
    assert scene.execute("PTTL", scene.keys.limiter) <= HOUR // 2
    assert scene.execute("GET", scene.keys.limiter) == b"2"


def test_next_at_ms_prefers_a_job_due_before_the_rate_window_ends(scene: Scene) -> None:
    fill(scene, 2)
    at_ms = scene.now_ms() + HOUR // 2
    scene.run(jobs.enqueue_at(scene.queue, scene.mint(), b"p", at_ms=at_ms))
    scene.run(admin.set_rate(scene.queue, 1, period_ms=HOUR))
    assert scene.run(jobs.claim_many(scene.queue, 9)).next_at_ms == at_ms


def test_claims_resume_after_the_rate_window_ends(scene: Scene) -> None:
    fill(scene, 4)
    scene.run(admin.set_rate(scene.queue, 2, period_ms=40))
    assert take(scene)[0] == 2
    wait_until(lambda: take(scene)[0] == 2)


def test_rate_limited_claim_always_reports_a_future_next_at_ms(scene: Scene) -> None:
    fill(scene, 2)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=20))
    assert take(scene, 1)[0] == 1
    told = []
    while not (claims := scene.run(jobs.claim_many(scene.queue, 1))).jobs:
        told.append((claims.next_at_ms or 0) - claims.now_ms)
    assert [ahead for ahead in told if ahead < 1] == []


def test_empty_claim_does_not_count_against_the_rate_limit(scene: Scene) -> None:
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    assert take(scene) == (0, Idle.EMPTY)
    assert scene.execute("EXISTS", scene.keys.limiter) == 0
    fill(scene, 3)
    assert take(scene) == (2, Idle.RATE)


def test_rate_ttl_is_zero_until_the_rate_limit_is_used_up(scene: Scene) -> None:
    fill(scene, 3)
    assert scene.run(admin.rate_ttl(scene.queue)) == 0
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    assert scene.run(admin.rate_ttl(scene.queue)) == 0
    take(scene, 1)
    assert scene.run(admin.rate_ttl(scene.queue)) == 0
    assert HOUR - 10_000 < scene.run(admin.rate_ttl(scene.queue, n=1)) <= HOUR
    take(scene, 1)
    assert HOUR - 10_000 < scene.run(admin.rate_ttl(scene.queue)) <= HOUR
    assert scene.run(admin.rate_ttl(scene.queue, n=3)) == 0


def test_shorter_period_shortens_the_open_rate_window(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=HOUR))
    assert take(scene)[0] == 1
    scene.run(admin.set_rate(scene.queue, 1, period_ms=50))
    assert scene.execute("PTTL", scene.keys.limiter) <= 50
    wait_until(lambda: take(scene)[0] == 1)


@pytest.mark.parametrize(("n", "period_ms", "tokens"), [(1, HOUR // 2, 1), (2, HOUR // 2, 1), (1, HOUR, 0), (3, 50, 2)])
def test_shortening_the_rate_window_wakes_waiting_consumers(scene: Scene, n: int, period_ms: int, tokens: int) -> None:
    fill(scene, 4)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=HOUR))
    take(scene)
    scene.drop_tokens()
    scene.run(admin.set_rate(scene.queue, n, period_ms=period_ms))
    assert scene.tokens() == tokens
    scene.drop_tokens()
    scene.run(admin.set_rate(scene.queue, n, period_ms=period_ms))
    assert scene.tokens() == 0


def test_rate_window_outlasts_the_eviction_of_its_counter(scene: Scene) -> None:
    def evicted(call):
        scene.execute("DEL", scene.keys.limiter)
        return scene.run(call)

    fill(scene, 5)
    scene.run(admin.set_rate(scene.queue, 3, period_ms=HOUR))
    first = scene.run(jobs.claim_many(scene.queue, 2))
    second = evicted(jobs.claim_many(scene.queue, 9))
    assert (len(second.jobs), second.next_at_ms) == (1, first.now_ms + HOUR + 1)
    assert evicted(queue_view.queue(scene.queue)).rate_spent == 3
    assert HOUR // 2 < evicted(admin.rate_ttl(scene.queue)) <= HOUR
    evicted(claim_time.for_refunded_release(jobs.release(scene.queue, first.jobs[0].id, 1), first.now_ms))
    evicted(admin.set_rate(scene.queue, 3, period_ms=HOUR // 2))
    last = evicted(jobs.claim_many(scene.queue, 9))
    assert (len(last.jobs), last.next_at_ms <= last.now_ms + HOUR // 2 + 1) == (1, True)
    scene.run(admin.set_rate(scene.queue, None))
    assert scene.execute("EXISTS", scene.keys.meta) == 0


@pytest.mark.parametrize("ends_in_ms", [-1, 2 * HOUR], ids=["over", "from a longer period"])
def test_outdated_copy_of_the_rate_window_is_ignored(scene: Scene, ends_in_ms: int) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    scene.execute("HSET", scene.keys.meta, "window", f"2 {scene.now_ms() + ends_in_ms}")
    assert take(scene) == (2, Idle.RATE)


def test_refund_of_the_only_start_closes_the_rate_window(scene: Scene) -> None:
    fill(scene, 1)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=HOUR))
    claims = scene.run(jobs.claim_many(scene.queue, 1))
    scene.run(claim_time.for_refunded_release(jobs.release(scene.queue, claims.jobs[0].id, 1), claims.now_ms))
    assert (scene.execute("EXISTS", scene.keys.limiter), take(scene)[0]) == (0, 1)


def test_rate_counter_without_a_ttl_does_not_block_the_queue(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    scene.execute("SET", scene.keys.limiter, 5)
    assert take(scene) == (2, Idle.RATE)
    assert scene.execute("PTTL", scene.keys.limiter) > 0


def test_removing_the_rate_limit_pushes_a_wake_per_unblocked_job(scene: Scene) -> None:
    fill(scene, 5)
    scene.run(admin.set_rate(scene.queue, 2, period_ms=HOUR))
    take(scene)
    scene.drop_tokens()
    scene.run(admin.set_rate(scene.queue, None))
    assert scene.tokens() == 3
    assert scene.execute("HGETALL", scene.keys.meta) == {}


# Pause


def test_paused_queue_blocks_claims_but_accepts_enqueues_and_completions(scene: Scene) -> None:
    held, *_ = fill(scene, 3)
    take(scene, 1)
    scene.run(admin.pause_queue(scene.queue))
    assert scene.run(admin.is_paused(scene.queue)) is True
    assert take(scene) == (0, Idle.PAUSED)
    assert scene.run(lanes.claim(scene.queue)) is None
    fill(scene, 2)
    scene.run(jobs.complete(scene.queue, held, 1))
    scene.run(admin.resume_queue(scene.queue))
    assert scene.run(admin.is_paused(scene.queue)) is False
    assert scene.tokens() == 4
    assert take(scene) == (4, Idle.EMPTY)


@pytest.mark.parametrize("value", ["1", "0", "", "false"])
def test_any_value_in_the_paused_field_pauses_the_queue(scene: Scene, value: str) -> None:
    fill(scene, 1)
    scene.execute("HSET", scene.keys.meta, "paused", value)
    assert scene.run(admin.is_paused(scene.queue)) is True
    assert take(scene) == (0, Idle.PAUSED)


def test_resuming_an_unpaused_queue_pushes_no_wake(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.resume_queue(scene.queue))
    assert scene.tokens() == 0


def test_resume_pushes_no_more_wakes_than_the_concurrency_limit(scene: Scene) -> None:
    fill(scene, 5)
    scene.run(admin.set_ceiling(scene.queue, 2))
    scene.run(admin.pause_queue(scene.queue))
    scene.run(admin.resume_queue(scene.queue))
    assert scene.tokens() == 2


def test_set_retention_pushes_no_wake(scene: Scene) -> None:
    fill(scene, 3)
    scene.run(admin.set_retention(scene.queue, dead_max=5, dead_age_ms=HOUR))
    assert scene.tokens() == 0
    assert scene.execute("HGETALL", scene.keys.meta) == {b"dead_max": b"5", b"dead_age_ms": b"%d" % HOUR}


# Bad input


@pytest.mark.parametrize("value", [0, -1, 1.5, "5", True, 2**53])
def test_invalid_concurrency_limit_or_rate_is_rejected(value: Any) -> None:
    with pytest.raises(InvalidInputError, match="ceiling"):
        admin.set_ceiling("q", value)
    with pytest.raises(InvalidInputError, match="n must be"):
        admin.set_rate("q", value, period_ms=5)
    with pytest.raises(InvalidInputError, match="period_ms"):
        admin.set_rate("q", 5, period_ms=value)
    if value != 0:
        with pytest.raises(InvalidInputError):
            admin.rate_ttl("q", n=value)


@pytest.mark.parametrize("period_ms", [2**46 - 1, 2**46])
def test_rate_limit_works_with_the_maximum_period(scene: Scene, period_ms: int) -> None:
    fill(scene, 3)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=period_ms))
    assert [take(scene), take(scene)] == [(1, Idle.RATE), (0, Idle.RATE)]
    assert period_ms - HOUR < scene.execute("PTTL", scene.keys.limiter) <= period_ms


@pytest.mark.parametrize("period_ms", [2**46 + 1, 2**53 - 1])
def test_period_above_the_maximum_is_rejected(period_ms: int) -> None:
    with pytest.raises(InvalidInputError, match="period_ms must be from 1 to 70368744177664"):
        admin.set_rate("q", 1, period_ms=period_ms)


def test_set_rate_requires_period_ms() -> None:
    with pytest.raises(InvalidInputError, match="period_ms"):
        admin.set_rate("q", 5)
