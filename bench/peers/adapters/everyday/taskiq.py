"""taskiq on a stream, its broker that acknowledges. It logs every job by itself."""

from __future__ import annotations

import time
from typing import Any

from handler import URL, become
from taskiq import TaskiqMiddleware
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

from adapters.everyday import atotal, order

began: dict[str, float] = {}


class Stopwatch(TaskiqMiddleware):
    async def pre_execute(self, message: Any) -> Any:
        began[message.task_id] = time.monotonic()
        return message

    async def post_execute(self, message: Any, _result: object) -> None:
        message.labels["took"] = time.monotonic() - began.pop(message.task_id)


backend = RedisAsyncResultBackend(URL, result_ex_time=3600, socket_timeout=60)
# From the stream's beginning, because the jobs are sent before a worker has made its group.
broker = RedisStreamBroker(URL, consumer_id="0", socket_timeout=60)
broker = broker.with_result_backend(backend).with_middlewares(Stopwatch())
task = broker.task(task_name="task", timeout=30)(atotal)
close = broker.shutdown


async def enqueue(argument: str) -> None:
    await task.kiq(order(argument))


def work(concurrency: int) -> None:
    become(f"taskiq worker {__name__}:broker --workers 1", f"--max-async-tasks {concurrency}" if concurrency else "")
