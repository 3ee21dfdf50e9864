"""Rows with a `group` on the flat verbs (protocol §6): back to their lane, with the counts of the lane right.

The scenes are built with plain commands, as another client would leave them; the fixture that runs after every
test checks the ring and `gactive`.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.protocol.call import Call
from echomq.protocol.replies import State, Sweep
from echomq.protocol.verbs import jobs, metrics
from support.call_runner import Scene

A, B = "LAN00000000001", "USR0KHTOWnGLuC"
HOUR = 3_600_000

OUT: dict[str, Callable[[str, str, int], Call[object]]] = {
    "complete": jobs.complete,
    "complete_many": lambda q, i, t: jobs.complete_many(q, [(i, t)]),
    "retry": lambda q, i, t: jobs.retry(q, i, t, delay_ms=HOUR, max_attempts=99, error="e"),
    "bury": lambda q, i, t: jobs.retry(q, i, t, delay_ms=HOUR, max_attempts=1, error="e"),
    "delay": lambda q, i, t: jobs.delay(q, i, t, delay_ms=HOUR),
    "release": jobs.release,
}


def make_active(scene: Scene, group: str, count: int = 1, *, limit: int | None = None) -> list[str]:
    """Active jobs of one lane, claimed as flat work and lanes are claimed."""
    ids = scene.minter.mint_many(count)
    if limit is not None:
        scene.execute("HSET", scene.keys.glimit, group, limit)
    scene.into_lane(group, *ids)
    claims = scene.run(jobs.claim_many(scene.queue, count))
    assert [(job.id, job.group) for job in claims.jobs] == [(i, group) for i in ids]
    scene.drop_tokens()
    return ids


def ring(scene: Scene) -> list[str]:
    return scene.snapshot().ring


def active_jobs(scene: Scene) -> dict[str, bytes]:
    return scene.snapshot().gactive


def test_claim_returns_the_lane_id_and_increments_its_active_count(scene: Scene) -> None:
    make_active(scene, A, 2)
    assert active_jobs(scene) == {A: b"2"}
    assert ring(scene) == []


@pytest.mark.parametrize("verb", OUT)
def test_settling_a_job_decrements_the_lane_active_count_and_deletes_it_at_zero(scene: Scene, verb: str) -> None:
    first, second = make_active(scene, A, 2)
    scene.run(OUT[verb](scene.queue, first, 1))
    assert active_jobs(scene) == {A: b"1"}
    scene.run(OUT[verb](scene.queue, second, 1))
    assert active_jobs(scene) == {}
    assert scene.execute("EXISTS", scene.keys.gactive) == 0


@pytest.mark.parametrize("verb", OUT)
def test_settling_a_job_unblocks_its_full_lane_and_pushes_one_wake(scene: Scene, verb: str) -> None:
    scene.run(jobs.enqueue_at(scene.queue, scene.mint(), b"p", at_ms=5))
    (held,) = make_active(scene, A, limit=1)
    scene.into_lane(A, scene.mint())
    scene.execute("DEL", scene.keys.ring)
    assert scene.run(jobs.claim(scene.queue)) is None
    scene.run(OUT[verb](scene.queue, held, 1))
    assert ring(scene) == [A]
    assert scene.tokens() == 1
    claimed = scene.run(jobs.claim(scene.queue))
    assert claimed is not None
    assert claimed.group == A
    assert ring(scene) == []


@pytest.mark.parametrize("verb", OUT)
def test_settling_a_job_pushes_one_wake_for_a_limited_lane_with_a_backlog(scene: Scene, verb: str) -> None:
    scene.run(jobs.enqueue_at(scene.queue, scene.mint(), b"p", at_ms=5))
    held, _ = make_active(scene, A, 2, limit=3)
    scene.into_lane(A, *scene.minter.mint_many(3))
    scene.drop_tokens()
    scene.run(OUT[verb](scene.queue, held, 1))
    assert scene.tokens() == 1
    assert ring(scene) == [A]


@pytest.mark.parametrize("verb", ["complete", "retry", "bury", "delay"])
def test_settling_a_job_pushes_no_wake_for_an_unlimited_lane(scene: Scene, verb: str) -> None:
    scene.run(jobs.enqueue_at(scene.queue, scene.mint(), b"p", at_ms=5))
    (held,) = make_active(scene, A)
    scene.into_lane(A, scene.mint())
    scene.drop_tokens()
    scene.run(OUT[verb](scene.queue, held, 1))
    assert scene.tokens() == 0


@pytest.mark.parametrize("verb", OUT)
def test_settling_a_job_does_not_put_its_paused_lane_back_in_rotation(scene: Scene, verb: str) -> None:
    scene.run(jobs.enqueue_at(scene.queue, scene.mint(), b"p", at_ms=5))
    (held,) = make_active(scene, A, limit=1)
    scene.into_lane(A, scene.mint())
    scene.execute("DEL", scene.keys.ring)
    scene.execute("SADD", scene.keys.paused, A)
    scene.run(OUT[verb](scene.queue, held, 1))
    assert (ring(scene), active_jobs(scene), scene.tokens()) == ([], {}, 0)


def test_complete_many_that_empties_one_lane_and_unblocks_another_pushes_a_wake(scene: Scene) -> None:
    (of_b,) = make_active(scene, B, limit=1)
    scene.into_lane(B, scene.mint())
    scene.execute("DEL", scene.keys.ring)
    (of_a,) = make_active(scene, A)
    scene.lapse(of_a)
    scene.run(jobs.reap(scene.queue))
    assert ring(scene) == [A]
    scene.drop_tokens()
    scene.run(jobs.complete_many(scene.queue, [(of_a, 1), (of_b, 1)]))
    assert ring(scene) == [B]
    assert scene.tokens() == 1


@pytest.mark.parametrize("verb", ["promote", "release", "reap", "sweep"])
def test_job_returns_to_its_lane_when_promoted_released_reaped_or_swept(scene: Scene, verb: str) -> None:
    (job_id,) = make_active(scene, A)
    if verb == "promote":
        scene.run(jobs.delay(scene.queue, job_id, 1, at_ms=1))
        scene.drop_tokens()
        assert scene.run(jobs.promote(scene.queue)) == 1
    elif verb == "release":
        scene.run(jobs.release(scene.queue, job_id, 1))
    else:
        scene.lapse(job_id)
        if verb == "reap":
            assert scene.run(jobs.reap(scene.queue)) == 1
        else:
            assert scene.run(jobs.sweep(scene.queue, max_stalled=2)) == Sweep((job_id,), ())
    assert scene.places(job_id) == [f"g:{A}:pending"]
    assert scene.run(metrics.state(scene.queue, job_id)) is State.PENDING
    assert scene.run(jobs.pending_size(scene.queue)) == 0
    assert (ring(scene), active_jobs(scene), scene.tokens()) == ([A], {}, 1)


def test_promote_into_a_full_or_paused_lane_pushes_no_wake(scene: Scene) -> None:
    first, second = make_active(scene, A, 2, limit=2)
    third, fourth = make_active(scene, B, 2)
    for job_id in (second, fourth):
        scene.run(jobs.delay(scene.queue, job_id, 1, at_ms=1))
    scene.execute("HSET", scene.keys.glimit, A, 1)
    scene.execute("SADD", scene.keys.paused, B)
    scene.drop_tokens()
    assert scene.run(jobs.promote(scene.queue)) == 2
    assert (ring(scene), scene.tokens()) == ([], 0)
    assert [scene.places(i) for i in (first, second, third, fourth)] == [
        ["active"],
        [f"g:{A}:pending"],
        ["active"],
        [f"g:{B}:pending"],
    ]


def test_job_dying_at_max_stalled_unblocks_its_full_lane(scene: Scene) -> None:
    (job_id,) = make_active(scene, A, limit=1)
    scene.into_lane(A, scene.mint())
    scene.execute("DEL", scene.keys.ring)
    scene.lapse(job_id)
    assert scene.run(jobs.sweep(scene.queue)) == Sweep((), (job_id,))
    assert (ring(scene), active_jobs(scene), scene.tokens()) == ([A], {}, 1)
    assert scene.places(job_id) == ["dead"]


def test_completing_a_requeued_job_removes_it_from_its_lane(scene: Scene) -> None:
    (job_id,) = make_active(scene, A)
    scene.lapse(job_id)
    scene.run(jobs.sweep(scene.queue, max_stalled=2))
    assert ring(scene) == [A]
    scene.run(jobs.complete(scene.queue, job_id, 1))
    assert (ring(scene), active_jobs(scene)) == ([], {})


def test_promote_moves_each_due_job_to_its_lane_or_to_pending(scene: Scene) -> None:
    flat, of_a, of_b, ghost = scene.minter.mint_many(4)
    scene.run(jobs.enqueue_at(scene.queue, flat, b"p", at_ms=1))
    for group, job_id in ((A, of_a), (B, of_b)):
        scene.run(jobs.enqueue_at(scene.queue, job_id, b"p", at_ms=1))
        scene.execute("HSET", scene.keys.job(job_id), "group", group)
    scene.execute("ZADD", scene.keys.schedule, 1, ghost)
    scene.drop_tokens()
    assert scene.run(jobs.promote(scene.queue)) == 4
    assert scene.places(flat) == ["pending"]
    assert scene.places(of_a) == [f"g:{A}:pending"]
    assert scene.places(of_b) == [f"g:{B}:pending"]
    assert ring(scene) == [A, B]
    assert scene.tokens() == 3
    assert scene.take_missing() == 1


def test_promote_does_not_duplicate_a_lane_already_on_the_ring(scene: Scene) -> None:
    (job_id,) = make_active(scene, A)
    scene.run(jobs.delay(scene.queue, job_id, 1, at_ms=1))
    scene.execute("RPUSH", scene.keys.ring, A)
    assert scene.run(jobs.promote(scene.queue)) == 1
    assert ring(scene) == [A]


def test_missing_lane_active_count_does_not_go_negative(scene: Scene) -> None:
    (job_id,) = make_active(scene, A)
    scene.execute("DEL", scene.keys.gactive)
    scene.run(jobs.complete(scene.queue, job_id, 1))
    assert active_jobs(scene) == {}


def test_claim_drops_a_lane_entry_without_a_row_and_takes_the_next_job(scene: Scene) -> None:
    ghost, job_id = scene.minter.mint_many(2)
    scene.into_lane(A, ghost, job_id)
    scene.execute("DEL", scene.keys.job(ghost))
    assert [job.id for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs] == [job_id]
    assert active_jobs(scene) == {A: b"1"}
    assert scene.take_missing() == 1


def test_lane_job_without_a_payload_becomes_dead_and_does_not_use_the_limit(scene: Scene) -> None:
    broken, job_id = scene.minter.mint_many(2)
    scene.into_lane(A, broken, job_id)
    scene.execute("HDEL", scene.keys.job(broken), "payload")
    scene.execute("HSET", scene.keys.glimit, A, 1)
    assert [job.id for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs] == [job_id]
    assert scene.places(broken) == ["dead"]
    assert active_jobs(scene) == {A: b"1"}
