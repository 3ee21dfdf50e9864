"""Retention (protocol §7, ours): a dead set that is bounded by age and by count, in bounded steps."""

from __future__ import annotations

from typing import Any

import pytest

from echomq.protocol.errors import InvalidInputError
from echomq.protocol.replies import State
from echomq.protocol.verbs import admin, flows, jobs, metrics
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene

HOUR = 3_600_000


def make_dead(scene: Scene, count: int) -> list[str]:
    """Dead jobs, oldest mint first."""
    ids = scene.minter.mint_many(count)
    scene.run(jobs.enqueue_many(scene.queue, [(i, b"p") for i in ids]))
    for job in scene.run(jobs.claim_many(scene.queue, count)).jobs:
        scene.run(jobs.retry(scene.queue, job.id, 1, delay_ms=0, max_attempts=1, error="e"))
    return ids


def died(scene: Scene, job_id: str, ago_ms: int) -> None:
    scene.execute("HSET", scene.keys.job(job_id), "died_ms", scene.now_ms() - ago_ms)


def dead_ids(scene: Scene) -> list[str]:
    return sorted(scene.snapshot().places["dead"])


def apply(scene: Scene, budget: int = 100) -> int:
    """As a pump does, until there is nothing to go on with; gives how many were purged."""
    total, after = 0, ""
    while True:
        purged, after = scene.run(admin.retain(scene.queue, after=after, budget=budget))
        assert purged <= 2 * budget
        total += purged
        if not after and purged < budget:
            return total


def keep(scene: Scene, most: int | None, age_ms: int | None) -> None:
    scene.run(admin.set_retention(scene.queue, dead_max=most, dead_age_ms=age_ms))


def test_dead_jobs_are_kept_without_retention_settings(scene: Scene) -> None:
    ids = make_dead(scene, 5)
    for job_id in ids:
        died(scene, job_id, 100 * HOUR)
    assert apply(scene) == 0
    assert dead_ids(scene) == ids


@pytest.mark.parametrize(("most", "left"), [(0, 0), (3, 3), (7, 7), (9, 7)])
def test_dead_max_keeps_the_newest_dead_jobs(scene: Scene, most: int, left: int) -> None:
    ids = make_dead(scene, 7)
    keep(scene, most, None)
    assert apply(scene) == 7 - left
    assert dead_ids(scene) == ids[7 - left :]


def test_dead_max_purges_jobs_without_died_ms_and_then_the_earliest_deaths(scene: Scene) -> None:
    ids = make_dead(scene, 4)
    died(scene, ids[1], HOUR)
    died(scene, ids[2], 2 * HOUR)
    scene.execute("HDEL", scene.keys.job(ids[3]), "died_ms")
    for left in (3, 2, 1):
        keep(scene, left, None)
        assert apply(scene) == 1
        assert dead_ids(scene) == ids[:left]


def test_chosen_jobs_are_spared_if_they_were_retried_or_the_limit_was_raised(scene: Scene) -> None:
    ids = make_dead(scene, 6)
    keep(scene, 1, None)
    chosen = scene.run(admin.retention_step(scene.queue, after="", budget=1)).chosen
    assert chosen == [job_id.encode() for job_id in ids[1:5]]
    scene.run(admin.reprocess_job(scene.queue, ids[1]))
    keep(scene, 2, None)
    while chosen:
        chosen = scene.run(admin.retention_step(scene.queue, after="", budget=1, chosen=chosen)).chosen
    apply(scene)
    assert dead_ids(scene) == ids[4:]
    assert scene.run(metrics.state(scene.queue, ids[1])) is State.PENDING


def owe_callback(scene: Scene, job_id: str, ago_ms: int) -> None:
    died(scene, job_id, ago_ms)
    died_ms = scene.row(job_id)[b"died_ms"].decode()
    scene.execute("RPUSH", scene.keys.owed, f'{job_id}\x001\x001\x000\x00{died_ms}\x001\x00e{{"v":1,"job":"work"}}')


