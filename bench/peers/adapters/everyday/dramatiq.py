"""Dramatiq, with a process for each core. It restores no dataclass, so the job does."""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import AsyncIO
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from handler import URL, become

from adapters.everyday import PLAIN, QUEUES, Order, atotal, in_turn, order, total

began: dict[str, float] = {}
took: dict[str, float] = {}


class Stopwatch(dramatiq.Middleware):
    def before_process_message(self, _broker: object, message: Any) -> None:
        began[message.message_id] = time.monotonic()

    def after_process_message(self, _broker: object, message: Any, **_: object) -> None:
        took[message.actor_name] = time.monotonic() - began.pop(message.message_id)


broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL), result_ttl=3_600_000))
broker.add_middleware(Stopwatch())
if not PLAIN:
    broker.add_middleware(AsyncIO())
dramatiq.set_broker(broker)


def plain(fields: dict[str, Any]) -> dict[str, int]:
    return total(Order(**fields))


async def awaited(fields: dict[str, Any]) -> dict[str, int]:
    return await atotal(Order(**fields))


task = plain if PLAIN else awaited
actors = [
    dramatiq.actor(task, actor_name=queue, queue_name=queue, time_limit=30_000, store_results=True) for queue in QUEUES
]


def enqueue(argument: str) -> None:
    in_turn(actors, argument).send(asdict(order(argument)))


def work(_concurrency: int) -> None:
    become(f"dramatiq {__name__}")
