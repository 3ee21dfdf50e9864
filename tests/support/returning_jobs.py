"""An app whose jobs return work that has yet to run. Its events go to a file, so that it works from a job process."""

from __future__ import annotations

import time
from pathlib import Path

from echomq import Depends, Discard, EchoMQ, TimeLimitExceeded, current_jobs

mq = EchoMQ(max_attempts=1)


def record(event):
    with Path(current_jobs()[0].args[1]).open("a") as events:
        events.write(f"{event}\n")


def transaction():
    try:
        yield
    except BaseException:
        record("rollback")
        raise
    record("commit")


def generator():
    record("work")
    yield 7


async def async_generator():
    record("work")
    yield 7


async def coroutine():
    record("work")
    return [7]


async def coroutine_of_a_coroutine():
    return coroutine()


async def coroutine_of_a_generator():
    return generator()


def generator_that_discards():
    yield from generator()
    return Discard("no use")


def generator_that_cleans_up():
    try:
        time.sleep(120)
    except TimeLimitExceeded:
        yield from generator()


WORK = [generator, async_generator, coroutine, coroutine_of_a_coroutine, coroutine_of_a_generator]


def work_of(name):
    return globals()[name]()


def functions(default):
    def plain(name, path, db=default):
        return work_of(name)

    async def awaited(name, path, db=default):
        return work_of(name)

    def plain_items(names, path, db=default):
        return [work_of(name) for name in names]

    async def async_items(names, path, db=default):
        return plain_items(names, path)

    def plain_batch(names, path, db=default):
        return work_of(names[0])

    async def async_batch(names, path, db=default):
        return work_of(names[0])

    return [plain, awaited], [plain_items, async_items, plain_batch, async_batch]


for suffix, dependency in (("", None), (" with a dependency", Depends(transaction))):
    singles, batches = functions(dependency)
    for function in singles:
        mq.job(name=function.__name__ + suffix)(function)
    for function in batches:
        mq.batch(name=function.__name__ + suffix, queue="batches", size=1)(function)
    mq.job(name=f"process{suffix}", process=True)(singles[0])
    mq.job(name=f"process with cleanup{suffix}", process=True, cleanup=60)(singles[0])
