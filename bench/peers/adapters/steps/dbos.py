"""DBOS on PostgreSQL. Threads or tasks call one workflow after another, so it pays nothing for its queue."""

from __future__ import annotations

import asyncio
import threading

from dbos import DBOS
from handler import note

from adapters.steps import DATABASE, KIND, STEPS

DBOS(config={"name": "bench", "system_database_url": DATABASE})


@DBOS.step()
def nothing(number: int) -> int:
    return number


@DBOS.step()
async def anothing(number: int) -> int:
    return number


@DBOS.workflow()
def plain() -> None:
    note(sum(nothing(number) for number in range(STEPS)))


@DBOS.workflow()
async def awaited() -> None:
    note(sum([await anothing(number) for number in range(STEPS)]))


def keep_calling() -> None:
    while True:
        plain()


async def keep_awaiting() -> None:
    while True:
        await awaited()


async def in_tasks(concurrency: int) -> None:
    await asyncio.gather(*(keep_awaiting() for _ in range(concurrency)))


def work(concurrency: int) -> None:
    DBOS.launch()
    if KIND == "async":
        asyncio.run(in_tasks(concurrency))
        return
    threads = [threading.Thread(target=keep_calling) for _ in range(concurrency)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
