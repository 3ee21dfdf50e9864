"""An id that another client has left in two sets (protocol §12.1): whoever meets it where its row says it is not, drops
it there, so that no job is in two hands."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.protocol.replies import Completion
from echomq.protocol.verbs import jobs, lanes
from support.call_runner import Runner, Scene
from support.job_scenes import A, dead, enqueue, later, make_active


def claimed(scene: Scene, n: int) -> list[tuple[str, int]]:
    return [(job.id, job.attempts) for job in scene.run(jobs.claim_many(scene.queue, n)).jobs]


def retried_by_an_original(scene: Scene) -> str:
    """Its lease had ended, and the job was pending again: the original's retry leaves it in both."""
    job_id = make_active(scene)
    scene.execute("ZADD", scene.keys.active, 1, job_id)
    assert scene.run(jobs.reap(scene.queue)) == 1
    scene.execute("HSET", scene.keys.job(job_id), "state", "scheduled", "last_error", "e")
    scene.execute("ZADD", scene.keys.schedule, 1, job_id)
    assert scene.places(job_id) == ["pending", "schedule"]
    return job_id


def test_promote_does_not_requeue_an_active_job_that_is_also_scheduled(scene: Scene) -> None:
    job_id = retried_by_an_original(scene)
    scene.execute("HSET", scene.keys.job(job_id), "state", "pending")
    assert claimed(scene, 9) == [(job_id, 2)]
    assert scene.run(jobs.promote(scene.queue)) == 1
    assert scene.places(job_id) == ["active"]
    assert claimed(scene, 9) == []
    assert scene.run(jobs.complete(scene.queue, job_id, 2)) is Completion.RETIRED


def test_scheduled_job_that_is_also_in_pending_is_not_claimed_early(scene: Scene) -> None:
    job_id = retried_by_an_original(scene)
    assert claimed(scene, 9) == []
    assert scene.places(job_id) == ["schedule"]
    assert scene.run(jobs.promote(scene.queue)) == 1
    assert claimed(scene, 9) == [(job_id, 2)]
    assert scene.places(job_id) == ["active"]


@pytest.mark.parametrize("n", [1, 9])
def test_job_in_both_its_lane_and_pending_is_claimed_once(scene: Scene, n: int) -> None:
    job_id = scene.mint()
    scene.run(lanes.enqueue(scene.queue, job_id, b"p", A))
    scene.execute("ZADD", scene.keys.pending, 0, job_id)
    assert claimed(scene, n) + claimed(scene, n) == [(job_id, 1)]
    assert scene.execute("HGET", scene.keys.gactive, A) == b"1"
    assert scene.places(job_id) == ["active"]
    assert scene.run(jobs.complete(scene.queue, job_id, 1)) is Completion.RETIRED
    assert scene.execute("HGET", scene.keys.gactive, A) is None


@pytest.mark.parametrize(("place", "make"), [("dead", dead), ("schedule", later), ("active", make_active)])
def test_claim_drops_a_misplaced_id_and_takes_the_following_jobs(
    scene: Scene, place: str, make: Callable[[Scene], str]
) -> None:
    job_id = make(scene)
    scene.execute("ZADD", scene.keys.pending, 0, job_id)
    sound = enqueue(scene, 3)
    assert [each for each, _ in claimed(scene, 3)] == sound
    assert scene.places(job_id) == [place]


@pytest.mark.parametrize(("place", "make"), [("dead", dead), ("active", make_active)])
def test_promote_drops_a_misplaced_id_and_moves_the_following_jobs(
    scene: Scene, runner: Runner, place: str, make: Callable[[Scene], str]
) -> None:
    job_id = make(scene)
    scene.execute("ZADD", scene.keys.schedule, 1, job_id)
    (sound,) = (later(scene),)
    scene.execute("ZADD", scene.keys.schedule, 2, sound)
    scene.execute("DEL", scene.keys.wake)
    assert scene.run(jobs.promote(scene.queue)) == 2
    assert (scene.places(job_id), scene.places(sound)) == ([place], ["pending"])
    assert runner.execute("LLEN", scene.keys.wake) == 1


def test_pending_job_with_only_a_wrong_state_field_is_still_claimed(scene: Scene) -> None:
    (job_id,) = enqueue(scene)
    for number, state in enumerate(("scheduled", "dead", "active"), 1):
        scene.execute("HSET", scene.keys.job(job_id), "state", state)
        assert claimed(scene, 1) == [(job_id, number)]
        scene.run(jobs.release(scene.queue, job_id, number))


def test_pending_job_marked_scheduled_is_claimed_if_the_schedule_key_has_the_wrong_type(scene: Scene) -> None:
    (job_id,) = enqueue(scene)
    scene.execute("HSET", scene.keys.job(job_id), "state", "scheduled")
    scene.execute("HSET", scene.keys.schedule, "a", "b")
    job = scene.run(jobs.claim(scene.queue))
    scene.execute("DEL", scene.keys.schedule)
    assert job is not None
    assert job.id == job_id
