"""A group counts as its exceptions if they agree. `tests/app/ways/test_running.py` has groups in every kind of job."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from echomq import Cancel, Depends, Discard, Retry, Snooze, current_job
from echomq.errors import JobCancelledError
from support.apps import burst
from support.task_groups import raise_in_tasks


class ValidationErrors(ExceptionGroup):
    pass


NETWORK, NO_VALUES = {"retry_on": ConnectionError}, {"discard_on": ValueError}
RETRIED, DEAD = "1 failures, again in 1 h", "1 failures, dead"
CASES = {
    "all match retry_on": (NETWORK, [ConnectionError(), ConnectionResetError()], RETRIED),
    "one matches retry_on": (NETWORK, [ConnectionError(), KeyError()], DEAD),
    "all match discard_on": (NO_VALUES, [ValueError(), UnicodeError()], DEAD),
    "one matches discard_on": (NO_VALUES, [ValueError(), KeyError()], RETRIED),
    "nested": (NETWORK, [ExceptionGroup("rows", [ConnectionError()]), ConnectionError()], RETRIED),
    "subclass": (NO_VALUES, [ValidationErrors("rows", [ValueError()])], RETRIED),
    "retry_on names a group": ({"retry_on": ExceptionGroup}, [Discard("no")], RETRIED),
    "discard_on names a group": ({"discard_on": ExceptionGroup}, [Snooze(hours=2)], DEAD),
    "longest Snooze": ({}, [Snooze(hours=2), Snooze(hours=3)], "0 failures, again in 3 h"),
    "longest Retry": ({}, [Retry(hours=2), Retry(), Retry(hours=3), Snooze(hours=9)], "1 failures, again in 3 h"),
    "Retry beside an error": ({}, [Retry(hours=2), KeyError()], "1 failures, again in 2 h"),
    "Retry under discard_on": ({"discard_on": Exception}, [Retry(hours=2)], "1 failures, again in 2 h"),
    "Snooze beside an error": ({}, [Snooze(hours=9), KeyError()], RETRIED),
    "Cancel beside a final error": (NO_VALUES, [Cancel(), ValueError()], DEAD),
    "Cancel beside Discard": ({}, [Cancel(), Discard("no")], DEAD),
    "JobCancelledError beside Discard": ({}, [JobCancelledError("gone"), Discard("no")], DEAD),
    "Snooze beside Discard": ({}, [Snooze(hours=9), Discard("no")], RETRIED),
}


def end_of(job):
    info = job.info()
    if info.state != "scheduled":
        return f"{info.failures} failures, {info.state.value}"
    return f"{info.failures} failures, again in {(info.due - datetime.now(UTC)).total_seconds() / 3_600:.0f} h"


@pytest.mark.parametrize("order", [1, -1], ids=["in order", "reversed"])
def test_outcome_and_will_retry_follow_the_exceptions_in_a_group(mq, order):
    predicted = {}
    mq.middleware(SimpleNamespace(error=lambda job, error: predicted.update({job.name: job.will_retry(error)})))

    async def work():
        await raise_in_tasks(*CASES[current_job().name][1][::order])

    jobs = {name: mq.job(name=name, backoff=3_600, **case[0])(work).enqueue() for name, case in CASES.items()}
    burst(mq)
    assert {name: end_of(job) for name, job in jobs.items()} == {name: case[2] for name, case in CASES.items()}
    assert predicted == {name: "again" in case[2] for name, case in CASES.items()}


def test_retry_in_a_group_stores_the_real_error_beside_it_or_else_its_cause(mq):
    @mq.job(max_attempts=1)
    async def work(is_alone: bool):
        retry = Retry()
        retry.__cause__ = OSError("cause")
        await raise_in_tasks(retry, *([] if is_alone else [ValueError("beside")]))

    jobs = work.enqueue(True), work.enqueue(False)
    burst(mq)
    assert [job.info().cause for job in jobs] == ["OSError: cause", "ValueError: beside"]


def test_failure_outweighs_discard_and_discard_outweighs_cancel(mq):
    @mq.job(**NO_VALUES)
    async def work(count: int):
        await raise_in_tasks(*[Cancel("gone"), Discard("no use"), ValueError("bad")][:count])

    jobs = work.enqueue(2), work.enqueue(3)
    burst(mq)
    assert [job.info().cause for job in jobs] == ["discarded: no use", "ValueError: bad"]


async def in_task_group():
    async with asyncio.TaskGroup():
        yield


class InTaskGroup:
    def aaround(self, job):
        return asyncio.TaskGroup()


def test_job_waits_inside_task_groups_of_its_middleware_and_dependency(mq):
    mq.middleware(InTaskGroup())

    @mq.job(max_attempts=1)
    async def awaited(client=Depends(in_task_group)):
        await current_job().asleep("nap", hours=2)

    @mq.job(max_attempts=1)
    def plain(client=Depends(in_task_group)):
        current_job().sleep("nap", hours=2)

    jobs = awaited.enqueue(), plain.enqueue()
    burst(mq)
    assert [end_of(job) for job in jobs] == ["0 failures, again in 2 h"] * 2


def test_job_that_a_step_ends_inside_a_task_group_logs_no_second_error(mq, caplog):
    @mq.job
    async def repeats_a_name():
        async with asyncio.TaskGroup():
            for _ in range(2):
                await current_job().astep("page", asyncio.sleep, 0)

    job = repeats_a_name.enqueue()
    burst(mq)
    assert end_of(job) == DEAD
    assert "another exception" not in caplog.text


def test_batch_call_that_raises_a_group_is_halved(mq, queue, caplog):
    @mq.batch(queue=queue, size=8, wait=3_600)
    async def store(rows: list[int]):
        if 5 in rows:
            await raise_in_tasks(Retry("row 5 is locked", hours=2))

    jobs = [store.enqueue(row) for row in range(8)]
    burst(mq)
    assert end_of(jobs.pop(5)) == "1 failures, again in 2 h"
    assert {job.state() for job in jobs} == {"completed"}
    assert "halves: Retry: row 5 is locked" in caplog.text


def test_batch_notices_an_outage_in_a_group_after_other_groups(mq, queue):
    called_alone = []

    @mq.batch(queue=queue, size=8, wait=3_600, backoff=3_600, **NETWORK)
    async def store(rows: list[int]):
        called_alone.extend(rows if len(rows) == 1 else [])
        await raise_in_tasks(ValueError() if rows[0] < 3 else ConnectionError())

    jobs = [store.enqueue(row) for row in range(8)]
    burst(mq)
    assert [end_of(job) for job in jobs] == [DEAD] * 3 + [RETRIED] * 5
    assert called_alone == [0, 1, 2, 3]


def test_drain_raises_the_group_as_it_was_raised(mq, server):
    @mq.job
    async def work():
        await raise_in_tasks(Discard("no"))

    with mq.testing(server.url):
        work.enqueue()
        with pytest.raises(ExceptionGroup, match="TaskGroup"):
            mq.drain_blocking(raise_errors=True)
