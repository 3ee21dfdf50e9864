"""Firing a schedule whose previous run has not ended: it waits, cancels or skips, and records that (protocol §9).

The other rules of firing are tested in `test_cron.py`.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.verbs import admin, admission, cron, jobs, lanes
from echomq.protocol.verbs.cron import CronFired
from echomq.protocol.verbs.repeat import Firing
from support.call_runner import Scene
from support.schedule_scenes import HOUR, LINE, entry, fire, occurrence, put, waiting

MINUTE = 60_000
LANE = lanes.lane_id("acme")
AFTER_END = ScheduleDefinition(b"t", every_ms=HOUR, after_end=True)


def first_run(scene: Scene, definition: ScheduleDefinition) -> tuple[str, int]:
    """Store the schedule, fire it once, and make it due again. Return the pending run's id and the next slot."""
    slot = put(scene, definition, late_ms=HOUR)
    fire(scene, slot, next_ms=slot + 1)
    make_due(scene)
    return entry(scene).history.last_id, slot + 1


def make_due(scene: Scene) -> None:
    scene.execute("ZADD", scene.keys.base + entry(scene).kind, "XX", 1, "n")


def record_key(scene: Scene) -> str:
    return f"{scene.keys.base}{entry(scene).kind}:n"


def blocker(scene: Scene) -> str | None:
    """Return the id of the job that the schedule's record names as being in its way."""
    job_id = scene.execute("HGET", record_key(scene), "blocked_by")
    return job_id and job_id.decode()


def complete_next_job(scene: Scene) -> None:
    claimed = scene.run(jobs.claim(scene.queue))
    scene.run(jobs.complete(scene.queue, claimed.id, 1))


def complete_as_another_client(scene: Scene, job_id: str) -> None:
    """Complete the job without releasing the schedule that waits for it."""
    scene.execute("HDEL", scene.keys.job(job_id), "awaited_by", "dedup")
    complete_next_job(scene)


@pytest.mark.parametrize(("age_ms", "check_in_ms"), [(-HOUR, 5_000), (HOUR, MINUTE)], ids=["new run", "old run"])
def test_waiting_schedule_keeps_its_slot_and_checks_on_its_run_in_5_to_60_seconds(scene, age_ms, check_in_ms):
    run, slot = first_run(scene, replace(LINE, overlap="wait"))
    before = scene.now_ms()
    scene.execute("HSET", record_key(scene), "last_run_ms", before - age_ms)

    fired = fire(scene, slot)

    assert fired == CronFired(Firing.FIRED, None, ())
    assert (entry(scene).history.waits_for, entry(scene).history.slot_ms) == (run, slot)
    assert before <= scene.score("plans", "n") - check_in_ms <= scene.now_ms()


def test_schedule_that_has_waited_forgets_the_wait_when_it_advances(scene):
    _, slot = first_run(scene, replace(LINE, overlap="wait"))
    fire(scene, slot)
    complete_next_job(scene)
    assert entry(scene).history.ended_ms is not None

    fired = fire(scene, slot)

    assert fired.admitted == 1
    assert (entry(scene).history.waits_for, entry(scene).history.ended_ms) == ("", None)


def test_waiting_schedule_runs_as_soon_as_it_finds_that_another_client_ended_its_run(scene):
    run, slot = first_run(scene, replace(LINE, overlap="wait"))
    fire(scene, slot)
    complete_as_another_client(scene, run)
    make_due(scene)

    assert fire(scene, slot).admitted == 1


@pytest.mark.parametrize("has_waited", [True, False])
def test_expiry_counts_from_the_end_of_the_previous_run_only_if_the_schedule_has_waited(scene, has_waited):
    _, slot = first_run(scene, replace(LINE, overlap="wait", expires_in_ms=MINUTE))
    if has_waited:
        fire(scene, slot)
    complete_next_job(scene)
    start_ms = entry(scene).history.ended_ms if has_waited else slot
    due = occurrence(scene, slot, b'{"expires_ms":%d}' % (slot + MINUTE))

    scene.run(cron.fire(scene.queue, entry(scene), (due,), next_slot_ms=None, next_due_ms=None))

    assert scene.row(due.job_id)[b"payload"] == b'{"expires_ms":%d}' % (start_ms + MINUTE)


@pytest.mark.parametrize("overlap", ["wait", "cancel"])
def test_schedule_that_only_advances_neither_waits_for_its_run_nor_cancels_it(scene, overlap):
    run, _ = first_run(scene, replace(LINE, overlap=overlap))
    next_ms = scene.now_ms() + HOUR

    fired = fire(scene, next_ms=next_ms)

    assert fired == CronFired(Firing.FIRED, next_ms, ())
    assert scene.places(run) == ["pending"]


def test_after_end_schedule_has_no_slot_while_its_run_lasts(scene):
    slot = put(scene, AFTER_END)

    fired = fire(scene, slot)

    assert (fired.next_ms, fired.admitted) == (None, 1)
    assert (entry(scene).history.waits_for, entry(scene).history.slot_ms) == (entry(scene).history.last_id, None)


