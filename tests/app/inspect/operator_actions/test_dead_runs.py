"""A retried run obeys its schedule's `overlap` and `after_end`, and a retry that leaves runs dead says so."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, State, current_job
from echomq.app.inspect.operator_actions import actions
from echomq.errors import StateError
from support.apps import burst
from support.dead_runs import ADVICE, DeadRuns

NO_OVERLAP = [{"overlap": "skip"}, {"overlap": "wait"}, {"overlap": "cancel"}, {"after_end": True}]


@pytest.mark.parametrize("options", NO_OVERLAP, ids=str)
def test_each_retry_by_search_takes_the_oldest_run_and_logs_how_many_it_leaves(mq, caplog, options):
    scene, failed = DeadRuns(mq, **options), mq.inspect.jobs(state="failed")
    assert (failed.retry(), scene.alive()) == (1, [0])
    assert f"Leaving 2 jobs dead, because {ADVICE}" in caplog.text
    assert failed.retry() == 0
    for _ in range(2):
        burst(mq)
        assert failed.retry() == 1
    burst(mq)
    assert scene.ran == [run.id for run in scene.runs]


def test_retry_of_one_run_raises_and_names_the_unfinished_run(mq):
    first, _, last = DeadRuns(mq, overlap="skip").runs
    assert last.retry()
    with pytest.raises(StateError, match=f"{last.id} is an unfinished run of its schedule; {ADVICE}"):
        first.retry()


async def test_async_retries_take_one_run(mq):
    scene = await asyncio.to_thread(DeadRuns, mq, overlap="skip")
    assert await mq.inspect.jobs(state="failed").aretry() == 1
    with pytest.raises(StateError, match=ADVICE):
        await scene.runs[1].aretry()


def test_each_schedule_gets_one_run_and_one_that_allows_overlap_gets_all(mq):
    scenes = [DeadRuns(mq, "a", overlap="skip"), DeadRuns(mq, "b", overlap="wait"), DeadRuns(mq, "c")]
    scenes.append(DeadRuns(mq, "a", job="elsewhere", queue=f"{mq.default_queue}-other", overlap="skip"))
    mq.inspect.jobs(state="failed").retry()
    assert [scene.alive() for scene in scenes] == [[0], [0], [0, 1, 2], [0]]


def test_cancelled_run_does_not_take_the_turn_of_a_failed_one(mq):
    scene = DeadRuns(mq, overlap="skip")
    scene.runs[0].cancel()
    assert (mq.inspect.jobs(state="dead").retry(), scene.alive()) == (1, [1])


@pytest.mark.parametrize(("options", "alive"), [({"overlap": "wait"}, [0]), ({"overlap": "allow"}, [0, 1, 2])], ids=str)
def test_retry_follows_the_option_that_the_schedule_has_by_then(mq, options, alive):
    scene = DeadRuns(mq, overlap="skip")
    scene.register(**options)
    mq.inspect.jobs(state="failed").retry()
    assert scene.alive() == alive


def test_runs_of_a_deleted_schedule_are_all_retried_and_leave_no_record(mq):
    scene = DeadRuns(mq, overlap="skip")
    scene.schedule.cancel()
    assert (mq.inspect.jobs(state="failed").retry(), scene.schedule.info()) == (3, None)


@pytest.mark.parametrize("step", ["retriable", "revival"])
def test_search_logs_a_run_whose_schedule_became_busy_at_the_last_moment(mq, monkeypatch, caplog, step):
    scene, original, calls = DeadRuns(mq, count=1, overlap="skip"), getattr(actions, step), []

    def then_run(*args):
        found = yield from original(*args)
        calls.append(args)
        if len(calls) == {"retriable": 1, "revival": 2}[step]:
            scene.schedule.run_now()
        return found

    monkeypatch.setattr(actions, step, then_run)
    assert mq.inspect.jobs(state="failed").retry() == 0
    assert ADVICE in caplog.text


@pytest.fixture
def gathering(mq):
    """Two dead runs, each killed by the child that it gathers."""
    mended: list[bool] = []
    part = mq.job(name="part", max_attempts=1)(lambda: mended[0])
    scene = DeadRuns(mq, count=2, work=lambda: current_job().gather("parts", [part.s()]), overlap="skip")
    mended.append(True)
    return scene


def dead_parts(mq):
    return sorted(mq.inspect.jobs(state="dead", name="part"), key=lambda job: job.id)


def test_retry_of_children_leaves_the_whole_flow_of_a_later_run_dead(mq, gathering, caplog):
    later = dead_parts(mq)[1]
    assert mq.inspect.jobs(state="failed", name="part").retry() == 1
    assert (gathering.alive(), [job.id for job in dead_parts(mq)]) == ([0], [later.id])
    assert "Leaving 1 job dead" in caplog.text
    burst(mq)
    mq.inspect.jobs(state="failed").retry()
    burst(mq)
    assert gathering.ran == [run.id for run in gathering.runs]


def test_retry_of_a_child_raises_while_its_parents_schedule_is_busy(mq, gathering):
    gathering.schedule.run_now()
    with pytest.raises(StateError, match=ADVICE):
        mq.names["part"].handle(dead_parts(mq)[0].id).retry()
    assert (gathering.alive(), len(dead_parts(mq))) == ([], 2)


@pytest.mark.slow
def test_retry_on_a_cluster_takes_one_run_of_each_schedule(start_cluster):
    cluster = start_cluster()
    queues = [cluster.queue_on(primary) for primary in cluster.primaries[:2]]
    with EchoMQ(cluster.url, queues=queues) as mq:
        scenes = [DeadRuns(mq, job=f"job{n}", queue=queue, overlap="wait") for n, queue in enumerate(queues)]
        assert mq.inspect.jobs(state="failed").retry() == 2
        assert [scene.runs[0].state() for scene in scenes] == [State.PENDING] * 2
