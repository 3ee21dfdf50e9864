"""EchoMQ, which restores the model by itself."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from handler import URL, become

from adapters.realistic import order, save
from echomq import EchoMQ

mq = EchoMQ(URL)
task = mq.job(name="task")(save)
close = mq.close


def enqueue(argument: str) -> None:
    task.enqueue(order(argument))


def enqueue_many(arguments: Sequence[str]) -> None:
    mq.enqueue_many([task.s(order(argument)) for argument in arguments])


def enqueue_at(argument: str, due: float) -> None:
    task.at(datetime.fromtimestamp(due, UTC)).enqueue(order(argument))


def work(_concurrency: int) -> None:
    become(f"echomq worker {__name__}:mq")
