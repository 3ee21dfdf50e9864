"""The operator's verbs (protocol §7): payload, progress, logs, reprocessing, looking, and what they refuse."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

import pytest

from echomq.identity.errors import IdError
from echomq.protocol.call import Call
from echomq.protocol.errors import InvalidInputError, StateError
from echomq.protocol.replies import Counts, State
from echomq.protocol.verbs import admin, flows, jobs, lanes, metrics, workers
from support.call_runner import Scene
from support.job_scenes import PLACES, A, dead, enqueue, full, in_lane, later, make_active
from support.servers import Server

JOB_ID = "JOB0NgWEfAEJfs"

# Payload, progress, logs


@pytest.mark.parametrize("place", PLACES)
def test_update_data_replaces_the_payload_in_any_state(scene: Scene, place: str) -> None:
    job_id = PLACES[place](scene)
    row, where = scene.row(job_id), scene.places(job_id)
    assert scene.run(admin.update_data(scene.queue, job_id, b"new\0\xff")) is True
    assert scene.row(job_id) == {**row, b"payload": b"new\0\xff"}
    assert scene.places(job_id) == where


@pytest.mark.parametrize(
    "build",
    [
        lambda q: admin.update_data(q, JOB_ID, b"p"),
        lambda q: admin.update_progress(q, JOB_ID, "5"),
        lambda q: admin.add_log(q, JOB_ID, "line"),
        lambda q: admin.remove_job(q, JOB_ID),
        lambda q: admin.reprocess_job(q, JOB_ID),
        lambda q: admin.cancel_job(q, JOB_ID),
    ],
)
def test_admin_verbs_write_nothing_for_a_missing_job(scene: Scene, build: Callable[[str], Call[Any]]) -> None:
    assert scene.run(build(scene.queue)) in (False, None, admin.Cancellation.GONE)
    assert scene.dump() == {}


def test_update_progress_stores_and_publishes_the_value(server: Server, scene: Scene) -> None:
    job_id = make_active(scene)
    with server.client() as listener:
        listener.execute("SUBSCRIBE", scene.keys.events)
        for value in ("5", 'half "way" \\ ü\n'):
            assert scene.run(admin.update_progress(scene.queue, job_id, value)) is True
            assert scene.row(job_id)[b"progress"] == value.encode()
            kind, channel, text = listener.receive()
            assert (kind, channel) == (b"message", scene.keys.events.encode())
            assert json.loads(text) == {"event": "progress", "job": job_id, "progress": value}
        assert scene.run(admin.update_progress(scene.queue, JOB_ID, "9")) is False
        assert scene.run(admin.cancel_job(scene.queue, job_id)) is admin.Cancellation.REQUESTED
        assert json.loads(listener.receive()[2])["event"] == "cancelled"


def test_add_log_with_keep_trims_to_the_last_lines(scene: Scene) -> None:
    (job_id,) = enqueue(scene)
    assert scene.run(admin.logs(scene.queue, job_id)) == ()
    assert [scene.run(admin.add_log(scene.queue, job_id, f"{n}")) for n in range(4)] == [1, 2, 3, 4]
    assert scene.run(admin.add_log(scene.queue, job_id, "ü\0\n", keep=3)) == 3
    assert scene.run(admin.logs(scene.queue, job_id)) == ("2", "3", "ü\0\n")
    assert scene.run(admin.add_log(scene.queue, job_id, "", keep=1)) == 1
    assert scene.run(admin.add_log(scene.queue, job_id, "all")) == 2


def test_logs_survive_death_and_are_deleted_on_completion(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.run(admin.add_log(scene.queue, job_id, "line"))
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e"))
    assert scene.run(admin.logs(scene.queue, job_id)) == ("line",)
    scene.run(admin.reprocess_job(scene.queue, job_id))
    scene.run(jobs.claim(scene.queue))
    scene.run(jobs.complete(scene.queue, job_id, 2))
    assert scene.run(admin.logs(scene.queue, job_id)) == ()


@pytest.mark.parametrize("value", [None, 5, b"line", ["line"], "\ud800"])
def test_non_text_log_line_or_progress_is_rejected(value: Any) -> None:
    with pytest.raises(InvalidInputError, match="log line"):
        admin.add_log("q", JOB_ID, value)
    with pytest.raises(InvalidInputError, match="progress"):
        admin.update_progress("q", JOB_ID, value)


@pytest.mark.parametrize("keep", [0, -1, 1.5, "5", True])
def test_add_log_rejects_an_invalid_keep_value(keep: Any) -> None:
    with pytest.raises(InvalidInputError, match="keep"):
        admin.add_log("q", JOB_ID, "line", keep=keep)


# Another life


def test_reprocess_resets_failures_and_stalls_but_keeps_attempts(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.execute("HSET", scene.keys.job(job_id), "stalled", 2, "progress", 5, "theirs", "x")
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="boom"))
    scene.drop_tokens()
    assert scene.run(admin.reprocess_job(scene.queue, job_id)) is True
    assert scene.row(job_id) == {
        b"state": b"pending",
        b"attempts": b"1",
        b"payload": b"p",
        b"progress": b"5",
        b"due_ms": ANY,
        b"theirs": b"x",
    }
    assert (scene.places(job_id), scene.tokens()) == (["pending"], 1)
    job = scene.run(jobs.claim(scene.queue))
    assert job is not None
    assert (job.attempts, job.failures, job.stalled) == (2, 0, 0)
    assert scene.run(metrics.counts(scene.queue)).failed == 1


@pytest.mark.parametrize("closed", [False, True])
def test_reprocessed_lane_job_returns_to_its_lane(scene: Scene, closed: bool) -> None:
    job_id = in_lane(scene)
    scene.run(jobs.claim(scene.queue))
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e"))
    if closed:
        scene.run(lanes.pause(scene.queue, A))
    scene.drop_tokens()
    scene.run(admin.reprocess_job(scene.queue, job_id))
    assert (scene.places(job_id), scene.tokens()) == ([f"g:{A}:pending"], 0 if closed else 1)


@pytest.mark.parametrize("place", [place for place in PLACES if place != "dead"])
def test_only_a_dead_job_is_reprocessed(scene: Scene, place: str) -> None:
    refusal = scene.refusal(admin.reprocess_job(scene.queue, PLACES[place](scene)))
    assert isinstance(refusal, StateError)
    assert refusal.reply == "EMQSTATE not dead"


# Looking


def test_counts_match_the_size_of_each_state_set(scene: Scene) -> None:
    for place in PLACES.values():
        place(scene)
    in_lane(scene, lanes.lane_id("b"))
    # The flow's child is pending or was claimed on the way; the lane is not counted.
    counts = scene.run(metrics.counts(scene.queue))
    shot = scene.snapshot().places
    assert counts == Counts(len(shot["pending"]), len(shot["active"]), 1, 1, 0, 1)
    for name in ("pending", "active", "schedule", "dead", "completed", "failed"):
        assert scene.run(metrics.count(scene.queue, name)) == getattr(counts, name)


@pytest.mark.parametrize("name", ["", "sleeping", "Pending", "wake", "lanes", None, 5])
def test_count_rejects_an_unknown_name(name: Any) -> None:
    with pytest.raises(InvalidInputError, match="unknown count"):
        metrics.count("q", name)


def test_state_reflects_the_set_that_contains_the_job(scene: Scene) -> None:
    states = {place: scene.run(metrics.state(scene.queue, make(scene))) for place, make in PLACES.items()}
    assert states == {
        "pending": State.PENDING,
        "lane": State.PENDING,
        "active": State.ACTIVE,
        "schedule": State.SCHEDULED,
        "dead": State.DEAD,
        "held": State.AWAITING_CHILDREN,
    }
    assert scene.run(metrics.state(scene.queue, JOB_ID)) is State.ABSENT


@pytest.mark.leaves_unsound("a row in no set")
def test_state_is_unknown_for_a_row_in_no_set(scene: Scene) -> None:
    (job_id,) = enqueue(scene)
    scene.execute("ZREM", scene.keys.pending, job_id)
    assert scene.run(metrics.state(scene.queue, job_id)) is State.UNKNOWN


def test_state_is_absent_for_an_id_without_a_row(scene: Scene) -> None:
    ghost = scene.ghost("pending")
    assert scene.run(metrics.state(scene.queue, ghost)) is State.ABSENT
    scene.run(jobs.claim(scene.queue))
    assert scene.take_missing() == 1


# Bad input

BUILDERS: dict[str, Callable[[str, str], Any]] = {
    "update_data": lambda q, i: admin.update_data(q, i, b"p"),
    "update_progress": lambda q, i: admin.update_progress(q, i, "5"),
    "add_log": lambda q, i: admin.add_log(q, i, "line"),
    "logs": admin.logs,
    "remove_job": admin.remove_job,
    "reprocess_job": admin.reprocess_job,
    "cancel_job": admin.cancel_job,
    "state": metrics.state,
    "row": metrics.row,
}
OF_A_QUEUE: list[Callable[[str], Any]] = [
    *(admin.pause_queue, admin.resume_queue, admin.is_paused, admin.gate, admin.rate_ttl, admin.retain),
    *(admin.drain, admin.obliterate, metrics.counts, workers.seen, flows.outbox, flows.rejected),
]


@pytest.mark.parametrize("name", BUILDERS)
@pytest.mark.parametrize("job_id", ["", "ORD0NgWEfAEJfs", "JOB", None, 5])
def test_invalid_job_id_raises_id_error(name: str, job_id: Any) -> None:
    with pytest.raises(IdError):
        BUILDERS[name]("q", job_id)


@pytest.mark.parametrize("queue", ["", "a b", "{q}", None, 5])
def test_invalid_queue_name_is_rejected(queue: Any) -> None:
    for build in BUILDERS.values():
        with pytest.raises(InvalidInputError):
            build(queue, JOB_ID)
    for build in OF_A_QUEUE:
        with pytest.raises(InvalidInputError):
            build(queue)


# Its own keys


def test_no_verb_touches_a_key_outside_its_queue(confined: Scene) -> None:
    scene, q = confined, confined.queue
    full(scene)
    job_id, waiting = make_active(scene), in_lane(scene)
    for call in (
        *(admin.update_data(q, job_id, b"n"), admin.update_progress(q, job_id, "5"), admin.add_log(q, job_id, "l")),
        *(admin.logs(q, job_id), admin.cancel_job(q, job_id), admin.gate(q), admin.rate_ttl(q), metrics.counts(q)),
        *(workers.keep_leases(q, [(job_id, 1)], field=True), workers.seen(q), workers.unregister(q, "w")),
        *(lanes.reassign(q, waiting, lanes.lane_id("z")), lanes.reap(q, A), lanes.claim(q), lanes.claim_weighted(q)),
        *(admin.set_retention(q, dead_max=1, dead_age_ms=5), admin.retain(q), admin.reprocess_job(q, dead(scene))),
        *(admin.pause_queue(q), admin.resume_queue(q), admin.remove_job(q, later(scene), dedup="x")),
        *(flows.outstanding(q, job_id), flows.children_values(q, job_id), flows.outbox(q), flows.rejected(q)),
    ):
        scene.run(call)
    scene.finish(admin.drain(q, scheduled=True))
    scene.finish(lanes.drain(q, A))
    scene.run(admin.pause_queue(q))
    scene.finish(admin.obliterate(q, force=True))
    assert scene.dump() == {}
