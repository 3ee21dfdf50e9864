"""The jobs of a chaos run that resume: steps, a cursor, a signal, children and a sleep, in each kind of function."""

from __future__ import annotations

import asyncio
import math
import random
import time
from typing import Any

from echomq import Signal, current_job
from support.chaos.app import journal, mq, run
from support.chaos.journal import label, label_of

PAID = Signal("paid", str)
_ITEMS = 3
_SHORT_S = 0.3
"""The length of a sleep, and of the timeout that a signal races with."""


def _note(what: str, name: str, **facts: object) -> None:
    job = current_job()
    journal.write(what, id=label_of(job), name=name, claim=job._claimed.attempts, **facts)


def _work(name: str) -> float:
    """Return a different value each time."""
    _note("step ran", name)
    time.sleep(random.uniform(0, 0.4))  # simulated work, long enough for faults to hit
    return time.time()


def _recorded(name: str, value: float) -> float:
    _note("step recorded", name, value=value)
    return value


def _asks(send: str) -> Any:
    job = current_job()
    return pay.options(own_id=f"{send}/pay").after(seconds=random.uniform(0, 2 * _SHORT_S)).s(job.id, job.queue)


def _parts(send: str) -> list[tuple[str, Any]]:
    """Return each child's expected result and call, in random order."""
    ways = [part, part.options(queue="children"), part.options(queue="lanes", lane="lane1", priority=1)]
    return random.sample([(f"{send}/{number}", way.s(f"{send}/{number}")) for number, way in enumerate(ways)], 3)


def _check(parts: list[tuple[str, Any]], packed: list[str]) -> None:
    if packed != (expected := [name for name, _ in parts]):
        journal.write("wrong result", text=f"{current_job().id} gathered {packed} for {expected}")


@mq.job(queue="children")
async def pay(order: str, queue: str) -> None:
    with run("pay"):
        if await mq.handle(order, queue=queue).asignal(PAID, "paid"):
            journal.write("signalled", id=label(order, queue))


@mq.job(queue="parents")
async def part(name: str) -> str:
    with run("part", child=name):
        return name


def _order(send: str, *, patient: bool) -> None:
    job = current_job()
    with run("order", send=send):
        _recorded("bill", job.step("bill", _work, "bill"))
        done = job.cursor("items", 0)
        for item in range(done.value + 1, _ITEMS + 1):
            _work(f"item {item}")
            done.save(item)
            _recorded(f"item {item}", item)
        job.step("ask", lambda: _asks(send).enqueue().id)
        _note("received", "paid", value=job.receive(PAID, timeout=math.inf if patient else _SHORT_S), patient=patient)
        _check(parts := _parts(send), job.gather("pack", [call for _, call in parts]))
        shipped = _recorded("ship", job.step("ship", _work, "ship"))
        job.sleep("delivery", _SHORT_S)
        _note("woke", "delivery", due=shipped + _SHORT_S)


threaded_order = mq.job(name="threaded order", queue="parents")(_order)
process_order = mq.job(name="process order", queue="apart", process=True)(_order)


@mq.job(queue="parents")
async def async_order(send: str, *, patient: bool) -> None:
    job = current_job()

    async def step(name: str) -> float:
        return _recorded(name, await job.astep(name, asyncio.to_thread, _work, name))

    async def ask() -> str:
        return (await _asks(send).aenqueue()).id

    with run("order", send=send):
        await asyncio.gather(step("bill"), step("tax"))
        done = await job.acursor("items", 0)
        for item in range(done.value + 1, _ITEMS + 1):
            await asyncio.to_thread(_work, f"item {item}")
            await done.asave(item)
            _recorded(f"item {item}", item)
        await job.astep("ask", ask)
        paid = await job.areceive(PAID, timeout=math.inf if patient else _SHORT_S)
        _note("received", "paid", value=paid, patient=patient)
        _check(parts := _parts(send), await job.agather("pack", [call for _, call in parts]))
        shipped = await step("ship")
        await job.asleep("delivery", _SHORT_S)
        _note("woke", "delivery", due=shipped + _SHORT_S)


def order(send: str, dice: random.Random) -> Any:
    """Return a call of one of the order jobs, sometimes in a lane or with a priority."""
    job = dice.choice([threaded_order, process_order, async_order])
    where = dice.choice([{}, {"priority": 1}, {"queue": "lanes", "lane": "lane2"}])
    return job.options(**where).s(send, patient=dice.random() < 0.5)
