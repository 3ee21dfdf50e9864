"""Dramatiq with one thread in each process. Each process imports the app."""

from __future__ import annotations

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from handler import URL, become

from adapters.heavy import PROCESSES, occupy

dramatiq.set_broker(RedisBroker(url=URL))
enqueue = dramatiq.actor(occupy).send


def work(_concurrency: int) -> None:
    become(f"dramatiq {__name__} --processes {PROCESSES} --threads 1")
