"""Celery. By default it acknowledges a job before it runs, and keeps no result."""

from __future__ import annotations

from datetime import UTC, datetime

from celery import Celery
from handler import URL, become

from adapters.realistic import order, save_fields

app = Celery("realistic", broker=URL)
task = app.task(name="task")(save_fields)


def enqueue(argument: str) -> None:
    task.delay(order(argument).model_dump())


def enqueue_at(argument: str, due: float) -> None:
    task.apply_async((order(argument).model_dump(),), eta=datetime.fromtimestamp(due, UTC))


def work(_concurrency: int) -> None:
    become(f"celery -A {__name__} worker")
