"""The checker of the invariants finds each breach of protocol §12.1, or every other test here would prove nothing."""

from __future__ import annotations

import pytest

from echomq.protocol.verbs import jobs, lanes
from support.call_runner import Scene
from support.invariants import check_queue_invariants, queues_on

A = "LAN00000000001"

# Each breaks one rule by one plain command on a sound queue; `job`, `lane`, `held`, `late` are ids in their places.
BREACHES = {
    "two places": ("ZADD dead 0 {job}", "in 2 sets"),
    "two lanes": ("ZADD g:LAN00000000002:pending 0 {lane}", "in 2 sets"),
    "a member without a row": ("ZADD active 5 JOB00000000001", "has no row"),
    "a row without a place": ("ZREM pending {job}", "is not in any set"),
    "a state that names another place": ("HSET job:{job} state active", "but the state in its row is"),
    "no state": ("HDEL job:{late} state", "but the state in its row is"),
    "a grouped job in the flat set": ("HSET job:{job} group " + A, "is in the pending set for jobs without a lane"),
    "a job in a lane not its own": ("HSET job:{lane} group LAN00000000002", "but the group in its row is"),
    "a score in pending": ("ZADD pending 1 {job}", "score 1.0 in pending"),
    "a score in a lane": ("ZADD g:" + A + ":pending 2 {lane}", "score 2.0 in lane"),
    "a run-at that is no integer": ("ZADD schedule 1.5 {late}", "not an integer"),
    "a run-at that is infinite": ("ZADD schedule inf {late}", "not an integer"),
    "a negative deadline": ("ZADD active -1 {held}", "not an integer"),
    "no attempts": ("HDEL job:{job} attempts", "has no attempts"),
    "attempts that are no count": ("HSET job:{job} attempts 01", "not a plain non-negative integer"),
    "negative failures": ("HSET job:{job} failures -1", "not a plain non-negative integer"),
    "stalled that is no count": ("HSET job:{job} stalled 1.0", "not a plain non-negative integer"),
    "gactive too high": ("HSET gactive " + A + " 2", "gactive of"),
    "gactive missing": ("DEL gactive", "gactive of"),
    "gactive of zero left over": ("HSET gactive LAN00000000002 0", "gactive of"),
    "gactive below zero": ("HSET gactive LAN00000000002 -1", "gactive of"),
    "a lane twice on the ring": ("RPUSH ring " + A, "on the ring 2 times"),
    "a lane missing on the ring": ("DEL ring", "can be served but is not on the ring"),
    "an empty lane on the ring": ("RPUSH ring LAN00000000002", "on the ring but cannot be served"),
    "a paused lane on the ring": ("SADD paused " + A, "on the ring but cannot be served"),
    "a full lane on the ring": ("HSET glimit " + A + " 1", "on the ring but cannot be served"),
    "65 tokens": ("RPUSH wake " + " 1" * 65, "more than 64"),
    "a token that is none": ("RPUSH wake 2", "not tokens"),
}


@pytest.mark.leaves_unsound
@pytest.mark.parametrize("breach", BREACHES)
def test_checker_reports_each_kind_of_violation(scene: Scene, breach: str) -> None:
    job, lane, held, late = scene.minter.mint_many(4)
    scene.into_lane(A, held)
    scene.run(jobs.claim(scene.queue))
    scene.into_lane(A, lane)
    scene.run(jobs.enqueue(scene.queue, job, b"p"))
    scene.drop_tokens()
    scene.run(jobs.enqueue_in(scene.queue, late, b"p", delay_ms=60_000))
    scene.drop_tokens()
    assert check_queue_invariants(scene.runner.client, scene.queue) == []

    command, text = BREACHES[breach]
    words = command.format(job=job, lane=lane, held=held, late=late).split()
    scene.execute(words[0], scene.keys.base + words[1], *words[2:])
    found = check_queue_invariants(scene.runner.client, scene.queue)
    assert [line for line in found if text in line], found


@pytest.mark.leaves_unsound
def test_checker_reports_a_lane_waiting_for_a_job_it_does_not_contain(scene: Scene) -> None:
    job_id = scene.mint()
    scene.run(lanes.pause_for(scene.queue, A, 60_000))
    scene.execute("HSET", scene.keys.lanes_rules, f"{A}:pause", f"{job_id} 5 retry")
    found = check_queue_invariants(scene.runner.client, scene.queue)
    assert found == [f"lane {A} waits for {job_id}, which is not pending in it"]


@pytest.mark.leaves_unsound
def test_checker_accepts_a_waiting_parent_that_is_in_no_state_set(scene: Scene) -> None:
    job_id = scene.mint()
    scene.execute("HSET", scene.keys.job(job_id), "state", "awaiting_children", "attempts", 0, "payload", "p")
    assert check_queue_invariants(scene.runner.client, scene.queue) == []


def test_queues_on_helper_finds_a_queue_that_has_only_a_meta_key(scene: Scene) -> None:
    assert queues_on(scene.runner.client) == set()
    scene.execute("HSET", scene.keys.meta, "paused", 1)
    assert queues_on(scene.runner.client) == {scene.queue}


@pytest.mark.parametrize("name", ["a*", "[ab]", "a?", "\\", "ä", "a:b"])
def test_checker_handles_queue_names_with_special_characters(scene: Scene, name: str) -> None:
    other = Scene(scene.runner, name)
    other.run(jobs.enqueue(name, other.mint(), b"p"))
    assert name in queues_on(scene.runner.client)
    assert check_queue_invariants(scene.runner.client, name) == []
    other.execute("DEL", other.keys.pending)
    assert len(check_queue_invariants(scene.runner.client, name)) == 1
    other.execute("FLUSHALL")
