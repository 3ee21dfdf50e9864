"""A job can be removed in any state, with all its keys, unless a worker has locked it (protocol §7)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from echomq.protocol.errors import LockedError
from echomq.protocol.replies import Counts
from echomq.protocol.verbs import admin, jobs, metrics, workers
from support.call_runner import Scene
from support.job_scenes import HOUR, PLACES, make_active
from support.servers import wait_until


@pytest.mark.parametrize("place", PLACES)
def test_remove_job_deletes_all_its_keys_in_any_state(scene: Scene, place: str) -> None:
    job_id = PLACES[place](scene)
    scene.run(admin.add_log(scene.queue, job_id, "line"))
    assert scene.run(admin.remove_job(scene.queue, job_id)) is True
    assert not [key for key in scene.dump() if job_id.encode() in key]
    assert scene.places(job_id) == []
    assert scene.run(admin.remove_job(scene.queue, job_id)) is False


def test_completing_a_removed_job_returns_gone(scene: Scene) -> None:
    job_id = make_active(scene)
    scene.run(admin.remove_job(scene.queue, job_id))
    assert scene.run(jobs.complete(scene.queue, job_id, 1)).value == "gone"
    assert scene.run(metrics.counts(scene.queue)) == Counts(0, 0, 0, 0, 0, 0)


@pytest.mark.parametrize("place", ["pending", "active", "schedule", "dead"])
def test_remove_job_drops_an_id_without_a_row(scene: Scene, place: str) -> None:
    ghost = scene.ghost(place, 5 if place in ("active", "schedule") else 0)
    assert scene.run(admin.remove_job(scene.queue, ghost)) is False
    assert scene.places(ghost) == []


def knows_field_ttl(scene: Scene) -> bool:
    names = scene.execute("COMMAND", "INFO", "HPEXPIRE")
    return bool(names) and names[0] is not None


@pytest.mark.parametrize("field", [False, True])
def test_locked_job_cannot_be_removed_until_the_lock_expires(scene: Scene, field: bool) -> None:
    job_id = make_active(scene)
    scene.run(workers.keep_leases(scene.queue, [(job_id, 1)], lease_ms=HOUR, field=field))
    refusal = scene.refusal(admin.remove_job(scene.queue, job_id))
    assert isinstance(refusal, LockedError)
    assert refusal.reply == "EMQLOCK job is locked"
    scene.run(workers.keep_leases(scene.queue, [(job_id, 1)], lease_ms=20, field=field))
    wait_until(lambda: scene.outcome(admin.remove_job(scene.queue, job_id)) is True)


def test_lock_field_blocks_removal_only_on_servers_with_hpexpire(scene: Scene) -> None:
    job_id = make_active(scene)
    before = scene.now_ms()
    scene.run(workers.keep_leases(scene.queue, [(job_id, 1)], lease_ms=HOUR, field=True))
    if knows_field_ttl(scene):
        (ends,) = scene.execute("HPEXPIRETIME", scene.keys.job(job_id), "FIELDS", 1, "lock")
        assert before <= ends - 2 * HOUR <= scene.now_ms()
        assert scene.row(job_id)[b"lock"] == b"1"
        scene.execute("DEL", scene.keys.job(job_id) + ":lock")
        assert isinstance(scene.refusal(admin.remove_job(scene.queue, job_id)), LockedError)
    else:
        assert b"lock" not in scene.row(job_id)
        scene.execute("DEL", scene.keys.job(job_id) + ":lock")
        scene.execute("HSET", scene.keys.job(job_id), "lock", "1")
        assert scene.run(admin.remove_job(scene.queue, job_id)) is True


ENDS_OF_HOLD: dict[str, Callable[[Scene, str], Any]] = {
    "release": lambda scene, job_id: scene.run(jobs.release(scene.queue, job_id, 1)),
    "delay": lambda scene, job_id: scene.run(jobs.delay(scene.queue, job_id, 1, delay_ms=HOUR)),
    "retry": lambda scene, job_id: scene.run(
        jobs.retry(scene.queue, job_id, 1, delay_ms=HOUR, max_attempts=9, error="e")
    ),
    "bury": lambda scene, job_id: scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e")),
    "sweep": lambda scene, job_id: (scene.lapse(job_id), scene.run(jobs.sweep(scene.queue, max_stalled=5))),
    "reap": lambda scene, job_id: (scene.lapse(job_id), scene.run(jobs.reap(scene.queue))),
}


@pytest.mark.parametrize("end", ENDS_OF_HOLD)
def test_lock_is_released_when_the_job_leaves_active(scene: Scene, end: str) -> None:
    job_id = make_active(scene)
    scene.run(workers.keep_leases(scene.queue, [(job_id, 1)], lease_ms=HOUR, field=True))
    ENDS_OF_HOLD[end](scene, job_id)
    assert b"lock" not in scene.row(job_id)
    assert scene.run(admin.remove_job(scene.queue, job_id)) is True
