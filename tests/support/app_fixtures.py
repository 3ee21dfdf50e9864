"""An app on the run's server with a queue of its own, and workers that end with their test."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import timedelta
from typing import Any

import pytest

from echomq import EchoMQ, Worker, jobs, metrics
from echomq.runtime.consumer.deadlines import Deadlines
from support.requirements import require_linux
from support.servers import Server
from support.subprocesses import PRELOAD

Working = Callable[..., AbstractAsyncContextManager[Worker]]


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-other"]) as mq:
        yield mq


@pytest.fixture
def working(mq: EchoMQ) -> Working:
    """`async with working(...) as worker`: a worker of the app that serves inside the block."""

    @asynccontextmanager
    async def work(**options: Any) -> AsyncGenerator[Worker]:
        worker = Worker(mq, **{"grace": timedelta(seconds=1)} | options)
        serving = asyncio.ensure_future(worker.serve())
        try:
            yield worker
        finally:
            worker.stop()
            await serving

    return work


@pytest.fixture(params=["imported", pytest.param("preloaded", marks=pytest.mark.slow)])
def with_and_without_preload(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Repeats a test with `--preload` on the workers that it starts: for tests in which forking matters."""
    if request.param == "preloaded":
        require_linux("--preload")
        monkeypatch.setenv(PRELOAD, "1")


@pytest.fixture
def may_time_out(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """No job in this process times out until this is set: for one that must get somewhere within a short timeout."""
    allowed, fire = threading.Event(), Deadlines._fire

    def fire_if_allowed(deadlines: Deadlines, key: object, due: Callable[[], None]) -> None:
        if allowed.is_set():
            fire(deadlines, key, due)
        else:
            deadlines._old[key] = deadlines._loop.call_later(0.005, deadlines._fire, key, due)

    monkeypatch.setattr(Deadlines, "_fire", fire_if_allowed)
    return allowed


@pytest.fixture
def dead_rows(mq: EchoMQ, queue: str) -> Callable[[], list[dict[str, bytes]]]:
    """The rows of the dead jobs in the test's queue, oldest first."""

    def rows() -> list[dict[str, bytes]]:
        ids = mq.run(jobs.browse_dead(queue, newest_first=False))
        return [mq.run(metrics.row(queue, job_id)) for job_id in ids]

    return rows
