"""Cancelling: a waiting job becomes dead, and an active job gets a cancel request (protocol §3, §7, ours)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import Admission, Completion, RetryReply, State
from echomq.protocol.verbs import admin, admission, flows, jobs, lanes, metrics, workers
from echomq.protocol.verbs.admin import Cancellation
from support.call_runner import Scene
from support.job_scenes import A, held, later, nowhere
from support.job_scenes import admitted as enqueue
from support.servers import Server

HOUR = 3_600_000


def make_active(scene: Scene, group: str | None = None) -> str:
    job_id = enqueue(scene, group)
    job = scene.run(jobs.claim(scene.queue))
    assert job is not None
    assert job.id == job_id
    return job_id


WHEN_NOT_ACTIVE: dict[str, Callable[[Scene], str]] = {
    "pending": enqueue,
    "lane": lambda scene: enqueue(scene, A),
    "schedule": later,
    "held": held,
    "nowhere": nowhere,
}


@pytest.mark.parametrize("place", WHEN_NOT_ACTIVE)
def test_cancelling_a_non_active_job_makes_it_dead(server: Server, scene: Scene, place: str) -> None:
    job_id = WHEN_NOT_ACTIVE[place](scene)
    with server.client() as listener:
        listener.execute("SUBSCRIBE", scene.keys.events)
        assert scene.run(admin.cancel_job(scene.queue, job_id, reason="not needed")) is Cancellation.DEAD
        event = json.loads(listener.receive()[2])
    reason = "cancelled: not needed"
    assert event == {"event": "cancelled", "job": job_id, "error": reason, "state": "dead"}
    assert (scene.places(job_id), scene.row(job_id)[b"last_error"]) == (["dead"], reason.encode())
    assert scene.run(metrics.counts(scene.queue)).failed == 1
    assert b"cancel" not in scene.row(job_id)


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        ("cancelled", "cancelled"),
        ("cancelled: by me", "cancelled: by me"),
        ("", "cancelled: "),
        ("ü\0", "cancelled: ü\0"),
    ],
)
def test_cancel_reason_is_stored_with_a_cancelled_prefix(scene: Scene, reason: str, text: str) -> None:
    job_id = enqueue(scene)
    scene.run(admin.cancel_job(scene.queue, job_id, reason=reason))
    assert scene.row(job_id)[b"last_error"] == text.encode()


@pytest.mark.parametrize("error", ["cancelled: by me", "expired: too late"])
def test_cancelling_a_cancelled_or_expired_job_changes_nothing(scene: Scene, error: str) -> None:
    job_id = make_active(scene)
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error=error))
    before = scene.dump()
    assert scene.run(admin.cancel_job(scene.queue, job_id)) is Cancellation.DEAD
    assert scene.dump() == before


def test_cancelling_a_missing_job_returns_gone(scene: Scene) -> None:
    assert scene.run(admin.cancel_job(scene.queue, scene.mint())) is Cancellation.GONE
    assert scene.dump() == {}


def test_cancel_is_published_to_workers_only_if_the_job_is_active(server: Server, scene: Scene) -> None:
    active, waiting = make_active(scene), scene.mint()
    scene.run(jobs.enqueue(scene.queue, waiting, b'{"v":1,"job":"a","on_dead":"b"}'))
    with server.client() as listener:
        listener.execute("SUBSCRIBE", scene.keys.cancels)
        for job_id in (waiting, active):
            scene.run(admin.cancel_job(scene.queue, job_id))
        assert json.loads(listener.receive()[2])["job"] == active


@pytest.mark.parametrize("channel", ["cancels", "events"])  # for workers, and for `events()`
@pytest.mark.parametrize("group", [None, A])
def test_cancelling_an_active_job_stores_the_request_and_notifies_its_worker(
    server: Server, scene: Scene, group: str | None, channel: str
) -> None:
    job_id, other = make_active(scene, group), make_active(scene)
    before = scene.score("active", job_id)
    with server.client() as listener:
        listener.execute("SUBSCRIBE", getattr(scene.keys, channel))
        assert scene.run(admin.cancel_job(scene.queue, job_id, reason="stop")) is Cancellation.REQUESTED
        event = json.loads(listener.receive()[2])
    assert event == {"event": "cancelled", "job": job_id, "error": "cancelled: stop", "state": "active"}
    assert (scene.score("active", job_id), scene.row(job_id)[b"state"]) == (before, b"active")
    kept = scene.run(workers.keep_leases(scene.queue, [(job_id, 1), (other, 1)]))
    assert kept == workers.KeptLeases((), {job_id: "cancelled: stop"})


def test_active_job_can_still_complete_after_a_cancel_request(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.run(admin.cancel_job(scene.queue, job_id))
    assert scene.run(jobs.complete(scene.queue, job_id, 1)) is Completion.RETIRED


BACK: dict[str, Callable[[Scene, str], Any]] = {
    "reap": lambda scene, job_id: (scene.lapse(job_id), scene.run(jobs.reap(scene.queue))),
    "another client's delay": lambda scene, job_id: (
        scene.execute("ZREM", scene.keys.active, job_id),
        scene.execute("HDEL", scene.keys.gactive, A),
        scene.execute("HSET", scene.keys.job(job_id), "state", "scheduled"),
        scene.execute("ZADD", scene.keys.schedule, 1, job_id),
        scene.run(jobs.promote(scene.queue)),
    ),
}


@pytest.mark.parametrize("way", BACK)
@pytest.mark.parametrize("group", [None, A])
def test_requeued_job_with_a_cancel_request_becomes_dead_at_the_next_claim(
    scene: Scene, way: str, group: str | None
) -> None:
    job_id = make_active(scene, group)
    scene.run(admin.cancel_job(scene.queue, job_id, reason="stop"))
    BACK[way](scene, job_id)
    behind = enqueue(scene, group)
    claims = scene.run(jobs.claim_many(scene.queue, 9))
    assert [job.id for job in claims.jobs] == [behind]
    assert (scene.places(job_id), scene.row(job_id)[b"last_error"]) == (["dead"], b"cancelled: stop")
    assert scene.row(job_id)[b"attempts"] == b"1"


ENDS: dict[str, Callable[[Scene, str], Any]] = {
    "release": lambda scene, job_id: scene.run(jobs.release(scene.queue, job_id, 1)),
    "delay": lambda scene, job_id: scene.run(jobs.delay(scene.queue, job_id, 1, delay_ms=HOUR)),
    "retry": lambda scene, job_id: scene.run(
        jobs.retry(scene.queue, job_id, 1, delay_ms=HOUR, max_attempts=9, error="e")
    ),
    "sweep": lambda scene, job_id: swept(scene, job_id, 9),
    "sweep at its last": lambda scene, job_id: swept(scene, job_id, 1),
}


def swept(scene: Scene, job_id: str, max_stalled: int) -> RetryReply:
    scene.lapse(job_id)
    done = scene.run(jobs.sweep(scene.queue, max_stalled=max_stalled))
    assert (done.recovered, done.dead, done.cancelled) == ((), (job_id,), {job_id: "cancelled: stop"})
    return RetryReply.DEAD


@pytest.mark.parametrize("way", ENDS)
@pytest.mark.parametrize("group", [None, A])
@pytest.mark.parametrize("paused", [False, True])
def test_cancelled_job_becomes_dead_when_released_delayed_retried_or_swept(
    server: Server, scene: Scene, way: str, group: str | None, paused: bool
) -> None:
    scene.run(lanes.limit(scene.queue, A, 1))
    dedup = admission.Dedup("k")
    job_id = scene.run(admission.admit(scene.queue, scene.mint(), b"p", group=group, dedup=dedup)).id
    assert scene.run(jobs.claim(scene.queue)) is not None
    behind = enqueue(scene, A)
    if paused:
        scene.run(admin.pause_queue(scene.queue))
    scene.run(admin.cancel_job(scene.queue, job_id, reason="stop"))
    with server.client() as listener:
        listener.execute("SUBSCRIBE", scene.keys.base + "results")
        assert ENDS[way](scene, job_id) is RetryReply.DEAD
        assert listener.receive()[2] == job_id.encode()
    row = scene.row(job_id)
    assert (scene.places(job_id), row[b"state"], row[b"last_error"]) == (["dead"], b"dead", b"cancelled: stop")
    assert row.get(b"failures") == (b"1" if way == "retry" else None)
    assert scene.snapshot().gactive == {}
    assert scene.run(admission.admit(scene.queue, scene.mint(), b"p", dedup=dedup)).verdict is Admission.ADMITTED
    scene.run(admin.resume_queue(scene.queue))
    assert behind in [job.id for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs]
    assert scene.run(metrics.counts(scene.queue)).failed == 1


@pytest.mark.parametrize("way", ENDS)
def test_cancelled_active_child_fails_its_parent(scene: Scene, way: str) -> None:
    parent, child = scene.mint(), scene.mint()
    scene.finish(flows.add(flows.Node(scene.queue, parent, b"p", (flows.Node(scene.queue, child, b"c"),))))
    assert scene.run(jobs.claim(scene.queue)) is not None
    scene.run(admin.cancel_job(scene.queue, child, reason="stop"))
    ENDS[way](scene, child)
    assert scene.places(parent) == ["dead"]
    assert scene.row(parent)[b"last_error"].endswith(b"cancelled: stop")


@pytest.mark.parametrize(("error", "stored"), [("boom", b"cancelled, after boom"), ("cancelled: x", b"cancelled: x")])
def test_cancelled_job_failing_its_last_attempt_is_cancelled_and_keeps_its_error(scene: Scene, error, stored) -> None:
    job_id = make_active(scene)
    scene.run(admin.cancel_job(scene.queue, job_id))
    call = jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error=error)
    assert scene.run(call) is RetryReply.DEAD
    assert scene.row(job_id)[b"last_error"] == stored


def test_cancelled_job_does_not_count_toward_its_lane_limit(scene: Scene) -> None:
    scene.run(lanes.limit(scene.queue, A, 1))
    job_id = make_active(scene, A)
    scene.run(admin.cancel_job(scene.queue, job_id))
    scene.lapse(job_id)
    scene.run(jobs.reap(scene.queue))
    behind = enqueue(scene, A)
    job = scene.run(lanes.claim(scene.queue))
    assert job is not None
    assert job.id == behind
    assert scene.snapshot().gactive == {A: b"1"}


def test_reprocess_clears_the_cancel_request(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.run(admin.cancel_job(scene.queue, job_id))
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="cancelled"))
    assert scene.run(admin.reprocess_job(scene.queue, job_id)) is True
    job = scene.run(jobs.claim(scene.queue))
    assert job is not None
    assert job.id == job_id


def test_cancelling_a_job_frees_its_dedup_key(scene: Scene) -> None:
    dedup = admission.Dedup("k")
    first = scene.run(admission.admit(scene.queue, scene.mint(), b"p", dedup=dedup))
    scene.run(admin.cancel_job(scene.queue, first.id))
    assert scene.run(admission.admit(scene.queue, scene.mint(), b"p", dedup=dedup)).verdict is Admission.ADMITTED


def test_keep_leases_reports_the_latest_cancel_reason(scene: Scene) -> None:
    job_id = make_active(scene)
    for reason in ("first", "second"):
        scene.run(admin.cancel_job(scene.queue, job_id, reason=reason))
    assert scene.run(workers.keep_leases(scene.queue, [(job_id, 1)])).cancelled == {job_id: "cancelled: second"}
    assert scene.run(metrics.state(scene.queue, job_id)) is State.ACTIVE


@pytest.mark.parametrize("reason", [None, 5, b"x"])
def test_non_string_cancel_reason_is_rejected(reason: Any) -> None:
    with pytest.raises(InvalidInputError):
        admin.cancel_job("q", "JOB0NgWEfAEJfs", reason=reason)
