"""Callbacks (docs/protocol.md): admitted with the verdict or not at all, and once."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.protocol.errors import InvalidInputError, KindError, ServerError, StaleTokenError
from echomq.protocol.replies import Completion, RetryReply
from echomq.protocol.verbs import admin, admission, callbacks, flows, jobs, lanes
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.protocol.verbs.flows import Node
from support.call_runner import PAST, Scene, with_args

A = lanes.lane_id("a")
ASKS = b'{"v":1,"job":"send","args":["\\"on_dead\\":"],"on_dead":"alert"}'
TELLS = b'{"v":1,"job":"send","args":["\\"on_dead\\": no"]}'


def make_active(scene: Scene, payload: bytes = b"p", group: str | None = None) -> str:
    job_id = scene.mint()
    scene.run(admission.admit(scene.queue, job_id, payload, group=group))
    job = scene.run(jobs.claim(scene.queue))
    assert job is not None
    assert job.id == job_id
    return job_id


def next_one(scene: Scene) -> Callback:
    return Callback(scene.mint(), b"next")


def pending(scene: Scene) -> list[str]:
    return [each.decode() for each in scene.execute("ZRANGE", scene.keys.pending, 0, -1)]


def notes(scene: Scene) -> list[OwedCallback]:
    return [OwedCallback.of(entry) for entry in scene.run(callbacks.owed_callbacks(scene.queue))]


@pytest.mark.parametrize("group", [None, A], ids=["flat", "lane"])
def test_complete_enqueues_its_callback(scene: Scene, group: str | None) -> None:
    job_id, then = make_active(scene, group=group), next_one(scene)
    scene.execute("DEL", scene.keys.wake)
    assert scene.run(jobs.complete(scene.queue, job_id, 1, then=then)) is Completion.RETIRED
    assert pending(scene) == [then.id]
    assert scene.execute("HGETALL", scene.keys.job(then.id)) == {
        b"state": b"pending",
        b"attempts": b"0",
        b"payload": b"next",
    }
    assert scene.execute("LLEN", scene.keys.wake) == 1


def test_repeated_complete_does_not_enqueue_the_callback_again(scene: Scene) -> None:
    job_id, then = make_active(scene), next_one(scene)
    settle = jobs.complete(scene.queue, job_id, 1, then=then)
    assert scene.run(settle) is Completion.RETIRED
    follower = scene.run(jobs.claim(scene.queue))
    assert follower is not None
    scene.run(jobs.complete(scene.queue, follower.id, 1))
    assert scene.run(settle) is Completion.GONE
    assert pending(scene) == []


def test_complete_with_a_stale_token_enqueues_no_callback(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.execute("ZADD", scene.keys.active, PAST, job_id)
    scene.run(jobs.reap(scene.queue))
    scene.run(jobs.claim(scene.queue))
    with pytest.raises(StaleTokenError):
        scene.run(jobs.complete(scene.queue, job_id, 1, then=next_one(scene)))
    assert pending(scene) == []


def test_completing_a_child_with_a_parent_in_another_queue_enqueues_its_callback(scene: Scene, other: Scene) -> None:
    child = Node(other.queue, other.mint(), b"c")
    scene.finish(flows.add(Node(scene.queue, scene.mint(), b"p", (child,))))
    scene.run(jobs.claim(other.queue))
    then = next_one(scene)
    assert scene.run(jobs.complete(other.queue, child.id, 1, then=then)) is Completion.SIGNALLED
    assert pending(other) == [then.id]


def test_notice_to_another_queue_is_reported_only_with_a_callback(scene: Scene, other: Scene) -> None:
    child = Node(other.queue, other.mint(), b"c")
    scene.finish(flows.add(Node(scene.queue, scene.mint(), b"p", (child,))))
    scene.run(jobs.claim(other.queue))

    assert scene.run(jobs.complete(other.queue, child.id, 1)) is Completion.RETIRED


def test_failure_callback_is_enqueued_for_every_failure_and_death_callback_only_once(scene: Scene) -> None:
    job_id, failed, dead = make_active(scene), next_one(scene), next_one(scene)
    more = jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=2, error="e", then=failed, at_death=dead)
    assert scene.run(more) is RetryReply.SCHEDULED
    assert pending(scene) == [failed.id]
    scene.run(jobs.claim(scene.queue))
    scene.run(jobs.promote(scene.queue))
    assert scene.run(jobs.claim(scene.queue)) is not None
    last, at_death = next_one(scene), next_one(scene)
    end = jobs.retry(scene.queue, job_id, 2, delay_ms=0, max_attempts=2, error="e", then=last, at_death=at_death)
    assert scene.run(end) is RetryReply.DEAD
    assert sorted(pending(scene)) == sorted([last.id, at_death.id])
    with pytest.raises(ServerError):
        scene.run(end)
    assert len(pending(scene)) == 2


def test_death_callback_is_enqueued_even_if_there_is_no_failure_callback(scene: Scene) -> None:
    job_id, dead = make_active(scene, ASKS), next_one(scene)
    end = jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e", at_death=dead)
    assert scene.run(end) is RetryReply.DEAD
    assert pending(scene) == [dead.id]
    assert notes(scene) == []  # what the holder admits is not owed as well


def test_callback_with_a_non_job_id_is_rejected_before_any_write(scene: Scene) -> None:
    job_id, then = make_active(scene), next_one(scene)
    before = scene.snapshot()
    complete = jobs.complete(scene.queue, job_id, 1, then=then)
    retry = jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e", then=then, at_death=then)
    for call in (with_args(complete, {5: "USR00000000001"}), with_args(retry, {6: "x"}), with_args(retry, {9: "x"})):
        with pytest.raises(KindError):
            scene.run(call)
    assert scene.snapshot() == before
    with pytest.raises(InvalidInputError):
        jobs.complete(scene.queue, job_id, 1, then=Callback("USR00000000001", b""))


# Deaths in nobody's hands


def lapse(scene: Scene, job_id: str) -> None:
    scene.execute("ZADD", scene.keys.active, PAST, job_id)
    assert scene.run(jobs.sweep(scene.queue, max_stalled=1)).dead == (job_id,)


def cancel(scene: Scene, job_id: str) -> None:
    scene.run(jobs.release(scene.queue, job_id, 1))
    scene.run(admin.cancel_job(scene.queue, job_id, reason="stalled"))


def make_dead(scene: Scene, job_id: str) -> None:
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="stalled"))


DEATHS: dict[str, Callable[[Scene, str], None]] = {"sweep": lapse, "retry": make_dead}


@pytest.mark.parametrize("group", [None, A], ids=["flat", "lane"])
@pytest.mark.parametrize("death", DEATHS)
def test_death_of_a_job_with_on_dead_records_an_owed_callback(scene: Scene, death: str, group: str | None) -> None:
    job_id = make_active(scene, ASKS, group)
    DEATHS[death](scene, job_id)
    (note,) = notes(scene)
    assert (note.id, note.attempts, note.error, note.payload) == (job_id, 1, "stalled", ASKS)
    assert note.died_ms == int(scene.execute("HGET", scene.keys.job(job_id), "died_ms"))
    assert (note.failures, note.stalled) == {"sweep": (0, 1), "retry": (1, 0)}[death]


@pytest.mark.parametrize("death", DEATHS)
def test_owed_callback_of_a_job_without_on_dead_stores_only_the_job_name(scene: Scene, death: str) -> None:
    DEATHS[death](scene, make_active(scene, TELLS))
    assert [each.payload for each in notes(scene)] == [b'{"v":1,"job":"send"}']


@pytest.mark.parametrize("death", DEATHS)
def test_death_of_a_job_with_a_raw_payload_records_no_owed_callback(scene: Scene, death: str) -> None:
    DEATHS[death](scene, make_active(scene, b'say "job": "send"'))
    assert notes(scene) == []


def test_parent_failed_by_its_child_records_an_owed_callback(scene: Scene) -> None:
    child = Node(scene.queue, scene.mint(), b"c")
    root = Node(scene.queue, scene.mint(), ASKS, (child,))
    scene.finish(flows.add(root))
    scene.run(jobs.claim(scene.queue))
    make_dead(scene, child.id)
    (note,) = notes(scene)
    assert note.id == root.id
    assert note.error == f"child {child.id} failed: stalled"


@pytest.mark.parametrize("group", [None, A], ids=["flat", "lane"])
def test_cancellation_records_no_owed_callback(scene: Scene, group: str | None) -> None:
    cancel(scene, make_active(scene, ASKS, group))
    assert (scene.execute("ZCARD", scene.keys.dead), notes(scene)) == (1, [])


def test_ancestors_of_a_cancelled_child_record_no_owed_callback(scene: Scene) -> None:
    child = Node(scene.queue, scene.mint(), ASKS)
    parent = Node(scene.queue, scene.mint(), ASKS, (child,))
    scene.finish(flows.add(Node(scene.queue, scene.mint(), ASKS, (parent,))))
    scene.run(admin.cancel_job(scene.queue, child.id))
    assert (scene.execute("ZCARD", scene.keys.dead), notes(scene)) == (3, [])


def test_last_failure_after_a_cancel_request_enqueues_on_failure_but_not_on_dead(scene: Scene) -> None:
    job_id, then, at_death = make_active(scene, ASKS), next_one(scene), next_one(scene)
    scene.run(admin.cancel_job(scene.queue, job_id))
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e", then=then, at_death=at_death))
    assert (pending(scene), notes(scene)) == ([then.id], [])


def test_owed_callback_is_enqueued_only_once(scene: Scene) -> None:
    lapse(scene, make_active(scene, ASKS))
    (entry,) = scene.run(callbacks.owed_callbacks(scene.queue))
    then = next_one(scene)
    assert scene.run(callbacks.admit_callback(scene.queue, entry, then))
    assert not scene.run(callbacks.admit_callback(scene.queue, entry, then))
    assert not scene.run(callbacks.admit_callback(scene.queue, entry, next_one(scene)))
    assert pending(scene) == [then.id]
    assert scene.execute("EXISTS", scene.keys.owed) == 0


def test_admit_callback_with_none_removes_the_owed_entry(scene: Scene) -> None:
    lapse(scene, make_active(scene, ASKS))
    (entry,) = scene.run(callbacks.owed_callbacks(scene.queue))
    assert scene.run(callbacks.admit_callback(scene.queue, entry, None))
    assert pending(scene) == []
    assert notes(scene) == []


def test_owed_callback_preserves_arbitrary_payload_and_error_bytes(scene: Scene) -> None:
    payload = ASKS + bytes(range(256))
    job_id = make_active(scene, payload)
    error = "nul \0 and \N{SNOWMAN}\n"
    scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error=error))
    (note,) = notes(scene)
    assert (note.error, note.payload) == (error, payload)


@pytest.mark.parametrize(
    "entry", [b"", b"x", b"JOB00000000001\0" + b"a\0" * 6, b"JOB00000000001" + b"\0001" * 4 + b"\00099\0e"]
)
def test_malformed_owed_callback_entry_raises_invalid_input_error(entry: bytes) -> None:
    with pytest.raises(InvalidInputError):
        OwedCallback.of(entry)


def test_owed_callback_is_kept_when_the_server_is_full(scene: Scene) -> None:
    lapse(scene, make_active(scene, ASKS))
    (entry,) = scene.run(callbacks.owed_callbacks(scene.queue))
    scene.execute("CONFIG", "SET", "maxmemory", "1")
    try:
        with pytest.raises(ServerError, match="OOM"):
            scene.run(callbacks.admit_callback(scene.queue, entry, next_one(scene)))
    finally:
        scene.execute("CONFIG", "SET", "maxmemory", "0")
    assert len(notes(scene)) == 1
    assert pending(scene) == []


def test_obliterate_deletes_owed_callbacks(scene: Scene) -> None:
    lapse(scene, make_active(scene, ASKS))
    scene.run(admin.pause_queue(scene.queue))
    scene.finish(admin.obliterate(scene.queue))
    assert scene.execute("EXISTS", scene.keys.owed) == 0


@pytest.mark.leaves_unsound("keys of the queue hold what no client of the protocol writes")
def test_job_still_dies_when_the_owed_key_has_the_wrong_type(scene: Scene) -> None:
    job_id = make_active(scene, ASKS)
    scene.execute("SET", scene.keys.owed, "abc")
    lapse(scene, job_id)
    assert scene.execute("ZSCORE", scene.keys.dead, job_id) is not None


@pytest.mark.leaves_unsound("keys of the queue hold what no client of the protocol writes")
def test_job_stays_active_when_its_callback_cannot_be_enqueued(scene: Scene) -> None:
    job_id, then = make_active(scene), next_one(scene)
    scene.execute("SET", scene.keys.pending, "abc")
    for call in (
        jobs.complete(scene.queue, job_id, 1, then=then),
        jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=2, error="e", then=then),
    ):
        with pytest.raises(ServerError):
            scene.run(call)
    assert scene.execute("ZSCORE", scene.keys.active, job_id) is not None
    assert scene.execute("HGET", scene.keys.job(job_id), "failures") is None


@pytest.mark.parametrize(
    ("payload", "name"),
    [
        (b'{"job": "resize"}', None),
        (b'{"job": "resize", "v": "2.1"}', None),
        (b'{"data": {"v": 1, "job": "resize"}}', None),
        (b'{"on_dead": "page"}', None),
        (b'{"v":2,"job":"newer"}', b'"newer"'),
        (b'"v" "on_dead":', None),
        (b'{"args": [{"job": "other"}], "job": "resize", "v": 1}', b'"resize"'),
        (b'{"v":1,"job":"a\\"b"}', b'"a\\"b"'),
    ],
)
def test_owed_callback_is_recorded_only_for_envelope_payloads(scene: Scene, payload: bytes, name: bytes | None) -> None:
    scene.run(jobs.retry(scene.queue, make_active(scene, payload), 1, delay_ms=0, max_attempts=1, error="bad"))
    assert [each.payload for each in notes(scene)] == ([b'{"v":1,"job":%b}' % name] if name else [])
