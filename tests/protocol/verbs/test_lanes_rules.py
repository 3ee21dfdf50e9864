"""Rules, rests and weights where the model of test_lanes_rates.py does not go: many lanes, damage, other clients."""

from __future__ import annotations

import pytest

from echomq.protocol import claim_time
from echomq.protocol.many_queues import QueueNeed, check_queues
from echomq.protocol.replies import RatedClaims
from echomq.protocol.verbs import admin, admission, jobs, lanes
from echomq.protocol.views import lane_view
from support.call_runner import PAST, Scene
from support.job_scenes import HOUR, A, enqueue, found, in_lane
from support.packed_options import packed_options

B = lanes.lane_id("b")
ONE_AN_HOUR = f"0 1 {HOUR}"


def send(scene: Scene, rule: str | None, *names: str, delay_ms: int | None = None) -> list[str]:
    """Send a job to each of these lanes."""
    ids = scene.minter.mint_many(len(names))
    options = [
        packed_options(at_ms=None, delay_ms=delay_ms, group=lanes.lane_id(name), lane_text=name, lane_rule=rule)
        for name in names
    ]
    scene.run(admission.admit_many(scene.queue, ids, [b"p"] * len(ids), options))
    return ids


def claim(scene: Scene, n: int = 1_000) -> list[str | None]:
    return [job.group for job in scene.run(jobs.claim_many(scene.queue, n)).jobs]


def of_lanes(scene: Scene) -> set[str]:
    names = {key.decode().removeprefix(scene.keys.base) for key in scene.execute("KEYS", scene.keys.base + "*")}
    return {name for name in names if name.startswith(("g", "lanes", "rest", "turn:"))}


def end_rests(scene: Scene) -> None:
    for group in scene.execute("ZRANGE", scene.keys.resting, 0, -1):
        scene.execute("ZADD", scene.keys.resting, PAST, group)


def test_lane_limit_is_kept_while_the_lane_has_a_scheduled_or_dead_job(scene: Scene) -> None:
    (dies,) = send(scene, "1 0 0", "a")
    (waits,) = send(scene, None, "a", delay_ms=HOUR)
    claim(scene)
    scene.run(jobs.retry(scene.queue, dies, 1, delay_ms=0, max_attempts=1, error="e"))
    for job_id in (waits, dies):
        assert scene.execute("HGET", scene.keys.glimit, A) == b"1"
        scene.run(admin.remove_job(scene.queue, job_id))
    assert of_lanes(scene) == set()


def test_drained_lane_keeps_its_rate_history_which_delays_its_next_job(scene: Scene) -> None:
    send(scene, ONE_AN_HOUR, "a", "a")
    scene.run(jobs.complete(scene.queue, scene.run(jobs.claim_many(scene.queue, 2)).jobs[0].id, 1))
    scene.finish(lanes.drain(scene.queue, A))
    assert of_lanes(scene) == {f"g:{A}:starts", "lanes:starts"}
    send(scene, ONE_AN_HOUR, "a")
    assert claim(scene) == []


def test_retention_deletes_the_starts_of_lanes_once_their_period_is_over(scene: Scene) -> None:
    send(scene, f"0 5 {HOUR}", "a", "b", "c", "d")
    scene.execute("RPUSH", scene.keys.lane_starts(B), 1)
    scene.execute("PEXPIRE", scene.keys.lane_starts(B), HOUR)  # as 0.13 does
    scene.run(jobs.complete_many(scene.queue, [(job.id, 1) for job in scene.run(jobs.claim_many(scene.queue, 4)).jobs]))
    assert scene.execute("PTTL", scene.keys.lane_starts(B)) == -1
    needs = scene.run(check_queues([scene.keys.pending], "w", heartbeat=False, retention=True))
    assert needs == [(0, QueueNeed.RETENTION)]
    open_lane, extended = lanes.lane_id("c"), lanes.lane_id("d")
    scene.execute("ZADD", scene.keys.lanes_starts, PAST, A, PAST, B, PAST, extended)
    scene.execute("PEXPIRE", scene.keys.lane_starts(extended), HOUR)
    assert [scene.run(admin.retention_step(scene.queue, after="", budget=2)).trimmed for _ in range(3)] == [2, 1, 0]
    assert of_lanes(scene) == {f"g:{open_lane}:starts", f"g:{extended}:starts", "lanes:starts"}


