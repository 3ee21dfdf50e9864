"""Worker heartbeats and lease renewal (protocol §2, §7)."""

from __future__ import annotations

from typing import Any

import pytest

from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.verbs import jobs, lanes, workers
from echomq.protocol.verbs.workers import KeptLeases
from support.call_runner import Scene, with_args

HOUR = 3_600_000
JOB_ID = "JOB0NgWEfAEJfs"


def names(scene: Scene) -> list[str]:
    return [each.name for each in scene.run(workers.seen(scene.queue))]


# The registry


def test_heartbeat_registers_the_worker_and_its_info(scene: Scene) -> None:
    before = scene.now_ms()
    assert scene.run(workers.beat(scene.queue, "w1", b'{"jobs": []}')) == 1
    assert scene.run(workers.beat(scene.queue, "w2 ü", '{"jobs": 1}')) == 2
    assert scene.run(workers.beat(scene.queue, "w1", b"{}")) == 2
    seen = {each.name: each for each in scene.run(workers.seen(scene.queue))}
    assert {name: each.info for name, each in seen.items()} == {"w1": b"{}", "w2 ü": b'{"jobs": 1}'}
    assert all(0 <= each.silent_ms <= scene.now_ms() - before for each in seen.values())


def test_workers_are_listed_most_recent_first_with_the_time_since_their_heartbeat(scene: Scene) -> None:
    now = scene.now_ms()
    for name, ago in (("b", 5_000), ("a", 90_000), ("c", 20_000)):
        scene.run(workers.beat(scene.queue, name, b"{}"))
        scene.execute("ZADD", scene.keys.workers, now - ago, name)
    seen = scene.run(workers.seen(scene.queue))
    assert [each.name for each in seen] == ["b", "c", "a"]
    took = scene.now_ms() - now
    assert all(0 <= each.silent_ms - ago <= took for each, ago in zip(seen, (5_000, 20_000, 90_000), strict=True))


def test_unregister_removes_the_worker(scene: Scene) -> None:
    scene.run(workers.beat(scene.queue, "a", b"{}"))
    scene.run(workers.beat(scene.queue, "b", b"{}"))
    assert scene.run(workers.unregister(scene.queue, "a")) == 1
    assert names(scene) == ["b"]
    assert scene.run(workers.unregister(scene.queue, "b")) == 0
    assert scene.dump() == {}


def test_heartbeat_removes_workers_silent_for_longer_than_forget_ms(scene: Scene) -> None:
    scene.run(workers.beat(scene.queue, "dead", b"{}"))
    scene.execute("ZADD", scene.keys.workers, scene.now_ms() - workers.FORGET_MS - 1, "dead")
    assert names(scene) == ["dead"]
    assert scene.run(workers.beat(scene.queue, "alive", b"{}")) == 1
    assert names(scene) == ["alive"]
    assert scene.execute("HGETALL", scene.keys.workers_info) == {b"alive": b"{}"}
    scene.execute("ZADD", scene.keys.workers, scene.now_ms() - 60_000, "alive")
    assert scene.run(workers.beat(scene.queue, "other", b"{}", forget_ms=30_000)) == 1


def test_worker_with_missing_info_is_still_listed(scene: Scene) -> None:
    scene.run(workers.beat(scene.queue, "w", b'{"a": 1}'))
    scene.execute("DEL", scene.keys.workers_info)
    (seen,) = scene.run(workers.seen(scene.queue))
    assert (seen.name, seen.info) == ("w", b"{}")


@pytest.mark.parametrize("name", ["", "a\nb", None, 5, b"w"])
def test_invalid_worker_name_is_rejected(name: Any) -> None:
    with pytest.raises(InvalidInputError, match="worker name"):
        workers.beat("q", name, b"{}")
    with pytest.raises(InvalidInputError, match="worker name"):
        workers.unregister("q", name)


@pytest.mark.parametrize("info", [b"", "", None, 5, {}])
def test_invalid_worker_info_or_forget_ms_is_rejected(info: Any) -> None:
    with pytest.raises(InvalidInputError):
        workers.beat("q", "w", info)
    with pytest.raises(InvalidInputError):
        workers.beat("q", "w", b"{}", forget_ms=0)


# The keeper's call


