"""Chores that work in the shortest slices, so that they take turns after each step and their order protects nothing."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import pytest

from echomq import EchoMQ, Failure, Worker
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import mint
from echomq.protocol.verbs import admin, jobs
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime import Pump, hub
from echomq.runtime.maintenance import owed_callbacks
from echomq.runtime.maintenance.chores import Chore, Chores
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.wire import AsyncConnector, aconnect
from support.consumer_scene import ConsumerScene, until
from support.deaths import kill

COUNT = 250
PAYLOAD = b'{"v":1,"job":"charge","args":["order"]}'

each_limit = pytest.mark.parametrize("limits", [(0, None), (None, 1)], ids=["keep_dead", "keep_dead_for"])


@pytest.fixture(autouse=True)
def shortest_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.runtime.maintenance.chores._SLICE_S", 0)


async def fail_jobs(
    scene: ConsumerScene, limits: tuple[int | None, int | None], count: int = COUNT, payload: bytes = PAYLOAD
) -> list[str]:
    """Leave dead jobs beyond the limits, whose entries in `owed` lack their arguments."""
    ids = [mint() for _ in range(count)]
    async with aconnect(scene.server.url) as conn:
        await conn.run(admin.set_retention(scene.queue, dead_max=limits[0], dead_age_ms=limits[1]))
        await conn.run_many(jobs.enqueue(scene.queue, job_id, payload) for job_id in ids)
        await conn.run_many(kill(scene.queue, job_id) for job_id in ids)
    await until_older_than_a_millisecond(scene)
    return ids


async def until_older_than_a_millisecond(scene: ConsumerScene) -> None:
    died_ms = scene.raw.now_ms()
    await until(lambda: scene.raw.now_ms() > died_ms + 1)


def copy_payload(owed: OwedCallback) -> Callback:
    return Callback(mint(), owed.payload)


def chores_of(scene: ConsumerScene, make_callback: Callable[[OwedCallback], Callback] = copy_payload) -> Chores:
    return Chores(ParentDeaths(scene.queue, hub), beat_ms=1_000, make_callback=make_callback)


def callback_payloads(scene: ConsumerScene) -> list[bytes]:
    ids = scene.raw.execute("ZRANGE", scene.key("pending"), 0, -1)
    return scene.raw.execute_all(("HGET", scene.key(f"job:{job_id.decode()}"), "payload") for job_id in ids)


async def run(chores: Chores, conn: AsyncConnector, *planned: Chore) -> None:
    chores.plan(*planned)
    await chores.run(conn)


async def run_in_background(chores: Chores, conn: AsyncConnector, *planned: Chore) -> None:
    """Unlike `run`, go on with the other chores after a failure."""
    chores.plan(*planned)
    chores.start(conn, asyncio.get_running_loop().time())
    await chores.join()


@each_limit
@pytest.mark.parametrize("first", [Chore.PURGE_DEAD, Chore.ADMIT_CALLBACKS], ids=lambda chore: chore.name)
async def test_purge_waits_for_the_callbacks_and_goes_on_after_them(scene: ConsumerScene, limits, first) -> None:
    await fail_jobs(scene, limits)
    async with aconnect(scene.server.url) as conn:
        await run(chores_of(scene), conn, first, Chore.PURGE_DEAD, Chore.ADMIT_CALLBACKS)
    assert callback_payloads(scene) == [PAYLOAD] * COUNT
    assert scene.size("dead") == 0


async def test_scan_by_age_returns_to_the_jobs_that_it_has_spared(scene: ConsumerScene) -> None:
    await fail_jobs(scene, (None, 1), count=30)
    young = await fail_jobs(scene, (None, 1), count=5)
    for job_id in young:
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "died_ms", scene.raw.now_ms() + 3_600_000)
    async with aconnect(scene.server.url) as conn:
        await run(chores_of(scene), conn, Chore.PURGE_DEAD, Chore.ADMIT_CALLBACKS)
    assert scene.size("dead") == len(young)


async def test_callbacks_and_the_purge_take_turns(scene: ConsumerScene) -> None:
    await fail_jobs(scene, (0, None))
    dead_counts = []

    def count_dead_jobs(owed: OwedCallback) -> Callback:
        dead_counts.append(scene.size("dead"))
        return copy_payload(owed)

    async with aconnect(scene.server.url) as conn:
        await run(chores_of(scene, count_dead_jobs), conn, Chore.ADMIT_CALLBACKS, Chore.PURGE_DEAD)
    assert dead_counts[0] == COUNT > dead_counts[-1]


async def test_purge_in_slices_logs_one_line(scene: ConsumerScene, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "echomq")
    await fail_jobs(scene, (0, None))
    chores = Chores(ParentDeaths(scene.queue, hub), beat_ms=1_000)
    async with aconnect(scene.server.url) as conn:
        await run(chores, conn, Chore.PURGE_DEAD, Chore.DELIVER_OUTBOX)
    (line,) = (line for line in caplog.messages if "retention" in line)
    assert f"{COUNT} dead jobs" in line


@each_limit
async def test_purge_spares_the_rows_after_callbacks_have_lost_their_connection(scene: ConsumerScene, limits) -> None:
    ids = await fail_jobs(scene, limits, count=50)
    has_cut = False

    def cut_before_enqueuing(owed: OwedCallback) -> Callback:
        nonlocal has_cut
        if not has_cut and (owed.id, owed.payload) == (ids[-1], PAYLOAD):
            has_cut = scene.kill_clients(":chores") > 0
        return copy_payload(owed)

    chores = chores_of(scene, cut_before_enqueuing)
    async with await scene.dial.aconnect("chores") as conn:
        await run_in_background(chores, conn, Chore.ADMIT_CALLBACKS, Chore.PURGE_DEAD)
        assert (has_cut, scene.size("dead"), scene.size("pending")) == (True, 50, 0)
        await run(chores, conn)
    assert callback_payloads(scene) == [PAYLOAD] * 50
    assert scene.size("dead") == 0


@each_limit
async def test_purge_spares_nothing_while_a_full_server_refuses_callbacks(start_server, queue: str, limits) -> None:
    with ConsumerScene(start_server(), queue) as scene:
        await fail_jobs(scene, limits, count=5)
        chores = chores_of(scene)
        async with aconnect(scene.server.url) as conn:
            scene.raw.execute("CONFIG", "SET", "maxmemory", 1)
            await run_in_background(chores, conn, Chore.ADMIT_CALLBACKS, Chore.PURGE_DEAD)
            assert (scene.size("dead"), scene.size("pending")) == (0, 0)
            scene.raw.execute("CONFIG", "SET", "maxmemory", 0)
            await run(chores, conn)
            await fail_jobs(scene, limits, count=5)
            await run(chores, conn, Chore.PURGE_DEAD)
        assert (scene.size("dead"), scene.size("pending")) == (5, 5)


@each_limit
async def test_pump_spares_nothing_and_ends_its_purge_in_one_beat(scene: ConsumerScene, limits) -> None:
    await fail_jobs(scene, limits)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.stop()
    assert scene.size("dead") == 0


async def test_stopping_worker_enqueues_all_callbacks_although_other_chores_are_planned(
    scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.maintenance.chores.SIGN_OFF_S", 3_600)
    await fail_jobs(scene, (None, None))
    chores = chores_of(scene)
    chores.plan(Chore.ADMIT_CALLBACKS, Chore.PURGE_DEAD)
    async with aconnect(scene.server.url) as conn:
        await chores.sign_off(conn)
    assert scene.size("pending") == COUNT


async def test_callbacks_read_large_rows_from_a_server_that_limits_its_replies(start_server, queue: str) -> None:
    payload = PAYLOAD.replace(b"order", b"x" * 100_000)
    with ConsumerScene(start_server(options=["--client-output-buffer-limit", "normal 2mb 0 0"]), queue) as scene:
        await fail_jobs(scene, (0, None), count=100, payload=payload)
        async with aconnect(scene.server.url) as conn:
            await run(chores_of(scene), conn, Chore.ADMIT_CALLBACKS, Chore.PURGE_DEAD)
        assert (scene.size("pending"), scene.size("dead")) == (100, 0)
        scene.raw.execute("FLUSHALL")  # the check after each test would exceed the limit


def test_reconnect_that_fails_with_invalid_input_drops_no_callback() -> None:
    entry = b"\0".join([mint().encode(), b"1", b"1", b"0", b"1", b"1", b'e{"v":1,"job":"charge"}'])
    plan = owed_callbacks._callback_for("mail", entry, copy_payload)
    next(plan)
    with pytest.raises(InvalidInputError, match="ssl_certfile"):
        plan.throw(InvalidInputError("could not load ssl_certfile"))


@pytest.mark.table
@pytest.mark.parametrize("limit", [{"keep_dead": 0}, {"keep_dead_for": 0.001}], ids=str)
@pytest.mark.parametrize("place", ["server", "cluster"])
async def test_burst_gives_callbacks_their_arguments_and_ends_its_purge(
    server, queue, place, limit, request, monkeypatch
):
    monkeypatch.setattr("echomq.runtime.maintenance.chores.SIGN_OFF_S", 3_600)
    url, orders = request.getfixturevalue(place).url, []
    async with EchoMQ(url, default_queue=queue) as mq, EchoMQ(url, default_queue=queue) as sender:

        @mq.job(name="refund")
        async def refund(failure: Failure) -> None:
            orders.extend(failure.args)

        mq.job(name="charge", on_dead=refund)(lambda order: None)
        await mq.queue(queue).aset(**limit)
        for job in await sender.aenqueue_many(sender.remote("charge").s(order) for order in range(120)):
            await sender.arun(kill(queue, job.id))
        await Worker(mq, burst=True).serve()
        assert sorted(orders) == list(range(120))
        assert (await mq.queue(queue).ainfo()).dead == 0
