"""The flows and callbacks of a chaos run that use lanes, limits and delays."""

from __future__ import annotations

import random
import time
from datetime import UTC, datetime
from typing import Any

from echomq import Failure, Success, chain, current_job, flow, group, results
from support.chaos.app import LIMITS, journal, limited_run, mq, run
from support.chaos.count import BACKOFF_S

_DELAY_S = 0.5
_LARGE = 101
"""The number of leaves in a flow that needs several calls to add."""


def _check(what: str, got: object, expected: object) -> None:
    if got != expected:
        journal.write("wrong result", text=f"{current_job().id} has the {what} {got} for {expected}")


async def _stage(send: str, shop: str | None, given: list[str] | None, times: dict[str, Any]) -> str:
    async with limited_run("stage", shop, send=send, **times):
        if given is not None:
            _check("results", given, times["after"])
    return send


stage = mq.job(name="stage", queue="lanes")(_stage)
limited_stage = mq.job(name="limited stage", queue="lanes", lane_by="shop", **LIMITS)(_stage)


def _shop(send: str, dice: random.Random) -> str:
    """A lane that is always busy, or one whose limits only the jobs of this send keep alive."""
    return dice.choice([f"shop{dice.randrange(5)}", send, send])


class Flows:
    """Builds the flows of one send. The same arguments give the same calls, as a gather needs."""

    def __init__(self, send: str, now: float) -> None:
        self._now, self._dice = now, random.Random(send)
        self._shop = _shop(send, self._dice)
        self._queues = self._dice.choice([["lanes"], ["lanes", "children", "parents"]])

    def call(self, name: str, after: list[str], *, limited: float = 0.7, takes: bool = True, **options: Any) -> Any:
        """Return a call that waits for the jobs named in `after`. It may have limits, and a delay or a due time."""
        dice, times = self._dice, {"after": after}
        shop = self._shop if dice.random() < limited else None
        job = limited_stage if shop else stage.options(queue=dice.choice(self._queues))
        job = job.options(priority=dice.randrange(2), **options)
        match dice.randrange(5):
            case 0 | 1:
                job, times = job.after(seconds=_DELAY_S), times | {"due": self._now + _DELAY_S, "delay": _DELAY_S}
            case 2:
                due = self._now + 3 * _DELAY_S
                job, times = job.at(datetime.fromtimestamp(due, UTC)), times | {"due": due}
        return job.s(name, shop, results() if after and takes else None, times)

    def chord(self, name: str, leaves: int = 3, *, limited: float = 0.7, **options: Any) -> Any:
        names = [f"{name}/{number}" for number in range(leaves)]
        return flow(self.call(name, names, **options), [self.call(each, [], limited=limited) for each in names])

    def fan(self, name: str) -> Any:
        """Return a flow in which one job releases more parents than their lane's limit and rate allow."""
        first, *members = (f"{name}/{number}" for number in range(7))
        middle = group(self.call(each, [first], limited=0.9) for each in members)
        return chain(self.call(first, []), middle, self.call(name, members))

    def flow_in_a_chain(self, name: str) -> Any:
        first, middle, *leaves = (f"{name}/{number}" for number in range(4))
        inner = flow(self.call(middle, leaves), [self.call(each, [first], takes=False) for each in leaves])
        return chain(self.call(first, []), inner, self.call(name, [middle]))


@mq.job(queue="parents")
async def gatherer(send: str, now: float) -> None:
    flows, names = Flows(send, now), [f"{send}/a", f"{send}/b"]
    with run("gatherer", send=send):
        calls = [flows.chord(names[0], 2), flows.flow_in_a_chain(names[1])]
        _check("results", await current_job().agather("flows", calls), names)


def staged(send: str, dice: random.Random) -> Any:
    """A flow, alone or in a list for `enqueue_many`."""
    flows = Flows(send, time.time())
    if dice.random() < 0.02:
        return flows.chord(send, _LARGE, limited=0.1)
    match dice.randrange(5):
        case 0:
            return flows.chord(send)
        case 1:
            return flows.fan(send)
        case 2:
            return flows.flow_in_a_chain(send)
        case 3:
            return [flows.chord(f"{send}/a", 2), flows.call(f"{send}/b", []), flows.chord(f"{send}/c", 1)]
        case _:
            return [flows.chord(send, 2, own_id=send)] * 2


@mq.job(queue="main", max_attempts=2, backoff=BACKOFF_S)
async def caller(send: str, *, failures: int, then: list[str], expected: dict[str, Any]) -> None:
    """`then` names the callbacks that must follow this job. They read `expected` from their record."""
    with run("doomed" if failures == 2 else "caller", send=send, then=then):
        if current_job().attempt <= failures:
            raise RuntimeError("this attempt fails")


async def _callback(record: Success | Failure) -> None:
    assert record.args is not None
    assert record.kwargs is not None
    facts, end = dict(record.kwargs["expected"], follows=record.id), "done" if isinstance(record, Success) else "failed"
    _check("queue", current_job().queue, facts.pop("queue"))
    async with limited_run("callback", facts.pop("shop"), send=f"{record.args[0]}/{end}", end=end, **facts):
        pass


callback = mq.job(name="callback", queue="main")(_callback)
limited_callback = mq.job(name="limited callback", queue="main", lane="callbacks", **LIMITS)(_callback)


def called_back(send: str, dice: random.Random) -> list[Any]:
    """Return jobs whose callbacks share a lane. Some fail once, some always, and some die because a child died."""
    queue, shop = dice.choice(["main", "lanes"]), _shop(send, dice)
    calls: list[Any] = []
    for name in (f"{send}/{number}" for number in range(dice.randint(2, 4))):
        then, its_shop = dice.choice(
            [(callback, None), (limited_callback, "callbacks"), *[(limited_callback.options(lane=shop), shop)] * 4]
        )
        then = then if queue == "main" else then.options(queue=queue)
        then = then.after(seconds=delay) if (delay := dice.choice([0, _DELAY_S])) else then
        failures, orphaned = dice.choice([(0, False)] * 5 + [(1, False), (2, False), (2, True)])
        ends = [["done"], ["failed", "done"], ["failed"]][failures]
        hooks = {"on_dead": then} if failures == 2 else {"on_success": then, "on_failure": then}
        runs = f"{name}/child" if orphaned else name
        expected = {"queue": queue, "shop": its_shop, "after": [runs], "delay": delay}
        facts = {"failures": failures, "then": [f"{name}/{end}" for end in ends], "expected": expected}
        call = caller.options(**hooks).s(name, **facts)
        calls.append(flow(call, [caller.s(runs, **facts)]) if orphaned else call)
    return calls
