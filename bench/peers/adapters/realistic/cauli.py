"""cauli, whose worker is written in Rust."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from cauli import Cauli
from handler import URL, become, share_libpython

from adapters.realistic import order, save_fields

app = Cauli(redis_url=URL)
task = app.task(name="task")(save_fields)


def enqueue(argument: str) -> None:
    task.delay(order(argument).model_dump())


def enqueue_many(arguments: Sequence[str]) -> None:
    app.enqueue_many([(task, (order(argument).model_dump(),)) for argument in arguments])


def enqueue_at(argument: str, due: float) -> None:
    task.apply_async((order(argument).model_dump(),), eta=datetime.fromtimestamp(due, UTC))


def work(_concurrency: int) -> None:
    share_libpython()
    become(f"cauli-worker --app {__name__}:app")
