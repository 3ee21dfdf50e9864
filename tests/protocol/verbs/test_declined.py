"""Declining a job, recalling it, and searching for a worker that can run it."""

import json

import pytest

from echomq.protocol.replies import RetryReply
from echomq.protocol.verbs import admin, admission, declined, jobs, workers
from support.every_verb import decline
from support.job_scenes import HOUR, enqueue, make_active

OWN, OTHER = "aaaaaaaaaaaa", "bbbbbbbbbbbb"


def recall(scene, count=9, list_name=":render"):
    return scene.run(declined.recall(scene.queue, [list_name], count))


def claim(scene, count=9):
    return [job.id for job in scene.run(jobs.claim_many(scene.queue, count)).jobs]


def test_delay_grows_with_the_backlog_up_to_five_minutes(scene):
    ids, began_ms = enqueue(scene, 5), scene.now_ms()
    for job_id in claim(scene):
        scene.run(decline(scene, job_id, delay_ms=0, spacing_ms=100_000))
    slack_ms = scene.now_ms() - began_ms + 1_000
    for job_id, delay_ms in zip(ids, (0, 100_000, 200_000, 300_000, 300_000), strict=True):
        assert 0 <= scene.score("schedule", job_id) - began_ms - delay_ms <= slack_ms


def test_recall_takes_the_highest_priority_first_and_wakes_no_worker(scene):
    plain = make_active(scene)
    urgent = scene.run(admission.admit(scene.queue, scene.mint(), b"p", priority=5)).id
    claim(scene)
    for job_id in (plain, urgent):
        scene.run(decline(scene, job_id))
    scene.drop_tokens()
    assert (recall(scene, 1), scene.tokens(), claim(scene)) == (1, 0, [urgent])
    assert (recall(scene), claim(scene), recall(scene)) == (1, [plain], 0)


@pytest.mark.parametrize("change", ["rescheduled", "claimed and delayed"])
def test_recall_leaves_a_job_that_has_got_another_time(scene, change):
    job_id = make_active(scene)
    scene.run(decline(scene, job_id))
    if change == "rescheduled":
        scene.run(jobs.reschedule(scene.queue, job_id, delay_ms=2 * HOUR))
    else:
        scene.fall_due(job_id)
        scene.run(jobs.promote(scene.queue))
        claim(scene)
        scene.run(jobs.delay(scene.queue, job_id, 2, delay_ms=HOUR))
    assert (recall(scene), scene.places(job_id)) == (1, ["schedule"])


def test_list_is_named_after_every_digest_that_has_declined_the_job(scene):
    job_id = make_active(scene)
    scene.run(decline(scene, job_id, digest=OWN))
    assert (recall(scene, list_name=f"{OWN},:render"), claim(scene)) == (1, [job_id])
    scene.run(decline(scene, job_id, 2, digest=OTHER))
    lists = sorted(scene.run(declined.lists(scene.queue)))
    assert [declined.parse_list_name(name) for name in lists] == [("render", [OWN, ""]), ("render", [OWN, OTHER, ""])]
    assert scene.execute("ZRANGE", f"{scene.keys.declined}:{lists[1]}", 0, -1) == [job_id.encode()]


def test_only_a_worker_that_knows_the_name_renews_a_job_that_was_declined_for_its_arguments(scene):
    job_id, runnable_at = make_active(scene), []
    for token, (digest, spacing_ms) in enumerate([("", 20), (OWN, 0), ("", 20), (OWN, 20)], 1):
        scene.run(decline(scene, job_id, token, digest=digest, spacing_ms=spacing_ms))
        runnable_at.append(scene.run(declined.last_runnable(scene.queue, job_id)))
        scene.fall_due(job_id)
        scene.run(jobs.promote(scene.queue))
        claim(scene)
    assert runnable_at == [1, 1, 1, 4]


def test_cancelled_job_dies_instead_of_being_declined(scene):
    job_id = make_active(scene)
    scene.run(admin.cancel_job(scene.queue, job_id))
    assert (scene.run(decline(scene, job_id)), recall(scene)) == (RetryReply.DEAD, 0)


def test_entries_of_removed_jobs_do_not_pile_up(scene):
    for _ in range(20):
        scene.run(decline(scene, job_id := make_active(scene)))
        scene.run(admin.remove_job(scene.queue, job_id))
    assert recall(scene) == 1


@pytest.mark.parametrize(
    ("heartbeat", "capable_if_lacking"),
    [
        ({"jobs": ["rénder"], "signatures": OTHER}, "name process signature"),
        ({"jobs": ["rénder"], "signatures": OWN}, "name process"),
        ({"jobs": ["rénder"]}, "name process"),
        ({"jobs": ["mail"], "signatures": OTHER, "queues": ["rénder"]}, ""),
        ({"jobs": ["rénder"], "signatures": OTHER, "cannot_run": ["rénder"]}, ""),
        ({"signatures": OTHER}, "name process signature"),
        ({"signatures": OWN}, "process"),
        ({}, ""),
        ({"jobs": "rénder", "signatures": OTHER}, ""),
    ],
    ids=str,
)
def test_search_finds_only_another_worker_that_may_run_the_job(scene, heartbeat, capable_if_lacking):
    scene.run(workers.beat(scene.queue, "caller", json.dumps({"jobs": ["rénder"], "signatures": OTHER})))
    scene.run(workers.beat(scene.queue, "other", json.dumps(heartbeat)))

    def found():
        options = {"worker": "caller", "digest": OWN, "live_ms": HOUR}
        return " ".join(
            lacks
            for lacks in ("name", "process", "signature")
            if scene.run(declined.find_capable_worker(scene.queue, "rénder", lacks=lacks, **options)).is_found
        )

    assert found() == capable_if_lacking
    scene.execute("ZINCRBY", scene.keys.workers, -2 * HOUR, "other")
    assert found() == ""
