"""cauli without results: a worker in Rust that embeds Python; coroutines, blocking sends."""

from __future__ import annotations

from datetime import UTC, datetime

from cauli import Cauli
from handler import URL, become, ran

app = Cauli(redis_url=URL)


@app.task(name="task", store_result=False)
async def task(argument: str) -> None:
    ran(argument)


def enqueue(argument: str) -> None:
    task.delay(argument)


def enqueue_at(argument: str, due: float) -> None:
    task.apply_async((argument,), eta=datetime.fromtimestamp(due, UTC))


def work(concurrency: int) -> None:
    become(f"cauli-worker --app {__name__}:app --io-concurrency {concurrency}")
