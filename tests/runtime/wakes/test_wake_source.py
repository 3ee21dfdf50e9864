"""No wake is lost, whatever a consumer's company. Nothing beats or polls here, so only a wake can start a job."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from typing import Any

import pytest

from echomq.runtime import Claimed, Consumer, Metronome, SharedConcurrency
from echomq.runtime.thread_pool import ThreadPool
from echomq.runtime.wakes import bundle, bundle_waits
from support.consumer_scene import ConsumerScene, until

NEVER_MS = 600_000

Consuming = Callable[..., AbstractAsyncContextManager[Consumer]]


@pytest.fixture(params=["alone", "pooled", "bundled"])
def consuming(request: pytest.FixtureRequest, scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch) -> Consuming:
    """Starts a consumer as a worker of its own would, and returns when that waits on the server."""
    monkeypatch.setattr(bundle, "BEAT_MS", NEVER_MS)
    for name in ("POLL_S", "POLL_FEW_S", "POLL_ALL_S"):
        monkeypatch.setattr(bundle_waits, name, NEVER_MS / 1_000)

    @asynccontextmanager
    async def start(handler: Any = None, **options: Any) -> AsyncIterator[Consumer]:
        before = blocked(scene)
        async with AsyncExitStack() as stack:
            if request.param == "pooled":
                pool = await stack.enter_async_context(Metronome(scene.dial, scene.queue, beat_ms=NEVER_MS))
                await pool.beats.reach(1)
                options["metronome"] = pool
            elif request.param == "bundled":
                threads = stack.enter_context(closing(ThreadPool(1, "bundle")))
                options["group"] = bundle.QueueBundle(
                    scene.dial, [scene.queue], "worker", threads, lambda: False, are_few=True
                )
            consumer = await stack.enter_async_context(scene.consuming(handler, beat_ms=NEVER_MS, **options))
            await until(lambda: consumer.idle and blocked(scene) > before, "a BLPOP")
            yield consumer

    return start


def blocked(scene: ConsumerScene) -> int:
    """Count the connections that wait for a wake of the scene's queue."""
    name = re.escape(scene.queue)
    return len(re.findall(rf"name=\S*{name}(\+0)?:park .* flags=\w*b", scene.raw.execute("CLIENT", "LIST").decode()))


class Hold:
    """A handler whose jobs run until `go` is set."""

    def __init__(self) -> None:
        self.go = asyncio.Event()

    async def __call__(self, _: Claimed) -> None:
        await self.go.wait()


async def test_each_enqueued_job_wakes_the_consumer(scene: ConsumerScene, consuming: Consuming) -> None:
    async with consuming() as consumer:
        for number in range(1, 6):
            scene.enqueue()
            await until(lambda number=number: consumer.tally.completed == number and consumer.idle)


async def test_scheduled_job_wakes_the_consumer_and_runs_when_due(scene: ConsumerScene, consuming: Consuming) -> None:
    async with consuming():
        scene.schedule(scene.raw.now_ms() + 30)
        await until(lambda: scene.seen)


async def test_full_consumer_passes_a_wake_to_another_worker(scene: ConsumerScene, consuming: Consuming) -> None:
    hold = Hold()
    async with consuming(hold) as full, consuming():  # the server wakes the one that has waited longest
        scene.enqueue(token=False)
        await full.beat()
        await until(lambda: full.in_hand == 1)
        second = scene.enqueue()
        await until(lambda: [job.id for job in scene.seen] == second)
        hold.go.set()


async def test_a_wake_is_kept_until_another_queue_frees_a_slot(scene: ConsumerScene, consuming: Consuming) -> None:
    hold, slots = Hold(), SharedConcurrency(1)
    with ConsumerScene(scene.server, scene.queue + "-other") as other:
        async with consuming(budget=slots), other.consuming(hold, budget=slots, beat_ms=NEVER_MS) as rival:
            other.enqueue()
            await until(lambda: rival.in_hand == 1)
            scene.enqueue()
            await until(lambda: scene.size("wake") == 1, "the wake to be taken and passed on")
            hold.go.set()
            await until(lambda: scene.seen)


async def test_stopping_consumer_wakes_another_worker(scene: ConsumerScene, consuming: Consuming) -> None:
    async with AsyncExitStack() as first:
        await first.enter_async_context(consuming())
        async with consuming() as second:
            scene.enqueue(token=False)  # as if its wake were on its way to the first
            await first.aclose()
            await until(lambda: second.tally.completed == 1)


async def test_stopping_consumer_wakes_another_worker_although_an_abandoned_wait_takes_a_wake(
    scene: ConsumerScene, consuming: Consuming
) -> None:
    """The server can handle the stopping consumer's push before it notices the end of that consumer's BLPOP."""
    with socket.socket(socket.AF_UNIX) as abandoned:
        abandoned.connect(scene.server.socket_path)
        abandoned.sendall(f"CLIENT SETNAME {scene.queue}:park\r\nBLPOP {scene.key('wake')} 0\r\n".encode())
        await until(lambda: blocked(scene) == 1)
        async with consuming() as staying:
            async with consuming():
                scene.enqueue(token=False)
            await until(lambda: staying.tally.completed == 1)


async def test_consumer_listens_again_after_its_connection_is_killed(
    scene: ConsumerScene, consuming: Consuming
) -> None:
    async with consuming():
        assert scene.kill_clients(":park") == 1
        scene.enqueue()
        await until(lambda: scene.seen)
