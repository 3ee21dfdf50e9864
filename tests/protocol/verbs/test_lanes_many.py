"""Many lanes (protocol §6, §12.1): the ring is not searched, names go with the last job, the audit works in steps."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import zip_longest
from typing import Any

import pytest

from echomq.protocol.verbs import admin, admission, audit, jobs, lanes
from support.call_runner import Scene
from support.job_scenes import HOUR, A, found


def fill(scene: Scene, count: int, depth: int = 1) -> list[str]:
    """Make `count` lanes with `depth` jobs each."""
    groups = [lanes.lane_id(f"tenant {n}") for n in range(count)]
    for group in groups * depth:
        scene.run(lanes.enqueue(scene.queue, scene.mint(), b"p", group))
    return groups


def served(scene: Scene) -> list[str | None]:
    """Claim until the queue is empty, and return the lane of each job."""
    out: list[str | None] = []
    while True:
        claims = scene.run(jobs.claim_many(scene.queue, 100))
        out += [job.group for job in claims.jobs]
        if claims.idle:
            return out


def named(scene: Scene, **options: Any) -> str:
    job_id = scene.mint()
    scene.run(admission.admit(scene.queue, job_id, b"p", group=A, lane_text="a", **options))
    return job_id


def work_off(scene: Scene, most: int = 9) -> None:
    claimed = scene.run(jobs.claim_many(scene.queue, most)).jobs
    scene.run(jobs.complete_many(scene.queue, [(job.id, job.token) for job in claimed]))


def keys_left(scene: Scene) -> set[str]:
    names = {key.decode().removeprefix(scene.keys.base) for key in scene.execute("KEYS", scene.keys.base + "*")}
    return {name for name in names if not name.startswith(("metrics:", "wake"))}


def audit_steps(scene: Scene, breaches: list[audit.Breach]) -> Iterator[None]:
    """Mend the queue, pausing after every call."""
    plan = audit.audit(scene.queue, mend=True)
    try:
        call = next(plan)
        while True:
            call = plan.send(scene.run(call))
            yield
    except StopIteration as end:
        breaches += end.value


def test_enqueue_complete_and_resume_do_not_search_the_ring(scene: Scene) -> None:
    groups = fill(scene, 200)
    (job,) = scene.run(jobs.claim_many(scene.queue, 1)).jobs
    scene.run(lanes.pause(scene.queue, groups[100]))
    scene.execute("CONFIG", "RESETSTAT")
    named(scene)
    scene.run(jobs.complete(scene.queue, job.id, job.token))
    scene.run(lanes.resume(scene.queue, groups[100]))
    used = scene.execute("INFO", "commandstats")
    assert (b"rpush" in used, b"lpos" in used, b"lrem" in used) == (True, False, False)


@pytest.mark.slow
def test_randomly_paused_and_resumed_lanes_are_served_in_round_robin_order(scene: Scene) -> None:
    groups, chance = fill(scene, 300, 3), random.Random(1)
    order, paused, left = list(groups), set[str](), dict.fromkeys(groups, 3)
    for _ in range(500):
        group = chance.choice(groups[100:200])
        paused ^= {group}
        scene.run((lanes.pause if group in paused else lanes.resume)(scene.queue, group))
        order = [each for each in order if each != group] + [group] * (group not in paused and left[group] > 0)
        (job,) = scene.run(jobs.claim_many(scene.queue, 1)).jobs
        group = order.pop(0)
        assert job.group == group
        left[group] -= 1
        order += [group] * (left[group] > 0)
    assert "ring:stale" in keys_left(scene)
    assert found(scene) == []
    assert len(served(scene)) == sum(left[group] for group in order)
    assert not {"ring", "ring:stale"} & keys_left(scene)


def test_resumed_lane_is_served_after_another_client_removed_its_ring_entry(scene: Scene) -> None:
    groups = fill(scene, 200)
    scene.run(lanes.pause(scene.queue, groups[100]))
    assert scene.execute("LREM", scene.keys.ring, 0, groups[100]) == 1
    scene.run(lanes.resume(scene.queue, groups[100]))
    assert served(scene) == [*groups[:100], *groups[101:], groups[100]]


def test_claim_that_stops_among_stale_ring_entries_does_not_report_empty(scene: Scene) -> None:
    groups = fill(scene, 400)
    for group in groups[70:330]:
        scene.run(lanes.pause(scene.queue, group))
    work_off(scene, 70)
    claims = scene.run(jobs.claim_many(scene.queue, 1))
    assert (claims.jobs, claims.idle) == ((), None)
    assert served(scene) == groups[330:]


ENDS: dict[str, Callable[[Scene, str], object]] = {
    "complete": lambda scene, _: work_off(scene),
    "remove": lambda scene, job_id: scene.run(admin.remove_job(scene.queue, job_id)),
    "drain": lambda scene, _: scene.finish(lanes.drain(scene.queue, A)),
    "reassign": lambda scene, job_id: scene.run(lanes.reassign(scene.queue, job_id, lanes.lane_id("b"))),
}


@pytest.mark.parametrize("end", ENDS)
def test_lane_name_is_deleted_with_the_last_job_of_the_lane(scene: Scene, end: str) -> None:
    scene.run(jobs.enqueue_in(scene.queue, scene.mint(), b"p", delay_ms=HOUR))
    ENDS[end](scene, named(scene))
    assert not {"lanes", "lanes:jobs", "turn"} & keys_left(scene)
    later = named(scene, at_ms=scene.now_ms() + HOUR)
    ENDS[end](scene, named(scene))
    assert scene.execute("HGET", scene.keys.lanes, A) == b"a"
    scene.run(admin.remove_job(scene.queue, later))
    assert not {"lanes", "lanes:jobs"} & keys_left(scene)


def test_lane_name_is_kept_while_a_limit_weight_or_pause_is_set(scene: Scene) -> None:
    q = scene.queue
    for key, put, lift in (
        ("glimit", lanes.limit(q, A, 1, name="a"), lanes.limit(q, A, None)),
        ("gweight", lanes.weight(q, A, 2, name="a"), lanes.weight(q, A, None)),
        ("paused", lanes.pause(q, A, name="a"), lanes.resume(q, A)),
    ):
        scene.run(put)
        assert keys_left(scene) == {key, "lanes"}
        scene.run(admin.remove_job(q, named(scene)))
        assert found(scene, mend=True) == []
        assert keys_left(scene) == {key, "lanes"}
        scene.run(lift)
        assert keys_left(scene) == set()


def test_audit_deletes_lane_names_from_another_client_only_if_unused(scene: Scene) -> None:
    named(scene, at_ms=scene.now_ms() + HOUR)
    scene.execute("DEL", scene.keys.base + "lanes:jobs")
    scene.execute("HSET", scene.keys.lanes, lanes.lane_id("done"), "done")
    named(scene)
    work_off(scene)
    assert found(scene, mend=True) == []
    assert scene.execute("HGETALL", scene.keys.lanes) == {A.encode(): b"a"}


@pytest.mark.slow
def test_ring_repair_is_correct_when_interrupted_or_run_concurrently(scene: Scene) -> None:
    groups = fill(scene, 800)
    scene.execute("DEL", scene.keys.ring)
    mended = next(length for _ in audit_steps(scene, []) if (length := scene.execute("LLEN", scene.keys.ring)))
    assert mended < 100
    slow = audit_steps(scene, [])
    next(_ for _ in slow if scene.execute("LLEN", scene.keys.ring) > mended)
    list(zip_longest(audit_steps(scene, []), audit_steps(scene, [])))
    list(slow)
    assert sorted(scene.snapshot().ring) == sorted(groups)


@pytest.mark.slow
def test_audit_during_claims_and_completions_reports_no_false_violations(scene: Scene) -> None:
    fill(scene, 600, 3)
    scene.run(jobs.claim_many(scene.queue, 350))
    scene.execute("HSET", scene.keys.gactive, A, 2)
    breaches: list[audit.Breach] = []
    for _ in audit_steps(scene, breaches):
        work_off(scene, 3)
    assert [breach.what for breach in breaches] == [f"gactive of {A} is 2, its active jobs are 0"]
    assert found(scene) == []


def test_surplus_entries_of_a_long_ring_are_not_served_after_repair(scene: Scene) -> None:
    groups = fill(scene, 150, 2)
    scene.execute("LPUSH", scene.keys.ring, A, groups[99])
    assert len(found(scene, mend=True)) == 2
    assert found(scene) == []
    assert served(scene) == groups * 2