def test_deduplicated_send_updates_the_limit_only_of_a_lane_with_jobs(scene: Scene) -> None:
    for group, rule in ((A, "1 0 0"), (A, "2 0 0"), (B, "3 0 0")):
        call = admission.admit(scene.queue, scene.mint(), b"p", group=group, lane_text="x", dedup=admission.Dedup("k"))
        scene.run(admission.with_lane_rule(call, rule))
    assert scene.execute("HGETALL", scene.keys.glimit) == {A.encode(): b"2"}


def test_timed_pause_of_an_empty_lane_leaves_no_keys_when_it_ends(scene: Scene) -> None:
    scene.run(lanes.pause_for(scene.queue, A, 0, name="a"))
    assert scene.tokens() == 1, "somebody has to set a timer"
    assert scene.run(jobs.promote(scene.queue)) == 1
    assert of_lanes(scene) == set()


def test_claim_and_promote_handle_rate_limited_lanes_in_bounded_batches(scene: Scene) -> None:
    names = [str(n) for n in range(250)]
    send(scene, ONE_AN_HOUR, *names, *names)
    assert len(claim(scene)) == 250
    end_rests(scene)
    assert [scene.run(jobs.promote(scene.queue, 100)) for _ in range(4)] == [100, 100, 50, 0]
    in_lane(scene)
    replies = [scene.run(jobs.claim_many(scene.queue, 1)) for _ in range(3)]
    assert [(len(each.jobs), each.idle) for each in replies] == [(0, None), (0, None), (1, None)]


@pytest.mark.repeated
def test_lane_is_not_duplicated_in_a_long_rotation_after_a_timed_pause(scene: Scene) -> None:
    names = [str(n) for n in range(300)]
    send(scene, f"0 2 {HOUR}", *names, *names, *names)
    group = lanes.lane_id("150")
    scene.run(lanes.weight(scene.queue, group, 5))
    scene.run(lanes.pause_for(scene.queue, group, 0))
    scene.run(jobs.promote(scene.queue))
    served = claim(scene)
    assert (len(served), served[299:301]) == (600, [group, group])
    assert found(scene) == []


def test_weighted_lane_that_reaches_its_limit_loses_the_rest_of_its_turn(scene: Scene) -> None:
    scene.run(lanes.weight(scene.queue, A, 5))
    first, *_ = send(scene, "2 0 0", *"aaaa")
    send(scene, None, *"bb")
    assert claim(scene, 1) + claim(scene, 1) == [A, A]
    scene.run(jobs.complete(scene.queue, first, 1))
    assert claim(scene, 3) == [B, A, B]


def test_jobs_without_a_lane_wait_until_a_weighted_turn_ends(scene: Scene) -> None:
    scene.run(lanes.weight(scene.queue, A, 3))
    send(scene, None, *"a" * 6)
    enqueue(scene, 3)
    assert [group for _ in range(9) for group in claim(scene, 1)] == [None, A, A, A, None, A, A, A, None]


def test_removing_a_weight_ends_the_current_turn_of_the_lane(scene: Scene) -> None:
    scene.run(lanes.weight(scene.queue, A, 3))
    send(scene, None, *"aaab")
    claim(scene, 1)
    scene.run(lanes.weight(scene.queue, A, None))
    assert not scene.execute("EXISTS", scene.keys.turn_lane)
    assert claim(scene, 1) == [B]


def test_lane_claim_and_claim_weighted_respect_the_lane_rate(scene: Scene) -> None:
    scene.run(lanes.weight(scene.queue, A, 5))
    send(scene, f"0 2 {HOUR}", *"aaaa")
    assert len(scene.run(lanes.claim_weighted(scene.queue)).jobs) == 2
    assert scene.run(lanes.claim(scene.queue)) is None


def test_lane_whose_timed_pause_expired_needs_a_beat_and_is_listed_as_open(scene: Scene) -> None:
    in_lane(scene)
    scene.run(lanes.pause_for(scene.queue, A, 0))
    assert scene.run(check_queues([scene.keys.pending], "w", heartbeat=False, retention=False)) == [(0, QueueNeed.BEAT)]
    for view in (lane_view.lanes, lane_view.depths):
        assert [(lane.servable, lane.opens_ms) for lane in scene.finish(view(scene.queue, [A]))] == [(1, None)]