def make_active(scene: Scene, count: int, group: str | None = None) -> list[str]:
    ids = scene.minter.mint_many(count)
    for job_id in ids:
        scene.run(lanes.enqueue(scene.queue, job_id, b"p", group) if group else jobs.enqueue(scene.queue, job_id, b"p"))
    assert len(scene.run(jobs.claim_many(scene.queue, count)).jobs) == count
    return ids


def test_keep_leases_renews_valid_leases_and_reports_the_rest_as_lost(scene: Scene) -> None:
    live, stale, waiting, gone = *make_active(scene, 3), scene.mint()
    scene.run(jobs.release(scene.queue, waiting, 1))
    ghost = scene.ghost("active", scene.now_ms() + HOUR)
    now = scene.now_ms()
    kept = scene.run(
        workers.keep_leases(
            scene.queue, [(live, 1), (stale, 2), (waiting, 1), (gone, 1), (ghost, 1)], lease_ms=2 * HOUR
        )
    )
    assert kept == KeptLeases((stale, waiting, gone, ghost), {})
    assert now + 2 * HOUR <= (scene.score("active", live) or 0) <= scene.now_ms() + 2 * HOUR
    assert (scene.score("active", stale) or 0) < now + HOUR
    assert scene.score("active", ghost) is None
    locks = [scene.execute("GET", f"{scene.keys.job(i)}:lock") for i in (live, stale, waiting, gone, ghost)]
    assert locks == [b"1", None, None, None, None]
    assert now <= scene.execute("PEXPIRETIME", f"{scene.keys.job(live)}:lock") - 4 * HOUR <= scene.now_ms()
    assert scene.snapshot().rows.keys() == {live, stale, waiting}
    assert scene.take_missing() == 1


def test_renewed_lease_is_not_swept_or_reaped(scene: Scene) -> None:
    (job_id,) = make_active(scene, 1)
    scene.lapse(job_id)
    scene.run(workers.keep_leases(scene.queue, [(job_id, 1)]))
    assert scene.run(jobs.sweep(scene.queue)).dead == ()
    assert scene.run(jobs.reap(scene.queue)) == 0


def test_keep_leases_renews_300_leases_in_one_call(scene: Scene) -> None:
    ids = make_active(scene, 300)
    assert scene.run(workers.keep_leases(scene.queue, [(i, 1) for i in ids], field=True)) == KeptLeases((), {})
    scene.run(jobs.complete_many(scene.queue, [(i, 1) for i in ids]))
    assert not [key for key in scene.dump() if b"job:" in key]


@pytest.mark.parametrize("lease", [2**53 - 1, 2**53 - 1 - 1_000_000_000_000, 2**46])
def test_huge_lease_is_either_rejected_without_writing_or_applied_in_full(scene: Scene, lease: int) -> None:
    (job_id,) = make_active(scene, 1)
    before = scene.dump()
    call = workers.keep_leases(scene.queue, [(job_id, 1)], lease_ms=1, field=True)
    outcome = scene.outcome(with_args(call, {1: str(lease)}))  # as a host sends it that checks less than ours
    if isinstance(outcome, ServerError):
        assert scene.dump() == before
        assert "lease must be" in str(outcome)
    else:
        assert (scene.score("active", job_id) or 0) >= lease
        scene.run(jobs.complete(scene.queue, job_id, 1))


def test_server_rejects_an_invalid_lease_in_keep_leases(scene: Scene) -> None:
    (job_id,) = make_active(scene, 1)
    call = workers.keep_leases(scene.queue, [(job_id, 1)])
    for changes in ({1: "0"}, {1: "x"}, {1: ""}):
        assert "lease" in str(scene.refusal(with_args(call, changes)))


def test_keep_leases_rejects_an_empty_list() -> None:
    for nothing in ([], (), iter([])):
        with pytest.raises(InvalidInputError, match="at least one"):
            workers.keep_leases("q", nothing)  # type: ignore[arg-type]


@pytest.mark.parametrize(("job_id", "token", "lease"), [("x", 1, 5), (JOB_ID, 0, 5), (JOB_ID, "01", 5), (JOB_ID, 1, 0)])
def test_keep_leases_rejects_an_invalid_id_token_or_lease(job_id: str, token: Any, lease: int) -> None:
    with pytest.raises(InvalidInputError):
        workers.keep_leases("q", [(job_id, token)], lease_ms=lease)
