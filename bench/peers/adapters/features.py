"""EchoMQ's tuned job with one feature more, the one that `$BENCH_VARIANT` names, run by `echomq worker`."""

import os
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from handler import URL, become, note, ran

from adapters.everyday import Order, order
from adapters.everyday.ours import AsyncStopwatch
from echomq import Depends, EchoMQ

FEATURE = os.environ["BENCH_VARIANT"]


class Scope:
    @contextmanager
    def around(self, _job: object) -> Iterator[None]:
        yield


async def resource() -> AsyncIterator[int]:
    yield 1


async def bare(argument: str) -> None:
    ran(argument)


def plain(argument: str) -> None:
    ran(argument)


async def returning(argument: str) -> dict[str, int]:
    ran(argument)
    return {"total": 6}


async def typed(order: Order) -> None:
    note(order.number)


async def injected(argument: str, _database: int = Depends(resource)) -> None:
    ran(argument)


APP: dict[str, dict[str, Any]] = {
    "middleware": {"middleware": [AsyncStopwatch()]},
    "around": {"middleware": [Scope()]},
    "keep_info": {"keep_info": True},
    "events": {"events": True},
}
JOB: dict[str, dict[str, Any]] = {
    "result": {"result_ttl": 3600},
    "keep_info": {"result_ttl": 3600},
    "timeout": {"timeout": 30},
    "process": {"process": True},
    "one-ordered": {"lane": "one", "lane_ordered": True},
    "many-ordered": {"lane": "many", "lane_ordered": True},
}
BODY = {
    "result": returning,
    "keep_info": returning,
    "dataclass": typed,
    "depends": injected,
    "plain": plain,
    "process": plain,
}

mq = EchoMQ(URL, **APP.get(FEATURE, {}))
task = mq.job(name="task", **{"result_ttl": 0} | JOB.get(FEATURE, {}))(BODY.get(FEATURE, bare))
close = mq.close


def call(argument: str) -> Any:
    match FEATURE:
        case "dataclass":
            return task.s(order(argument))
        case "lanes":
            return task.options(lane=f"tenant{argument[6:8]}").s(argument)
        case "many-ordered":
            return task.options(lane=f"tenant{int(argument[:8]) % 300}").s(argument)
        case "priority":
            return task.options(priority=int(argument[7])).s(argument)
        case "dedup":
            return task.options(dedup=argument[:8]).s(argument)
        case "delay":
            return task.after(milliseconds=1).s(argument)
    return task.s(argument)


def enqueue(argument: str) -> None:
    enqueue_many([argument])


def enqueue_many(arguments: Sequence[str]) -> None:
    if FEATURE == "beside":
        mq.lane("other").limit(1)
    mq.enqueue_many([call(argument) for argument in arguments])


def work(concurrency: int) -> None:
    level = "info" if FEATURE == "log" else "warning"
    become(f"echomq worker {__name__}:mq --concurrency {concurrency} --log-level {level}")
