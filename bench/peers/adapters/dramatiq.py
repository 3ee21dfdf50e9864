"""dramatiq: plain functions in threads, blocking sends. It has no call for many jobs."""

from __future__ import annotations

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from handler import URL, become, ran

dramatiq.set_broker(RedisBroker(url=URL))


@dramatiq.actor(max_retries=0, queue_name="default")
def task(argument: str) -> None:
    ran(argument)


def enqueue(argument: str) -> None:
    task.send(argument)


def work(concurrency: int) -> None:
    become(f"dramatiq {__name__} --processes 1 --threads {concurrency}")
