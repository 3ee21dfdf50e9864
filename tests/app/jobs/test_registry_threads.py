"""Threads may define jobs at once, as when views import them on first use."""

from __future__ import annotations

import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from echomq import EchoMQ, Every


def work(rows: list[int]): ...


def tick(): ...


DEFINITIONS = {
    "schedule": lambda mq, number: mq.job(name=f"job{number}", schedule=Every(hours=1))(tick),
    "batch": lambda mq, number: mq.batch(name=f"job{number}", queue="rows", size=5)(work),
    "redefinition": lambda mq, number: [mq.job(name=f"job{number}")(tick) for _ in range(2)],
}


@pytest.mark.table
@pytest.mark.usefixtures("frequent_thread_switches")
@pytest.mark.parametrize("kind", DEFINITIONS)
def test_jobs_that_threads_define_at_once_are_all_registered(kind):
    mq = EchoMQ()
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(DEFINITIONS[kind], [mq] * 200, range(200)))
    assert len(mq.jobs) == 200


def test_job_may_be_defined_while_the_registry_is_being_copied():
    """A collection of garbage can run a finalizer, which can let another thread define a job."""
    mq, numbers, thresholds = EchoMQ(), iter(range(1, 500)), gc.get_threshold()
    for number in range(30):  # a small tuple is reused instead of allocated
        mq.job(name=f"earlier{number}")(tick)

    def define_job(phase, _info):
        if phase == "stop" and (number := next(numbers, 0)):
            mq.job(name=f"job{number}")(tick)

    gc.callbacks.append(define_job)
    gc.set_threshold(1)
    try:
        seen = {mq.queues for _ in range(20)}
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(define_job)
    assert seen == {("default",)}
