"""A worker is in the registry of its queues from its start to its stop, with what it holds."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import socket
from contextlib import AsyncExitStack

import pytest

from echomq import __version__
from echomq.identity.minter import wall_clock_ms
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin
from echomq.runtime import Metronome, hub, identity
from echomq.runtime.heartbeat import Heartbeat
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


def known(scene: ConsumerScene) -> dict[str, dict[str, object]]:
    reads = [("HGETALL", scene.key("workers:info")), ("ZRANGE", scene.key("workers"), 0, -1)]
    flat, names = scene.raw.execute_all([("MULTI",), *reads, ("EXEC",)])[-1]  # a heartbeat may be on its way
    assert sorted(flat[::2]) == sorted(names)
    return {name.decode(): json.loads(info) for name, info in zip(flat[::2], flat[1::2], strict=True)}


async def test_worker_is_registered_with_its_details_from_start_to_stop(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE, concurrency=7):
        await until(lambda: known(scene))
        ((name, info),) = known(scene).items()
        assert name.startswith(f"{socket.gethostname()}:{os.getpid()}:")
        assert info["host"] == socket.gethostname()
        assert info["pid"] == os.getpid()
        assert info["queues"] == [scene.queue]
        assert info["concurrency"] == 7
        assert info["version"] == __version__
        assert (info["in_hand"], info["ids"]) == (0, [])
        assert 0 <= scene.raw.now_ms() - int(str(info["started_ms"])) < MINUTE
    assert known(scene) == {}


async def test_heartbeat_lists_at_most_twenty_active_job_ids(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=25)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        await go.wait()

    async with scene.consuming(handler, beat_ms=MINUTE, concurrency=30) as consumer:
        await until(lambda: consumer.in_hand == 25)
        await consumer._chores.join()
        consumer._chores.plan(Chore.SEND_HEARTBEAT)
        await consumer._chores.run(await consumer.conn())
        ((_, info),) = known(scene).items()
        assert info["in_hand"] == 25
        assert info["ids"] == ids[:20]
        go.set()
        await until(lambda: consumer.tally.completed == 25)


async def test_consumers_of_one_worker_share_a_name(scene: ConsumerScene) -> None:
    who = identity((scene.queue, "other"))
    async with scene.consuming(beat_ms=MINUTE, who=who), scene.consuming(beat_ms=MINUTE, who=who):
        await until(lambda: known(scene))
        ((name, info),) = known(scene).items()
        assert name == who.name
        assert info["queues"] == [scene.queue, "other"]
    assert identity(("q",)).name != identity(("q",)).name


async def test_pool_heartbeat_reports_the_longest_lease_of_its_consumers(scene: ConsumerScene) -> None:
    def leases() -> list[object]:
        return [info["lease_ms"] for info in known(scene).values()]

    async with Metronome(scene.dial, scene.queue, beat_ms=20) as pool, scene.consuming(metronome=pool, lease_ms=5_000):
        await until(lambda: leases() == [5_000])
        async with scene.consuming(metronome=pool, lease_ms=90_000):
            await until(lambda: leases() == [90_000])
        await until(lambda: leases() == [5_000])


@pytest.mark.parametrize("pooled", [False, True])
@pytest.mark.usefixtures("no_timed_commands")
async def test_worker_registers_again_after_its_queue_is_obliterated(scene: ConsumerScene, pooled: bool) -> None:
    async with AsyncExitStack() as stack:
        conn = await stack.enter_async_context(aconnect(scene.server.url))
        if pooled:
            metronome = Metronome(scene.dial, scene.queue, beat_ms=20)
            await stack.enter_async_context(metronome)
            beats = metronome.beats
            await stack.enter_async_context(scene.consuming(metronome=metronome, beat_ms=20))
        else:
            beats = (await stack.enter_async_context(scene.consuming(beat_ms=20))).beats
        await until(lambda: [info["concurrency"] for info in known(scene).values()] == [1])
        (name,) = known(scene)
        await beats.reach(beats.count + 2)  # no heartbeat is due for an hour
        messages = scene.calls()["zadd"]
        await beats.reach(beats.count + 5)
        assert scene.calls()["zadd"] == messages
        await conn.run(admin.pause_queue(scene.queue))
        await conn.run(admin.obliterate(scene.queue, force=True))
        await beats.reach(beats.count + 2)
        await until(lambda: list(known(scene)) == [name])
    assert known(scene) == {}


async def test_registry_key_of_the_wrong_type_is_not_retried_at_every_beat(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    scene.raw.execute("SET", scene.key("workers"), "no sorted set")
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        for _ in range(20):
            await consumer.beat()
            await consumer._chores.join()
        scene.enqueue()
        await until(lambda: scene.seen)
    scene.raw.execute("DEL", scene.key("workers"))
    # The first pause is as long as a beat by itself, which none of these was.
    assert len([each for each in caplog.records if "background: degraded beat" in each.getMessage()]) == 1


async def test_failing_heartbeat_keeps_backing_off_while_other_chores_succeed(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    def failures() -> int:
        messages = [each.getMessage().partition("background: degraded beat ")[2] for each in caplog.records]
        return max((int(each.partition(",")[0]) for each in messages if each), default=0)

    scene.raw.execute("SET", scene.key("workers"), "no sorted set")
    async with scene.consuming(beat_ms=10):
        await until(lambda: failures() >= 5, "a fifth failure in a row, with the outbox delivered between them")
    scene.raw.execute("DEL", scene.key("workers"))


@pytest.mark.parametrize("clock_error_ms", [0, 60 * MINUTE])
def test_unchanged_heartbeat_writes_only_its_time(scene: ConsumerScene, clock_error_ms: int) -> None:
    jitter = itertools.count(step=7)
    who = identity((scene.queue,), jobs=("a", "b"))
    heartbeat = Heartbeat(
        scene.queue, who, set, lambda: 1, server_ms=lambda: wall_clock_ms() + clock_error_ms + next(jitter)
    )
    with scene.dial.connect("heartbeats") as conn:
        conn.run(heartbeat.beat())
        before = scene.calls()
        conn.run(heartbeat.beat())
        after = scene.calls()
    assert (after["zadd"] - before["zadd"], after["hset"] - before["hset"]) == (1, 0)
    started_ms = int(str(known(scene)[who.name]["started_ms"]))
    assert abs(started_ms - who.started_ms - clock_error_ms) < MINUTE


@pytest.mark.parametrize("loss", ["everything", "details", "last change"])
def test_lost_or_stale_entry_is_whole_after_the_next_heartbeat(scene: ConsumerScene, loss: str) -> None:
    who = identity((scene.queue,), jobs=("a", "b"))
    heartbeat = Heartbeat(scene.queue, who, set, lambda: 1)
    damage = {
        "everything": ("DEL", scene.key("workers"), scene.key("workers:info")),
        "details": ("DEL", scene.key("workers:info")),
        "last change": ("HSET", scene.key("workers:info"), who.name, '{"in_hand": 3}'),
    }
    with scene.dial.connect("heartbeats") as conn:
        conn.run(heartbeat.beat())
        whole = known(scene)
        scene.raw.execute(*damage[loss])
        assert conn.run(heartbeat.beat()) == 1
    assert known(scene) == whole


def test_a_heartbeat_is_sent_about_every_five_seconds() -> None:
    heartbeat = Heartbeat("q", identity(("q",)), set, lambda: 1)
    chores = Chores(ParentDeaths("q", hub), heartbeat=heartbeat, beat_ms=1_000)
    messages = []
    for second in range(1, 31):
        chores.beat(float(second))
        if chores._planned.pop(Chore.SEND_HEARTBEAT, False) is None:
            messages.append(second)
    assert messages == [1, 6, 11, 16, 21, 26]


@pytest.mark.usefixtures("no_timed_commands")
async def test_an_idle_worker_costs_three_commands_a_beat_at_most(scene: ConsumerScene) -> None:
    def spent() -> int:
        calls = scene.calls()
        # Scripts run other commands; these are what clients send.
        return sum(calls.get(name, 0) for name in ("evalsha", "blpop", "lrange", "subscribe", "ping"))

    async with scene.consuming(beat_ms=200) as consumer:
        await consumer.parked.reach(1)
        await consumer.beats.next(2)
        await consumer._chores.join()
        before, beats = spent(), consumer.beats.count
        await consumer.beats.next(8)
        cost = (spent() - before) / (consumer.beats.count - beats)
    assert cost <= 3, cost


def test_workers_of_one_process_never_share_a_name() -> None:
    assert len({identity(["q"]).name for _ in range(2_000)}) == 2_000


def suffix_in_a_fork() -> bytes:
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.write(writing, identity(["q"]).nonce.encode())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    with os.fdopen(reading, "rb") as pipe:
        return pipe.read()


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_fork_draws_its_own_suffix_for_worker_names() -> None:
    """Pids are reused, so forks that continued their parent's counter could give two workers the same name."""
    identity(["q"])  # starts the parent's counter
    assert len({suffix_in_a_fork() for _ in range(3)}) > 1  # by chance, they are equal once in four billion runs