def test_after_end_schedule_does_not_wait_for_its_final_run(scene):
    slot = put(scene, replace(AFTER_END, max_runs=1))

    fire(scene, slot)

    assert (entry(scene).history.waits_for, entry(scene).next_ms) == ("", None)


def test_after_end_schedule_advances_if_its_run_is_deduplicated(scene):
    slot = put(scene, replace(AFTER_END, dedup="k"))
    scene.run(admission.admit(scene.queue, scene.mint(), b"p", dedup=admission.Dedup("k")))
    next_ms = slot + HOUR

    fired = fire(scene, slot, next_ms=next_ms)

    assert fired == CronFired(Firing.FIRED, next_ms, ())
    assert entry(scene).history.waits_for == ""


def test_after_end_schedule_begins_its_period_when_it_finds_that_another_client_ended_its_run(scene):
    run, _ = first_run(scene, AFTER_END)
    complete_as_another_client(scene, run)
    before = scene.now_ms()

    fire(scene)

    assert (entry(scene).history.waits_for, waiting(scene)) == ("", 0)
    assert before <= scene.score("plans", "n") - HOUR <= scene.now_ms()


def test_moved_schedule_waits_for_the_run_in_its_old_queue_without_making_a_row_for_it(scene):
    slot, left_id = put(scene, replace(LINE, overlap="wait")), scene.mint()
    scene.execute("HSET", record_key(scene), "left_id", left_id, "left_until_ms", scene.now_ms() + HOUR)

    fired = fire(scene, slot)

    assert (fired.admitted, entry(scene).history.waits_for) == (0, left_id)
    assert scene.row(left_id) == {}


@pytest.mark.parametrize("in_the_way", [{"overlap": "skip"}, {"overlap": "wait"}, {"dedup": "k"}], ids=str)
def test_schedule_counts_as_blocked_after_three_intervals_and_until_its_next_run(scene, in_the_way):
    run, slot = first_run(scene, replace(LINE, **in_the_way))
    before = scene.now_ms()

    fire(scene, slot, next_ms=slot + 10 * MINUTE)

    assert blocker(scene) == run
    assert before <= scene.score("metrics:blocked", "n") - 30 * MINUTE <= scene.now_ms()

    complete_next_job(scene)
    fire(scene, slot + 1)

    assert (blocker(scene), scene.score("metrics:blocked", "n")) == (None, None)


def test_after_end_schedule_has_no_interval_and_counts_as_blocked_after_an_hour(scene):
    run, slot = first_run(scene, AFTER_END)
    before = scene.now_ms()

    fire(scene, slot, next_ms=slot + MINUTE)

    assert blocker(scene) == run
    assert before <= scene.score("metrics:blocked", "n") - HOUR <= scene.now_ms()


def test_schedule_stays_blocked_if_it_advances_without_a_run(scene):
    run, slot = first_run(scene, replace(LINE, overlap="skip"))
    fire(scene, slot, next_ms=slot + 1)

    fire(scene)

    assert blocker(scene) == run


def test_schedule_is_not_blocked_by_a_run_that_the_same_call_has_enqueued(scene):
    slot = put(scene, replace(LINE, overlap="skip"))

    fired = fire(scene, slot, slot + 1)

    assert (fired.admitted, entry(scene).history.skipped, blocker(scene)) == (1, 1, None)


@pytest.mark.parametrize(
    ("pause", "catch_up", "admitted"),
    [("indefinite", "one", 0), ("timed", "one", 0), ("indefinite", "all", 1), ("none", "one", 1)],
)
def test_slot_is_skipped_while_the_last_run_is_pending_in_a_paused_lane(scene, pause, catch_up, admitted):
    limit = 5 if catch_up == "all" else None
    _, slot = first_run(scene, replace(LINE, group=LANE, catch_up=catch_up, catch_up_limit=limit))
    if pause == "indefinite":
        scene.run(lanes.pause(scene.queue, LANE))
    if pause == "timed":
        scene.run(lanes.pause_for(scene.queue, LANE, HOUR))

    fired = fire(scene, slot)

    assert (fired.admitted, entry(scene).history.skipped, blocker(scene)) == (admitted, 1 - admitted, None)


def test_paused_lane_gets_a_run_if_the_last_one_is_no_longer_pending(scene):
    run, slot = first_run(scene, replace(LINE, group=LANE))
    scene.run(lanes.pause(scene.queue, LANE))
    scene.run(admin.remove_job(scene.queue, run))

    assert fire(scene, slot).admitted == 1


@pytest.mark.leaves_unsound("a key of the queue has the wrong type")
@pytest.mark.parametrize(("group", "damaged"), [("", "pending"), (LANE, "ring")])
def test_running_job_is_not_cancelled_if_the_next_run_cannot_be_enqueued(scene, group, damaged):
    _, slot = first_run(scene, replace(LINE, overlap="cancel", group=group))
    scene.run(jobs.claim_many(scene.queue, 1))
    scene.execute("SET", scene.keys.base + damaged, "text")
    call = cron.fire(scene.queue, entry(scene), (occurrence(scene, slot),), next_slot_ms=None, next_due_ms=None)

    # `refusal` also checks that the call has written nothing.
    assert "WRONGTYPE" in str(scene.refusal(call))
