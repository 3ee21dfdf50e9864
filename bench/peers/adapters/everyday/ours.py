"""EchoMQ. Its middleware is of the job's own kind, plain or async."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any

from handler import URL, become

from adapters.everyday import AUTO, PLAIN, QUEUES, atotal, in_turn, order, total
from echomq import EchoMQ


class Stopwatch:
    def before(self, job: Any) -> None:
        job.state["began"] = time.monotonic()

    def after(self, job: Any, _result: object) -> None:
        job.state["took"] = time.monotonic() - job.state["began"]


class AsyncStopwatch:
    async def before(self, job: Any) -> None:
        job.state["began"] = time.monotonic()

    async def after(self, job: Any, _result: object) -> None:
        job.state["took"] = time.monotonic() - job.state["began"]


mq = EchoMQ(
    URL,
    wire=6 if os.environ["BENCH_WIRE"] == "6" else 4,
    middleware=[Stopwatch() if PLAIN else AsyncStopwatch()],
    queues=QUEUES[1:],
)
task = mq.job(name="task", timeout=30)(total if PLAIN else atotal)
tasks = [task, *(task.options(queue=queue) for queue in QUEUES[1:])]
close = mq.close


def enqueue(argument: str) -> None:
    in_turn(tasks, argument).enqueue(order(argument))


def enqueue_many(arguments: Sequence[str]) -> None:
    mq.enqueue_many([in_turn(tasks, argument).s(order(argument)) for argument in arguments])


def work(concurrency: int) -> None:
    slots = "auto" if AUTO else concurrency
    become(f"echomq worker {__name__}:mq", f"--concurrency {slots}" if slots else "")
