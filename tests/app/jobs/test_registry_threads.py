"""Threads may define jobs at once, as when views import them on first use."""

from __future__ import annotations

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
