"""A worker says once that it is short of slots, and only if more of them would help."""

from __future__ import annotations

import asyncio
import time

import pytest

from echomq import EchoMQ, Worker, admin
from echomq.worker.concurrency import short_of_slots
from echomq.worker.execution import django_connections
from support.consumer_scene import until

pytestmark = pytest.mark.filterwarnings("ignore::echomq.errors.BlockingCallWarning")


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Grows with each look at the slots. The processor counts as idle."""
    begun: list[object] = []
    look = Worker._short_of_slots
    monkeypatch.setattr(short_of_slots, "PATIENCE_S", 0.06)
    monkeypatch.setattr(short_of_slots, "_processor_s", lambda: 0.0)
    monkeypatch.setattr(Worker, "_short_of_slots", lambda worker: begun.append(0) or look(worker))
    return begun


def send(mq: EchoMQ, count: int) -> list[int]:
    begun: list[int] = []

    @mq.job(name="waits")
    async def waits() -> None:
        begun.append(0)
        await asyncio.Event().wait()

    mq.enqueue_many(waits.s() for _ in range(count))
    return begun


def hints(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each for each in caplog.messages if "--concurrency" in each]


@pytest.mark.parametrize("other_queues", [0, 1])
async def test_saturated_worker_suggests_a_higher_concurrency_once(
    mq: EchoMQ, queue: str, working, looks, caplog: pytest.LogCaptureFixture, other_queues: int
) -> None:
    send(mq, 5)
    async with working(concurrency=4, grace=0, queues=[queue, f"{queue}-other"][: 1 + other_queues]):
        await until(lambda: hints(caplog))
        assert "_watch" not in [task.get_coro().__qualname__ for task in asyncio.all_tasks()]
    [hint] = hints(caplog)
    assert hint.startswith(f"jobs in queue {queue} have waited")
    assert "use --concurrency auto:20, or try --concurrency 20 instead of 4" in hint
    assert "may be hanging" in hint


@pytest.mark.parametrize(("concurrency", "advised"), [(4, 20), (10, 25), (25, 125)])
async def test_concurrency_hint_first_stops_at_25_if_django_has_no_connection_pool(
    mq: EchoMQ,
    working,
    looks,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    concurrency: int,
    advised: int,
) -> None:
    monkeypatch.setattr(django_connections, "has_database_without_pool", lambda: True)
    send(mq, concurrency + 1)
    async with working(concurrency=concurrency, grace=0):
        await until(lambda: hints(caplog))
    assert f"auto:{advised}, or try --concurrency {advised} instead of {concurrency}" in hints(caplog)[0]


async def test_concurrency_hint_is_also_logged_for_short_jobs(
    mq: EchoMQ, queue: str, working, looks, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_backlog = short_of_slots._queue_with_backlog

    async def after_a_job_has_ended(consumers):
        before = consumers[queue].tally.completed
        await until(lambda: consumers[queue].tally.completed > before)
        return await find_backlog(consumers)

    @mq.job(name="naps")
    async def naps() -> None:
        await asyncio.sleep(0.005)

    monkeypatch.setattr(short_of_slots, "_queue_with_backlog", after_a_job_has_ended)
    mq.enqueue_many(naps.s() for _ in range(3_000))
    async with working(concurrency=2):
        await until(lambda: hints(caplog))
    assert "hanging" not in hints(caplog)[0]


@pytest.mark.parametrize("why", ["nothing waits", "a ceiling holds them", "the processor is busy"])
async def test_no_concurrency_hint_if_more_slots_would_not_help(
    mq: EchoMQ, queue: str, working, looks, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    begun = send(mq, 4 if why == "nothing waits" else 9)
    if why == "a ceiling holds them":
        mq.run(admin.set_ceiling(queue, 4))
    if why == "the processor is busy":
        monkeypatch.setattr(short_of_slots, "_processor_s", time.monotonic)
    async with working(concurrency=4, grace=0, queues=[queue]):
        await until(lambda: len(begun) == 4)
        looks.clear()
        await until(lambda: len(looks) >= 40 or hints(caplog))
    assert not hints(caplog)
