"""A claim ends once its payloads reach 4 MiB, and leaves the other jobs in their order (protocol §12.3)."""

import pytest

from echomq.protocol.replies import Idle
from echomq.protocol.verbs import admin, admission, jobs, lanes

MIB = 1 << 20
A, B = lanes.lane_id("a"), lanes.lane_id("b")


def fill(scene, groups, size):
    ids = scene.minter.mint_many(len(groups))
    for job_id, group in zip(ids, groups, strict=True):
        scene.run(admission.admit(scene.queue, job_id, b"x" * size, group=group))
    return ids


def drain(scene, weight=1):
    """Claim until the queue is empty, and return each claim's jobs."""
    call, found = jobs.claim_many(scene.queue, 100), []
    while True:
        claims = scene.run(lanes.with_default_weight(call, weight) if weight > 1 else call)
        found.append(claims.jobs)
        if claims.idle is not None:
            assert claims.idle is Idle.EMPTY
            return found


@pytest.mark.table
@pytest.mark.parametrize("weight", [1, 6])
@pytest.mark.parametrize(
    "groups", [[None] * 10, [A] * 10, [A, B] * 5, [None, A] * 5], ids=["flat", "one lane", "two lanes", "mixed"]
)
def test_claim_ends_at_four_mebibytes_and_asks_for_another(scene, groups, weight):
    ids = fill(scene, groups, MIB)
    found = drain(scene, weight)
    assert [len(claimed) for claimed in found] == [4, 4, 2]
    for group in set(groups):
        sent = [job_id for job_id, its in zip(ids, groups, strict=True) if its == group]
        assert [job.id for claimed in found for job in claimed if job.group == group] == sent
    assert {job.attempts for claimed in found for job in claimed} == {1}


@pytest.mark.table
@pytest.mark.parametrize("group", [None, A])
def test_job_over_the_bound_is_claimed_alone(scene, group):
    fill(scene, [group] * 2, 5 * MIB)
    assert [len(claimed) for claimed in drain(scene)] == [1, 1, 0]


def test_weighted_turn_goes_on_in_the_next_claim(scene):
    scene.run(lanes.weight(scene.queue, A, 6))
    fill(scene, [A] * 7 + [B] * 2, MIB)
    assert [job.group for claimed in drain(scene) for job in claimed] == [A] * 6 + [B, A, B]


def test_jobs_left_behind_keep_their_priorities(scene):
    ids = scene.minter.mint_many(7)
    for priority, job_id in enumerate(ids):
        scene.run(admission.admit(scene.queue, job_id, b"x" * MIB, priority=priority))
    assert [job.id for claimed in drain(scene) for job in claimed] == ids[::-1]


def test_claim_that_ends_early_does_not_report_a_limit_that_it_has_not_reached(scene):
    scene.run(admin.set_ceiling(scene.queue, 6))
    fill(scene, [None] * 8, MIB)
    first, second = (scene.run(jobs.claim_many(scene.queue, 100)) for _ in range(2))
    assert [(len(claims.jobs), claims.idle) for claims in (first, second)] == [(4, None), (2, Idle.CEILING)]