def step_sparing(scene: Scene, **options: Any) -> admin.RetentionStep:
    return scene.run(admin.retention_step(scene.queue, **{"after": "", "budget": 100} | options, spares_owed=True))


@pytest.mark.parametrize(("most", "age_ms"), [(0, None), (None, HOUR)])
def test_jobs_that_died_since_the_first_owed_callback_are_spared_on_request(
    scene: Scene, most: int | None, age_ms: int | None
) -> None:
    later, owed, earlier = make_dead(scene, 3)
    died(scene, earlier, 4 * HOUR)
    owe_callback(scene, owed, 3 * HOUR)
    died(scene, later, 2 * HOUR)
    keep(scene, most, age_ms)
    assert step_sparing(scene).has_spared
    assert dead_ids(scene) == [later, owed]
    assert apply(scene) == 2


def test_owed_callback_holds_up_no_purge_if_its_job_is_within_the_limits(scene: Scene) -> None:
    earlier, owed = make_dead(scene, 2)
    died(scene, earlier, 2 * HOUR)
    owe_callback(scene, owed, 0)
    keep(scene, 1, HOUR)
    assert not step_sparing(scene).has_spared
    assert dead_ids(scene) == [owed]


def test_chosen_job_is_spared_if_it_has_died_again_and_is_owed_a_callback(scene: Scene) -> None:
    ids = make_dead(scene, 3)
    for job_id in ids:
        died(scene, job_id, HOUR)
    scene.execute("HSET", scene.keys.job(ids[1]), "payload", '{"v":1,"job":"work"}')
    keep(scene, 0, None)
    chosen = step_sparing(scene, budget=1).chosen
    scene.run(admin.reprocess_job(scene.queue, ids[1]))
    (again,) = scene.run(jobs.claim_many(scene.queue, 1)).jobs
    scene.run(jobs.retry(scene.queue, again.id, again.attempts, delay_ms=0, max_attempts=1, error="e"))
    step_sparing(scene, chosen=chosen)
    assert dead_ids(scene) == [ids[1]]


def test_malformed_entry_of_owed_spares_all_jobs_while_it_is_first(scene: Scene) -> None:
    make_dead(scene, 2)
    keep(scene, 0, None)
    scene.execute("RPUSH", scene.keys.owed, "malformed")
    assert step_sparing(scene).purged == 0
    scene.execute("DEL", scene.keys.owed)
    assert step_sparing(scene).purged == 2


@pytest.mark.parametrize("budget", [1, 2, 3, 100])
def test_dead_age_ms_purges_by_time_of_death_regardless_of_id(scene: Scene, budget: int) -> None:
    ids = make_dead(scene, 9)
    for n, job_id in enumerate(ids):
        died(scene, job_id, HOUR + 1_000 if n % 2 else HOUR - 60_000)
    keep(scene, None, HOUR)
    assert apply(scene, budget) == 4
    assert dead_ids(scene) == ids[::2]


def test_dead_max_and_dead_age_ms_apply_together(scene: Scene) -> None:
    ids = make_dead(scene, 10)
    died(scene, ids[9], 2 * HOUR)
    keep(scene, 5, HOUR)
    assert apply(scene, 3) == 5
    assert dead_ids(scene) == ids[4:9]


def test_retain_verb_purges_no_more_jobs_per_call_than_its_budget(scene: Scene) -> None:
    make_dead(scene, 30)
    keep(scene, 2, None)
    counts = []
    while (purged := scene.run(admin.retain(scene.queue, budget=10))[0]) > 0:
        counts.append(purged)
    assert counts == [10, 10, 8]


def test_age_scan_returns_a_cursor_for_the_next_call(scene: Scene) -> None:
    ids = make_dead(scene, 5)
    keep(scene, None, HOUR)
    assert scene.run(admin.retain(scene.queue, budget=2)) == (0, ids[1])
    assert scene.run(admin.retain(scene.queue, budget=2, after=ids[1])) == (0, ids[3])
    assert scene.run(admin.retain(scene.queue, budget=2, after=ids[3])) == (0, "")


