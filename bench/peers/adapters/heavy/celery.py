"""Celery's prefork pool, which forks its children after the import."""

from __future__ import annotations

from celery import Celery
from handler import URL, become

from adapters.heavy import PROCESSES, occupy

app = Celery("heavy", broker=URL)
app.conf.update(task_acks_late=True)
enqueue = app.task(name="task")(occupy).delay


def work(_concurrency: int) -> None:
    become(f"celery -A {__name__} worker --concurrency {PROCESSES} --without-gossip --without-mingle")
