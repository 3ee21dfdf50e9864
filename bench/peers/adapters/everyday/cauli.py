"""cauli in one process. It restores no dataclass, so the job does. Its hooks are not told which job they run for."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from cauli import Cauli
from handler import URL, become, share_libpython

from adapters.everyday import PLAIN, QUEUES, Order, atotal, in_turn, order, total

app = Cauli(redis_url=URL)
began: list[float] = []
took: dict[str, float] = {}


@app.before_task
def start_stopwatch() -> None:
    began.append(time.monotonic())


@app.after_task
def stop_stopwatch() -> None:
    took["task"] = time.monotonic() - began.pop()


def plain(fields: dict[str, Any]) -> dict[str, int]:
    return total(Order(**fields))


async def awaited(fields: dict[str, Any]) -> dict[str, int]:
    return await atotal(Order(**fields))


tasks = [app.task(name=queue, queue=queue, timeout=30)(plain if PLAIN else awaited) for queue in QUEUES]


def enqueue(argument: str) -> None:
    in_turn(tasks, argument).delay(asdict(order(argument)))


def enqueue_many(arguments: Sequence[str]) -> None:
    app.enqueue_many([(in_turn(tasks, argument), (asdict(order(argument)),)) for argument in arguments])


def work(concurrency: int) -> None:
    slots = f"--io-concurrency {concurrency} --io-threads {concurrency}" if concurrency else ""
    share_libpython()
    become(f"cauli-worker --app {__name__}:app --queues {','.join(QUEUES)}", slots)
