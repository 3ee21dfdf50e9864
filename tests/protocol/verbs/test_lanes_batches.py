"""A batch of claims or completions in lanes does what single calls would, with fewer commands (protocol §6, §12.3)."""

from __future__ import annotations

import pytest

from echomq.protocol.verbs import admission, flows, jobs, lanes
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene

GROUPS = [lanes.lane_id(f"tenant {n}") for n in range(10)]
A, B = GROUPS[:2]


def send(scene: Scene, *groups: str) -> list[str]:
    ids = scene.minter.mint_many(len(groups))
    for job_id, group in zip(ids, groups, strict=True):
        scene.run(admission.admit(scene.queue, job_id, b"p", group=group, lane_text="a name"))
    return ids


def commands(scene: Scene) -> int:
    lines = scene.execute("INFO", "commandstats").decode().splitlines()
    return sum(int(line.partition("calls=")[2].partition(",")[0]) for line in lines if "calls=" in line)


def test_batch_claim_and_complete_use_under_10_commands_per_lane_job(scene: Scene) -> None:
    send(scene, *GROUPS * 6)
    before = commands(scene)
    claimed = scene.run(jobs.claim_many(scene.queue, 50)).jobs
    scene.run(jobs.complete_many(scene.queue, claimed))
    assert [job.group for job in claimed] == GROUPS * 5
    assert commands(scene) - before < 10 * len(claimed)


@pytest.mark.parametrize(("limit", "order"), [(1, [B, A]), (2, [A, B])])
def test_lanes_rejoin_the_ring_in_the_order_completions_unblock_them(
    scene: Scene, limit: int, order: list[str]
) -> None:
    ids = send(scene, A, B, A)
    scene.run(jobs.claim_many(scene.queue, 3))
    scene.run(lanes.limit(scene.queue, A, limit))
    scene.run(lanes.limit(scene.queue, B, 1))
    send(scene, A, B)
    scene.run(jobs.complete_many(scene.queue, [(job_id, 1) for job_id in ids]))
    assert [job.group for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs] == order


def test_lane_keys_are_deleted_when_a_batch_completes_its_active_and_stalled_jobs(scene: Scene) -> None:
    ids = send(scene, A, A, A)
    scene.run(jobs.claim_many(scene.queue, 3))
    scene.lapse(ids[1])
    scene.run(jobs.reap(scene.queue))
    scene.run(jobs.complete_many(scene.queue, [(job_id, 1) for job_id in ids]))
    assert (
        scene.execute("EXISTS", *(scene.keys.base + name for name in ("ring", "gactive", "lanes", "lanes:jobs"))) == 0
    )


def test_parent_released_by_a_cancelled_lane_job_is_claimed_in_the_same_call(scene: Scene) -> None:
    child, parent = scene.minter.mint_many(2)
    doomed = Node(scene.queue, child, b"p", on_death=OnDeath.IGNORE)
    scene.runner.finish(flows.add(Node(scene.queue, parent, b"p", (doomed,))))
    scene.execute("ZREM", scene.keys.pending, child)
    scene.into_lane(A, child)
    scene.execute("HSET", scene.keys.job(child), "cancel", "cancelled")
    first, second = send(scene, A, A)
    assert [job.id for job in scene.run(jobs.claim_many(scene.queue, 3)).jobs] == [first, parent, second]
