"""`SystemExit` ends a worker at startup, but not when a job's task raises it."""

from __future__ import annotations

import asyncio
import threading

import pytest

from echomq import EchoMQ, Worker, metrics
from support.apps import burst


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt])
def test_system_exit_in_a_task_started_by_a_job_does_not_end_the_worker(
    mq: EchoMQ, queue: str, caplog: pytest.LogCaptureFixture, error: type[BaseException]
) -> None:
    received: list[str] = []

    @mq.job(name="starts", max_attempts=1)
    async def starts() -> None:
        async def exits() -> None:
            raise error

        try:
            await asyncio.create_task(exits())
        except BaseException as raised:  # noqa: BLE001  (exits are what this is about)
            received.append(type(raised).__name__)

    @mq.job(name="other")
    async def other() -> None:
        await asyncio.sleep(0)
        received.append("other")

    for _ in range(3):
        starts.enqueue()
        other.enqueue()
    burst(mq)
    assert sorted(received) == sorted([error.__name__] * 3 + ["other"] * 3)
    assert f"task that a job started raised {error.__name__}; the worker will keep running" in caplog.text
    assert mq.run(metrics.counts(queue)).completed == 6


def test_system_exit_in_a_startup_hook_ends_the_worker(mq: EchoMQ) -> None:
    mq.job(name="work")(lambda: None)

    worker = Worker(mq)

    @mq.on_startup
    async def fails() -> None:
        raise SystemExit(3)

    ended: list[object] = []

    def run() -> None:
        try:
            worker.run()
        except BaseException as error:  # noqa: BLE001  (exits are what this is about)
            ended.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join()
    assert len(ended) == 1
