"""`expires` and a job's lateness count by the server's clock, whatever the sender's or the worker's host says."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ, Worker, flow
from echomq.app.client.server_clock import ServerClock
from echomq.identity.minter import minter
from support.servers import Server

HOUR_MS = 3_600_000


@pytest.fixture(params=[HOUR_MS, -HOUR_MS], autouse=True)
def wrong_host(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    # Ids keep the right time, because the process's minter never goes back.
    monkeypatch.setattr(minter, "_clock_ms", lambda: time.time_ns() // 1_000_000)
    monkeypatch.setitem(type(minter).mint.__globals__, "time_ns", lambda: time.time_ns() + request.param * 1_000_000)


@pytest.mark.parametrize("way", ["one", "many", "flow"])
@pytest.mark.parametrize("awaited", [False, True])
def test_first_send_computes_expiry_from_the_server_clock(mq: EchoMQ, server: Server, way: str, awaited: bool) -> None:
    job = mq.job(name="work", expires=600)(lambda: None)

    def send(target: object, method: str, *args: object):
        return asyncio.run(getattr(target, f"a{method}")(*args)) if awaited else getattr(target, method)(*args)

    with server.client() as raw:
        before = raw.now_ms()
        if way == "many":
            (sent,) = send(mq, "enqueue_many", [job.s()])
        else:
            sent = send(job, "enqueue") if way == "one" else send(flow(job.s(), [job.s()]), "enqueue").job
        stored = json.loads(raw.execute("HGET", f"emq:{{{sent.queue}}}:job:{sent.id}", "payload"))
    assert stored["expires_ms"] == pytest.approx(before + 600_000, abs=120_000)


def test_worker_computes_expiry_and_lateness_from_the_server_clock(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    ran: list[str] = []
    callback = mq.job(name="after", expires=600)(lambda ended: ran.append("callback"))

    @mq.job(name="work", expires=600, on_success=callback)
    def work(word: str) -> None:
        ran.append(word)

    work.enqueue("fresh")
    work.at(datetime.now(UTC) - timedelta(minutes=11)).enqueue("stale")
    with caplog.at_level(logging.INFO, "echomq.worker.jobs"):
        asyncio.run(Worker(mq, burst=True).serve())
    assert ran == ["fresh", "callback"]
    assert max(getattr(each, "lateness_ms", 0) for each in caplog.records) < HOUR_MS / 2


@pytest.mark.parametrize(("step_ms", "is_stale"), [(-HOUR_MS, True), (1_000, False), (HOUR_MS, True)])
def test_large_host_clock_jump_makes_the_server_clock_reading_stale(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch, step_ms: int, is_stale: bool
) -> None:
    clock = ServerClock()
    host_ms = clock.now_ms()
    monkeypatch.setattr("echomq.app.client.server_clock.wall_clock_ms", lambda: host_ms)
    mq.run(clock.read())
    assert not clock.is_stale
    host_ms += step_ms
    assert clock.is_stale is is_stale
