"""Expired leases: `reap` requeues their jobs; `sweep` also counts lapses, and kills at the limit (protocol §5)."""

from __future__ import annotations

import pytest

from echomq.protocol.replies import Sweep
from echomq.protocol.verbs import jobs, lanes, metrics
from echomq.protocol.verbs.lanes import lane_id
from support.call_runner import Scene


def held(scene: Scene, count: int) -> list[str]:
    """Active jobs, in mint order."""
    ids = scene.minter.mint_many(count)
    scene.run(jobs.enqueue_many(scene.queue, [(i, b"p") for i in ids]))
    assert len(scene.run(jobs.claim_many(scene.queue, count)).jobs) == count
    scene.drop_tokens()
    return ids


def test_reap_requeues_expired_jobs_without_counting_a_stall(scene: Scene) -> None:
    lapsed, live = held(scene, 2)
    row = scene.row(lapsed)
    scene.lapse(lapsed)
    assert scene.run(jobs.reap(scene.queue)) == 1
    assert scene.row(lapsed) == row | {b"state": b"pending"}
    assert scene.places(lapsed) == ["pending"]
    assert scene.places(live) == ["active"]
    assert scene.tokens() == 1
    assert scene.run(jobs.reap(scene.queue)) == 0


def test_reap_requeues_at_most_100_jobs_oldest_expiry_first(scene: Scene) -> None:
    ids = held(scene, 103)
    scene.lapse(*reversed(ids))
    assert scene.run(jobs.reap(scene.queue)) == 100
    assert [i for i in ids if scene.places(i) == ["active"]] == ids[:3]
    assert scene.run(jobs.reap(scene.queue)) == 3


def test_lease_expires_by_the_server_clock(scene: Scene) -> None:
    job_id = scene.mint()
    scene.run(jobs.enqueue(scene.queue, job_id, b"p"))
    scene.run(jobs.claim(scene.queue, lease_ms=30))
    deadline = scene.score("active", job_id)
    assert deadline is not None
    before = scene.now_ms()
    while not scene.run(jobs.sweep(scene.queue, max_stalled=9)).recovered:
        assert before <= deadline
        before = scene.now_ms()
    assert scene.now_ms() >= deadline


def test_sweep_counts_stalls_and_requeues_until_max_stalled(scene: Scene) -> None:
    (job_id,) = held(scene, 1)
    for lapses in (1, 2):
        scene.lapse(job_id)
        assert scene.run(jobs.sweep(scene.queue, max_stalled=3)) == Sweep((job_id,), ())
        assert scene.row(job_id)[b"stalled"] == b"%d" % lapses
        claimed = scene.run(jobs.claim(scene.queue))
        assert claimed is not None
        assert (claimed.attempts, claimed.stalled, claimed.failures) == (lapses + 1, lapses, 0)
    scene.lapse(job_id)
    assert scene.run(jobs.sweep(scene.queue, max_stalled=3)) == Sweep((), (job_id,))
    row = scene.row(job_id)
    assert row.pop(b"died_ms").isdigit()
    assert row == {
        b"state": b"dead",
        b"attempts": b"3",
        b"payload": b"p",
        b"stalled": b"3",
        b"last_error": b"stalled",
    }
    assert scene.places(job_id) == ["dead"]
    assert scene.run(metrics.counts(scene.queue)).failed == 1


def test_sweep_with_default_max_stalled_makes_a_job_dead_at_the_first_stall(scene: Scene) -> None:
    (job_id,) = held(scene, 1)
    scene.lapse(job_id)
    assert scene.run(jobs.sweep(scene.queue)) == Sweep((), (job_id,))
    assert scene.tokens() == 0


def test_sweep_makes_a_job_already_above_max_stalled_dead(scene: Scene) -> None:
    (job_id,) = held(scene, 1)
    scene.execute("HSET", scene.keys.job(job_id), "stalled", 7)
    scene.lapse(job_id)
    assert scene.run(jobs.sweep(scene.queue, max_stalled=3)).dead == (job_id,)
    assert scene.row(job_id)[b"stalled"] == b"8"


def test_sweep_recovers_the_longest_expired_jobs_up_to_its_limit(scene: Scene) -> None:
    ids = held(scene, 5)
    scene.lapse(*reversed(ids))
    swept = scene.run(jobs.sweep(scene.queue, max_stalled=9, limit=2))
    assert swept.recovered == (ids[4], ids[3])
    assert scene.tokens() == 2


@pytest.mark.parametrize("verb", ["reap", "sweep"])
def test_reap_and_sweep_drop_active_ids_without_a_row(scene: Scene, verb: str) -> None:
    (job_id,) = held(scene, 1)
    scene.lapse(job_id)
    ghosts = [scene.ghost("active", n) for n in (1, 2)]
    if verb == "reap":
        assert scene.run(jobs.reap(scene.queue)) == 1
    else:
        assert scene.run(jobs.sweep(scene.queue, max_stalled=2)) == Sweep((job_id,), ())
    assert [scene.places(i) + list(scene.row(i)) for i in ghosts] == [[], []]
    assert scene.tokens() == 1
    assert scene.take_missing() == 2


def test_sweep_drops_an_active_id_whose_row_is_not_a_hash(scene: Scene) -> None:
    (job_id,) = held(scene, 1)
    scene.execute("DEL", scene.keys.job(job_id))
    scene.execute("SET", scene.keys.job(job_id), "nonsense")
    scene.lapse(job_id)
    assert scene.run(jobs.sweep(scene.queue)) == Sweep((), ())
    assert scene.execute("ZCARD", scene.keys.active) == 0
    scene.execute("DEL", scene.keys.job(job_id))
    assert scene.take_missing() == 1


@pytest.mark.table
@pytest.mark.leaves_unsound("jobs in hand whose lane is no lane")
@pytest.mark.parametrize("damaged", ["lane", "ring"])
@pytest.mark.parametrize("verb", ["reap", "sweep"])
def test_jobs_of_a_corrupt_lane_do_not_block_recovery_of_other_expired_jobs(
    scene: Scene, verb: str, damaged: str
) -> None:
    group = lane_id("acme")
    stuck = scene.minter.mint_many(230)
    for job_id in stuck:
        scene.run(lanes.enqueue(scene.queue, job_id, b"p", group))
    for _ in stuck:
        scene.run(lanes.claim(scene.queue))
    sound = held(scene, 130)
    for score in (1, 2):
        scene.ghost("active", score)
    scene.lapse(*stuck[:115], *sound[:50], *stuck[115:], *sound[50:])
    key = scene.keys.lane(group) if damaged == "lane" else scene.keys.ring
    scene.execute("SET", key, "no lane")
    if verb == "reap":
        assert [scene.run(jobs.reap(scene.queue)) for _ in range(3)] == [98, 32, 0]
    else:
        sweeps = [scene.run(jobs.sweep(scene.queue, max_stalled=2)) for _ in range(3)]
        assert sweeps == [Sweep(tuple(sound[:98]), ()), Sweep(tuple(sound[98:]), ()), Sweep((), ())]
    assert set(scene.execute("ZRANGE", scene.keys.pending, 0, -1)) == {i.encode() for i in sound}
    assert set(scene.execute("ZRANGE", scene.keys.active, 0, -1)) == {i.encode() for i in stuck}
    assert {scene.row(i)[b"state"] for i in stuck} == {b"active"}
    assert scene.tokens() == 64
    scene.execute("DEL", key)
    assert scene.run(jobs.sweep(scene.queue, max_stalled=9, limit=500)).recovered == tuple(stuck)
