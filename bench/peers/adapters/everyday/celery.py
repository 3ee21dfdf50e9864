"""Celery with a child for each core, whatever the concurrency.

Signals are its middleware, and the job restores the dataclass.
"""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import Any

from celery import Celery, signals
from handler import URL, become

from adapters.everyday import Order, order, total

app = Celery("everyday", broker=URL, backend=URL)
app.conf.update(task_acks_late=True, result_expires=3600)
began: dict[str, float] = {}


@signals.task_prerun.connect
def before(task_id: str, **_: object) -> None:
    began[task_id] = time.monotonic()


@signals.task_postrun.connect
def after(task_id: str, task: Any, **_: object) -> None:
    task.request.took = time.monotonic() - began.pop(task_id)


@app.task(name="task", time_limit=30)
def task(fields: dict[str, Any]) -> dict[str, int]:
    return total(Order(**fields))


def enqueue(argument: str) -> None:
    task.delay(asdict(order(argument)))


def work(_concurrency: int) -> None:
    become(f"celery -A {__name__} worker --without-gossip --without-mingle")
