"""What a consumer's round trips carry: no call holds the server for long, and no claimed job is overlooked."""

from __future__ import annotations

from typing import Any

import pytest

from echomq import jobs, lanes, mint
from echomq.runtime.consumer import fetcher
from echomq.wire import connect
from support.consumer_scene import ConsumerScene, until
from support.servers import Server


@pytest.mark.parametrize("lane", [None, lanes.lane_id("acme")])
async def test_maximum_claim_size_depends_on_the_wire_version_and_on_whether_jobs_are_in_lanes(
    server: Server, scene: ConsumerScene, monkeypatch: pytest.MonkeyPatch, lane: str | None
) -> None:
    sizes: list[int] = []
    claim_many = jobs.claim_many

    def recording(queue: str, size: int, **options: Any) -> Any:
        sizes.append(size)
        return claim_many(queue, size, **options)

    monkeypatch.setattr("echomq.protocol.verbs.jobs.claim_many", recording)
    with connect(server.url) as conn:
        flat = fetcher.MAX_JOBS_PER_TRIP if conn.wire == 6 else fetcher.MAX_SCRIPTED_PER_TRIP
        for _ in range(200):
            conn.run(
                lanes.enqueue(scene.queue, mint(), b"x", lane) if lane else jobs.enqueue(scene.queue, mint(), b"x")
            )
    async with scene.consuming(concurrency=2_000) as consumer:
        await until(lambda: consumer.tally.completed == 200)
    assert max(sizes) == (fetcher.MAX_IN_LANES_PER_TRIP if lane else flat)


async def test_consumer_with_pump_disabled_runs_every_claimed_job(server: Server, scene: ConsumerScene) -> None:
    with connect(server.url) as conn:
        conn.run_many(jobs.enqueue(scene.queue, mint(), b"x") for _ in range(20))
    async with scene.consuming(concurrency=2, pump=False, lease_ms=600_000) as consumer:
        await until(lambda: consumer.idle)
        assert consumer.tally.completed == 20


async def test_one_beat_fires_all_due_schedules_behind_an_endless_backlog_of_due_jobs(scene: ConsumerScene) -> None:
    hour_ms, now_ms = 3_600_000, scene.raw.now_ms()
    for n in range(250):  # more than one try fires
        scene.recur(f"tick {n}", hour_ms, now_ms - n)

    def add_due_job(_: object = None) -> None:
        scene.schedule(1, token=False)

    for _ in range(3):
        add_due_job()
    async with scene.consuming(promote_batch=1, beat_ms=hour_ms, on_send=add_due_job) as consumer:
        await until(lambda: consumer.tally.completed)
        await consumer.beat()
        await until(lambda: not scene.raw.execute("ZCOUNT", scene.key("repeat"), 0, now_ms))