def test_dead_job_without_died_ms_is_aged_from_when_it_was_first_seen(scene: Scene) -> None:
    (job_id,) = make_dead(scene, 1)
    scene.execute("HDEL", scene.keys.job(job_id), "died_ms")
    keep(scene, None, HOUR)
    before = scene.now_ms()
    assert apply(scene) == 0
    assert before <= int(scene.row(job_id)[b"died_ms"]) <= scene.now_ms()
    died(scene, job_id, 2 * HOUR)
    assert apply(scene) == 1


def test_purged_job_leaves_no_keys(scene: Scene) -> None:
    (job_id,) = make_dead(scene, 1)
    scene.run(admin.add_log(scene.queue, job_id, "line"))
    keep(scene, 0, None)
    apply(scene)
    assert not [key for key in scene.dump() if job_id.encode() in key]
    assert scene.run(metrics.counts(scene.queue)).failed == 1


def test_purging_a_parent_deletes_its_subkeys(scene: Scene) -> None:
    child = Node(scene.queue, scene.mint(), b"c")
    root = Node(scene.queue, scene.mint(), b"p", (child, Node(scene.queue, scene.mint(), b"c")))
    scene.finish(flows.add(root))
    scene.run(admin.cancel_job(scene.queue, child.id))
    assert scene.run(metrics.state(scene.queue, root.id)) is State.DEAD
    keep(scene, 0, None)
    apply(scene)
    assert not [key for key in scene.dump() if root.id.encode() in key]


def test_dead_id_without_a_row_is_purged(scene: Scene) -> None:
    ghost = scene.ghost("dead")
    keep(scene, 0, None)
    assert apply(scene) == 1
    assert scene.places(ghost) == []


def test_age_scan_drops_an_id_without_a_row_and_creates_no_row(scene: Scene) -> None:
    ghost = scene.ghost("dead")
    keep(scene, None, HOUR)
    assert apply(scene) == 1
    assert (scene.row(ghost), dead_ids(scene)) == ({}, [])
    assert scene.take_missing() == 1


@pytest.mark.parametrize("dies", OnDeath)
def test_purging_a_dead_child_does_not_change_the_parent_count(scene: Scene, dies: OnDeath) -> None:
    child = Node(scene.queue, scene.mint(), b"c", on_death=dies)
    root = Node(scene.queue, scene.mint(), b"p", (child, Node(scene.queue, scene.mint(), b"c")))
    scene.finish(flows.add(root))
    scene.run(admin.cancel_job(scene.queue, child.id))
    died(scene, child.id, 2 * HOUR)
    waits = scene.run(flows.outstanding(scene.queue, root.id))
    keep(scene, None, HOUR)
    assert apply(scene) == 1
    assert scene.run(flows.outstanding(scene.queue, root.id)) == waits


def test_set_retention_with_none_stores_forever_outside_the_limits_until_the_default_returns(scene: Scene) -> None:
    keep(scene, 1, HOUR)
    keep(scene, None, None)
    assert scene.execute("HKEYS", scene.keys.meta) == [b"dead_forever"]
    scene.run(admin.set_retention(scene.queue, dead_max=None, dead_age_ms=None, default=True))
    assert scene.execute("EXISTS", scene.keys.meta) == 0


@pytest.mark.parametrize("value", [-1, 1.5, "5", True, 2**53])
def test_invalid_dead_max_or_dead_age_ms_is_rejected(value: Any) -> None:
    with pytest.raises(InvalidInputError, match="dead_max"):
        admin.set_retention("q", dead_max=value, dead_age_ms=None)
    with pytest.raises(InvalidInputError, match="dead_age_ms"):
        admin.set_retention("q", dead_max=None, dead_age_ms=value)


def test_retain_rejects_a_cursor_that_is_not_a_job_id() -> None:
    with pytest.raises(InvalidInputError):
        admin.retain("q", after="x")
