"""A reprocessed run counts as its schedule's previous run (protocol §9)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from echomq.protocol.errors import StateError
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.verbs import admin, cron, jobs
from support.call_runner import Scene
from support.schedule_scenes import HOUR, LINE, entry, fire, put

AFTER_END = ScheduleDefinition(b"t", every_ms=HOUR, after_end=True)


def fire_again(scene: Scene) -> tuple[str, ...]:
    scene.execute("ZADD", scene.keys.base + entry(scene).kind, 1, "n")
    return fire(scene, entry(scene).history.last_slot_ms + 1).ids


def end_run(scene: Scene, *, dies: bool = False) -> str:
    job = scene.run(jobs.claim(scene.queue))
    failure = jobs.retry(scene.queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error="down")
    scene.run(failure if dies else jobs.complete(scene.queue, job.id, job.attempts))
    return job.id


def dead_runs(scene: Scene, definition: ScheduleDefinition) -> tuple[str, str]:
    fire(scene, put(scene, definition, late_ms=HOUR))
    older = end_run(scene, dies=True)
    fire_again(scene)
    return older, end_run(scene, dies=True)


def retry(scene: Scene, job_id: str) -> bool:
    return scene.run(admin.reprocess_job(scene.queue, job_id))


@pytest.mark.parametrize("which", [0, 1], ids=["older run", "last run"])
@pytest.mark.parametrize("definition", [replace(LINE, overlap="skip"), replace(LINE, overlap="wait"), AFTER_END])
def test_schedule_enqueues_nothing_until_its_retried_run_has_ended(scene, definition, which):
    runs = dead_runs(scene, definition)
    retry(scene, runs[which])
    assert fire_again(scene) == ()
    with pytest.raises(StateError, match=f"{runs[which]} is an unfinished run"):
        retry(scene, runs[1 - which])
    end_run(scene)
    assert entry(scene).history.waits_for == ""
    assert len(fire_again(scene)) == 1


@pytest.mark.parametrize("which", [0, 1], ids=["older run", "last run"])
def test_schedule_cancels_its_retried_run_once(scene, which):
    run = dead_runs(scene, replace(LINE, overlap="cancel"))[which]
    retry(scene, run)
    assert len(fire_again(scene)) == 1
    assert scene.execute("HGET", scene.keys.job(run), "last_error") == b"cancelled: its schedule is due again"


def test_retried_run_is_listed_once_among_the_unfinished_runs(scene):
    put(scene, replace(LINE, overlap="skip"))

    def run_now() -> str:
        return scene.run(cron.run(scene.queue, entry(scene), scene.mint(), b"p"))[1]

    for _ in range(3):
        run_now()
    _, second, _ = (end_run(scene, dies=True) for _ in range(3))
    retry(scene, second)
    run_now()
    assert scene.execute("HMGET", scene.keys.cron_record("n"), "former_id", "other_ids") == [second.encode(), None]


def test_period_of_after_end_counts_from_the_end_of_the_retried_run(scene):
    older, _ = dead_runs(scene, AFTER_END)
    scene.execute("ZADD", f"{scene.keys.base}plans", scene.now_ms() + HOUR // 2, "n")
    retry(scene, older)
    before = scene.now_ms()
    end_run(scene)
    assert before <= scene.score("plans", "n") - HOUR <= scene.now_ms()


@pytest.mark.parametrize("away_ms", [2 * HOUR, float("inf")], ids=["later start", "paused, resting or ended"])
def test_retried_run_brings_no_run_of_after_end_forward(scene, away_ms):
    older, _ = dead_runs(scene, AFTER_END)
    scene.execute("ZADD", f"{scene.keys.base}plans", str(scene.now_ms() + away_ms), "n")
    before = entry(scene).score
    retry(scene, older)
    end_run(scene)
    assert entry(scene).score == before


def test_retried_run_leaves_the_next_run_of_a_schedule_that_waits(scene):
    older, _ = dead_runs(scene, ScheduleDefinition(b"t", every_ms=HOUR, overlap="wait"))
    before = entry(scene).score
    retry(scene, older)
    assert entry(scene).score == before


def test_run_that_a_moved_schedule_left_in_its_old_queue_holds_the_retry_back(scene):
    older, _ = dead_runs(scene, replace(LINE, overlap="skip"))
    scene.execute("HSET", scene.keys.cron_record("n"), "left_id", "JOBleft", "left_until_ms", scene.now_ms() + HOUR)
    with pytest.raises(StateError, match="JOBleft is an unfinished run"):
        retry(scene, older)