def test_obliterate_deletes_all_keys_of_rate_limited_and_paused_lanes(scene: Scene) -> None:
    send(scene, ONE_AN_HOUR, "a", "a")
    claim(scene)
    scene.run(lanes.pause_for(scene.queue, B, HOUR))
    scene.run(admin.pause_queue(scene.queue))
    scene.finish(admin.obliterate(scene.queue, force=True, unreachable=False))
    assert scene.execute("KEYS", scene.keys.base + "*") == []


@pytest.mark.leaves_unsound("a key of the queue holds what no client of the protocol writes")
@pytest.mark.parametrize("name", ["lanes:rules", "resting", f"g:{A}:starts"])
def test_wrong_type_rate_key_blocks_the_lane_and_is_reported_by_audit(scene: Scene, name: str) -> None:
    ids = send(scene, ONE_AN_HOUR, "a", "a")
    enqueue(scene)
    scene.execute("SET", scene.keys.base + name, "abc")
    assert claim(scene) == [None]
    assert scene.execute("ZRANGE", scene.keys.lane(A), 0, -1) == [each.encode() for each in ids]
    assert [name in str(breach) for breach in found(scene, mend=True)] == [True]


# Another client knows only `glimit`, as 0.2 did. tests/promises/stored has what that release left.


def test_limit_set_by_another_client_is_treated_as_an_operator_override(scene: Scene) -> None:
    send(scene, "1 0 0", *"aaaa")
    scene.execute("HSET", scene.keys.glimit, A, 3)
    send(scene, "2 0 0", "a")
    assert [(lane.limit, lane.limit_from) for lane in scene.finish(lane_view.lanes(scene.queue, [A]))] == [
        (3, "operator")
    ]


def test_limit_removed_by_another_client_is_restored_by_the_next_send(scene: Scene) -> None:
    send(scene, "1 0 0", *"aaaa")
    scene.execute("HDEL", scene.keys.glimit, A)
    send(scene, "1 0 0", "a")
    assert claim(scene) == [A]


@pytest.mark.parametrize("lifted", [False, True])
def test_audit_clears_the_limit_of_a_lane_emptied_by_another_client(scene: Scene, lifted: bool) -> None:
    (job_id,) = send(scene, "1 0 0", "a")
    send(scene, "1 0 0", "b", delay_ms=HOUR)
    scene.execute("DEL", scene.keys.job(job_id), scene.keys.lane(A), scene.keys.ring)
    for key in (scene.keys.lanes_jobs, *((scene.keys.glimit, scene.keys.lanes) if lifted else ())):
        scene.execute("HDEL", key, A)
    assert found(scene, mend=True) == []
    for key in (scene.keys.lanes_rules, scene.keys.glimit, scene.keys.lanes):
        assert {name.partition(b":")[0] for name in scene.execute("HKEYS", key)} == {B.encode()}


def test_claim_result_has_the_rated_claims_type_only_if_a_rate_limited_job_was_claimed(scene: Scene) -> None:
    send(scene, "1 0 0", "limited")
    assert type(scene.run(jobs.claim_many(scene.queue, 9))) is not RatedClaims
    first, _ = send(scene, ONE_AN_HOUR, "a", "a")
    claims = scene.run(jobs.claim_many(scene.queue, 9))
    assert (type(claims), [job.id for job in claims.jobs]) == (RatedClaims, [first])
    assert type(scene.run(jobs.claim_many(scene.queue, 9))) is not RatedClaims


@pytest.mark.parametrize("payload", [b"p", b'{"expires_ms":5}'], ids=["live", "expired"])
def test_releasing_a_job_with_a_refund_gives_back_only_its_share_of_the_lane_rate(scene: Scene, payload: bytes) -> None:
    released, _ = send(scene, f"0 5 {HOUR}", "a", "a")
    scene.execute("HSET", scene.keys.job(released), "payload", payload)
    claims = scene.run(jobs.claim_many(scene.queue, 2))
    scene.run(claim_time.for_refunded_release(jobs.release(scene.queue, released, 1), claims.now_ms))
    assert scene.execute("LLEN", scene.keys.lane_starts(A)) == 1
