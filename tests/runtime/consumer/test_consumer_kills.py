"""Workers are killed with -9, or frozen, at any instant: nothing is lost, nothing is fired twice."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from echomq.runtime import Pump
from support.consumer_scene import ConsumerScene, until
from support.programs import worker_process

LEASE = 400


class Workers:
    """Worker processes on one queue, and the log that they share."""

    def __init__(self, scene: ConsumerScene, path: Path) -> None:
        self._scene = scene
        self._path = path
        self._running: list[subprocess.Popen[bytes]] = []

    def start(self, **options: int) -> subprocess.Popen[bytes]:
        given = {"lease_ms": LEASE, "beat_ms": 50, "max_stalled": 1_000, "concurrency": 10, **options}
        settings = [f"{name}={value}" for name, value in given.items()]
        script = str(Path(worker_process.__file__))
        arguments = [self._scene.server.url, self._scene.queue, str(self._path), *settings]
        process = subprocess.Popen([sys.executable, script, *arguments])
        self._running.append(process)
        return process

    def started(self) -> list[str]:
        """The ids of every start of a handler."""
        return self._path.read_text().split() if self._path.exists() else []

    def end(self) -> None:
        for process in self._running:
            process.kill()
            process.wait()


@pytest.fixture
def workers(scene: ConsumerScene, tmp_path: Path) -> Iterator[Workers]:
    group = Workers(scene, tmp_path / "started")
    try:
        yield group
    finally:
        group.end()


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


@pytest.mark.chaos
@pytest.mark.deadline(120)
@pytest.mark.parametrize("pause_ms", [0, 30], ids=["settling and claiming", "running"])
async def test_no_job_is_lost_when_workers_are_killed(scene: ConsumerScene, workers: Workers, pause_ms: int) -> None:
    ids = scene.enqueue(count=400)
    for round_number in range(1, 5):
        process = workers.start(pause_ms=pause_ms)
        seen = len(workers.started())
        await until(
            lambda seen=seen, n=round_number: len(workers.started()) > seen + 7 * n or not scene.size("pending"),
            seconds=60,
        )
        kill(process)
    workers.start(pause_ms=0, concurrency=50)
    await until(lambda: scene.completed() == 400, seconds=60)
    assert set(workers.started()) == set(ids)
    assert scene.size("active") == scene.size("pending") == scene.size("dead") == 0


@pytest.mark.chaos
@pytest.mark.deadline(120)
async def test_due_jobs_survive_a_worker_kill_during_promotion(scene: ConsumerScene, workers: Workers) -> None:
    now = scene.raw.now_ms()
    ids = [scene.schedule(now - 1_000 + n % 500, token=False) for n in range(503)]

    def everywhere() -> list[str]:
        found: list[str] = []
        for name in ("schedule", "pending", "active"):
            found += [each.decode() for each in scene.raw.execute("ZRANGE", scene.key(name), 0, -1)]
        return found

    for _ in range(3):
        process = workers.start(promote_batch=500, pause_ms=50)
        seen = len(workers.started())
        await until(lambda seen=seen: len(workers.started()) > seen, seconds=60)
        kill(process)
        scene.raw.execute("CLIENT", "KILL", "TYPE", "normal")  # or its last calls may run between our reads
        left = everywhere()
        assert len(set(left)) == len(left), "an id lies in two sets"
        assert len(left) + scene.completed() == 503
    workers.start(concurrency=50)
    await until(lambda: scene.completed() == 503, seconds=60)
    assert set(workers.started()) == set(ids)


@pytest.mark.chaos
@pytest.mark.deadline(120)
async def test_schedule_never_fires_twice_with_many_workers_and_one_frozen(
    scene: ConsumerScene, workers: Workers
) -> None:
    period = 100
    frozen = workers.start(beat_ms=50)
    await until(lambda: b":park" in scene.raw.execute("CLIENT", "LIST"), seconds=60)
    async with AsyncExitStack() as stack:
        for _ in range(4):
            await stack.enter_async_context(scene.consuming(beat_ms=100, concurrency=5))
        for _ in range(3):
            await stack.enter_async_context(Pump(scene.dial, scene.queue, beat_ms=50))
        first = scene.raw.now_ms() + 100
        scene.recur("tick", period, first)
        await until(lambda: len(scene.seen) + len(workers.started()) >= 3)
        os.kill(frozen.pid, signal.SIGSTOP)
        for more in (12, 5):  # a frozen worker is no reason to miss any, nor is one that comes back
            seen = len(scene.seen)
            await until(lambda enough=seen + more: len(scene.seen) >= enough)
            os.kill(frozen.pid, signal.SIGCONT)
        stop = "local next = redis.call('ZSCORE', KEYS[1], 'tick') redis.call('DEL', unpack(KEYS)) return next"
        last = int(scene.raw.execute("EVAL", stop, 2, scene.key("repeat"), scene.key("repeat:tick")))
        await until(lambda: scene.size("active") == scene.size("pending") == 0)
    ids = {job.id for job in scene.seen} | set(workers.started())
    # By their number: an id is minted a little before it is admitted, which may be in the slot before its own. A slot
    # may be missed where this machine is too busy.
    assert len(ids) <= (last - first) // period, "a slot fired twice"
