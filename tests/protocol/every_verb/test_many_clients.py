"""Several clients at once, each running random verbs of the same jobs (tests/support/many_clients.py).

After every burst the invariants hold, the audit names none but parents that nothing can release, and every job that was
admitted is there, completed or removed, none twice. At the end all that is left is worked off: no parent waits for
nothing. `ECHOMQ_THOROUGH=n` runs n rounds.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import ExitStack
from functools import partial

import pytest

from echomq.conformance.invariants import breaches
from echomq.protocol.errors import ServerError
from echomq.protocol.replies import Completion
from echomq.protocol.verbs import admin, flows, jobs, lanes
from echomq.protocol.verbs.audit import audit
from support.call_runner import PAST, Runner, Scene
from support.many_clients import GROUPS, HOUR, ExpectedJobs, Pool, RandomClient, Turns, TurnTaker
from support.servers import Server

CLIENTS = 3
BURSTS = 12
VERBS = 40
THOROUGH = int(os.environ.get("ECHOMQ_THOROUGH", "0"))
ROUNDS = THOROUGH or 3


def check_burst(scenes: list[Scene], expected_jobs: ExpectedJobs) -> None:
    """Everything that must hold whoever did what, in whatever order."""
    lives = Counter[str]()
    for queue, job_id in expected_jobs.admitted:
        lives[queue] += expected_jobs.admitted[queue, job_id]
    ended = Counter[str]()
    for (queue, job_id), times in expected_jobs.completed.items():
        ended[queue] += times
        assert times <= expected_jobs.admitted[queue, job_id], f"{job_id} was completed {times} times"
    for (queue, job_id, token), times in expected_jobs.claimed.items():
        assert times <= expected_jobs.admitted[queue, job_id], f"{job_id} was claimed {times} times under token {token}"
    for scene in scenes:
        queue, shot = scene.queue, scene.snapshot()
        assert breaches(shot) == []
        assert scene.finish(audit(queue)) == ()
        alive = lives[queue] - ended[queue] - expected_jobs.removed[queue]
        assert len(shot.rows) == alive, f"{queue}: {len(shot.rows)} jobs are there, {alive} should be"
        assert int(scene.execute("HGET", scene.keys.metrics_completed, "count") or 0) == ended[queue]


def work_off(scene: Scene, expected_jobs: ExpectedJobs) -> None:
    """One turn of a worker, a pump and an operator without any limits; the dead are reprocessed, or else removed."""
    queue = scene.queue
    scene.run(admin.resume_queue(queue))
    scene.run(admin.set_ceiling(queue, None))
    scene.run(admin.set_rate(queue, None))
    for group in GROUPS:
        scene.run(lanes.resume(queue, group))
        scene.run(lanes.limit(queue, group, None))
    shot = scene.snapshot()
    for name in ("schedule", "active"):
        for job_id in shot.places[name]:
            scene.execute("ZADD", scene.keys.base + name, "XX", PAST, job_id)
    scene.run(jobs.promote(queue, 10_000))
    scene.run(jobs.reap(queue))
    for job_id in shot.places["dead"]:
        if isinstance(refusal := scene.outcome(admin.reprocess_job(queue, job_id)), ServerError):
            assert refusal.reply.endswith("is a deleted child")
            expected_jobs.removed[queue] += scene.run(admin.remove_job(queue, job_id))
    for entry in scene.run(flows.outbox(queue, limit=10_000)):
        scene.run(flows.deliver(entry))
        scene.run(flows.settle(queue, entry))
    for job in scene.run(jobs.claim_many(queue, 10_000, lease_ms=HOUR)).jobs:
        expected_jobs.claimed[queue, job.id, job.attempts] += 1
        assert scene.run(jobs.complete(queue, job.id, job.token)) is Completion.RETIRED
        expected_jobs.completed[queue, job.id] += 1


@pytest.mark.slow
@pytest.mark.deadline(120 if not THOROUGH else 86_400)
def test_concurrent_clients_running_random_verbs_lose_no_jobs(server: Server, queue: str) -> None:
    steps, verbs = 0, Counter[str]()
    for number in range(ROUNDS):
        with ExitStack() as stack:
            print(f"round {number}")
            turns, judge = Turns(f"{number}"), Runner(stack.enter_context(server.client()))
            runners = [TurnTaker(stack.enter_context(server.client()), turns) for _ in range(CLIENTS)]
            names = f"{queue}-{number}", f"{queue}-{number}-other"
            pool, expected_jobs = Pool(names), ExpectedJobs()
            scenes = [Scene(judge, name) for name in names]
            random_clients = [RandomClient(runners[n], pool, f"{number}-{n}") for n in range(CLIENTS)]
            for _ in range(BURSTS):
                turns.run([partial(random_client.work, VERBS) for random_client in random_clients])
                total = ExpectedJobs()
                for random_client in random_clients:
                    total.add(random_client.expected_jobs)
                check_burst(scenes, total)
            expected_jobs.add(total)
            for _ in range(50):
                if all(not scene.snapshot().rows and not scene.execute("LLEN", scene.keys.outbox) for scene in scenes):
                    break
                for scene in scenes:
                    work_off(scene, expected_jobs)
            check_burst(scenes, expected_jobs)
            for scene in scenes:
                assert scene.snapshot().rows == {}, f"{scene.queue} is not worked off"
            steps += expected_jobs.verbs.total()
            verbs += expected_jobs.verbs
            scenes[0].execute("FLUSHALL")
    print(f"{steps} steps: {dict(sorted(verbs.items()))}")
    assert steps >= 2_000
