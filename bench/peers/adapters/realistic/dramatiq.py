"""Dramatiq. By default it keeps no result. It takes a delay in milliseconds instead of a time."""

from __future__ import annotations

import math
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from handler import URL, become

from adapters.realistic import order, save_fields

dramatiq.set_broker(RedisBroker(url=URL))
task = dramatiq.actor(save_fields, actor_name="task")


def enqueue(argument: str) -> None:
    task.send(order(argument).model_dump())


def enqueue_at(argument: str, due: float) -> None:
    fields = order(argument).model_dump()
    task.send_with_options(args=(fields,), delay=math.ceil((due - time.time()) * 1_000))


def work(_concurrency: int) -> None:
    become(f"dramatiq {__name__}")
