"""Celery with a child for each core. Its results are in Redis."""

from __future__ import annotations

from celery import Celery
from handler import URL, become

from adapters.in_django import length, set_up

set_up()
app = Celery("shop", broker=URL, backend=URL)
app.conf.update(task_acks_late=True, result_expires=3600)
enqueue = app.task(name="measure")(length).delay


def work(_: int) -> None:
    become(f"celery -A {__name__} worker --without-gossip --without-mingle")
