"""A worker says so if its server has lost its data, its data folder is new, or a queue is an incomplete copy."""

import asyncio
import logging
import shlex
from contextlib import asynccontextmanager

import pytest

from echomq import EchoMQ, Worker
from echomq.protocol.keys import DATA_ID
from echomq.protocol.verbs import copying
from echomq.wire.embedded.folder import locate
from echomq.worker.checks.missing_data import DataWatch
from support.apps import burst
from support.consumer_scene import until
from support.servers import wait_until

LOST = "the server has lost its data"


def errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]


@pytest.fixture
def checks(monkeypatch):
    """Make workers check often, and count each worker's checks."""
    counts, check = {}, DataWatch.check

    async def counting(watch, conn):
        await check(watch, conn)
        counts[watch] = counts.get(watch, 0) + 1

    monkeypatch.setattr("echomq.worker.checks.queue_scan.INTERVAL_MS", 10)
    monkeypatch.setattr(DataWatch, "check", counting)
    return counts


async def more_checks(checks):
    checks.clear()
    await until(lambda: len(checks) == 2 and min(checks.values()) > 2)


@asynccontextmanager
async def two_workers(mq, checks):
    workers = [Worker(mq), Worker(mq)]
    serving = asyncio.gather(*(worker.serve() for worker in workers))
    try:
        await more_checks(checks)
        yield
    finally:
        for worker in workers:
            worker.stop()
        await serving


@pytest.mark.parametrize("keeps_data", [False, True])
@pytest.mark.slow
async def test_every_worker_reports_a_restart_once_if_the_data_is_gone(start_server, checks, caplog, keeps_data):
    server = start_server(aof=keeps_data)
    async with EchoMQ(server.url) as mq:
        ping = mq.job(name="ping")(lambda: "pong")
        async with two_workers(mq, checks):
            await asyncio.to_thread(server.restart)
            if not keeps_data:
                await until(lambda: len(errors(caplog)) == 2)
            assert await (await ping.aenqueue()).result(40) == "pong"
            await more_checks(checks)
    assert [LOST in line for line in errors(caplog)] == ([] if keeps_data else [True, True])


async def test_full_server_is_not_reported_as_empty(start_server, checks, caplog):
    server = start_server()
    mq = EchoMQ(server.url)
    mq.job(name="ping")(lambda: None)
    async with mq, two_workers(mq, checks):
        with server.client() as client:
            client.execute("CONFIG", "SET", "maxmemory", 1)
            await more_checks(checks)
            client.execute("CONFIG", "SET", "maxmemory", 0)
        await more_checks(checks)
    assert LOST not in caplog.text


def test_worker_in_a_test_stores_no_data_id(server):
    mq = EchoMQ("valkey://localhost:1")
    mq.job(name="ping")(lambda: None)
    with mq.testing(server.url), server.client() as client:
        burst(mq)
        assert client.execute("EXISTS", DATA_ID) == 0


@pytest.mark.slow
def test_only_the_worker_that_creates_the_data_folder_says_that_it_is_new(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", "0.2")
    caplog.set_level(logging.INFO, "echomq.worker")
    home = tmp_path / "data"
    with EchoMQ(home=home) as mq:
        mq.job(name="ping")(lambda: None)
        burst(mq)
        burst(mq)
    (line,) = (message for message in caplog.messages if "empty data folder" in message)
    assert line.startswith(f"created a new, empty data folder at {home}; if you expected jobs to be waiting, start")
    assert "in the sender's working directory, or set ECHOMQ_HOME" in line
    wait_until(lambda: not locate(home).supervisor_pid.exists())


def test_starting_worker_reports_only_the_queue_that_is_an_incomplete_copy(mq, queue, caplog):
    job = mq.job(name="ping")(lambda: "pong").enqueue()
    mq.run(copying.mark_incomplete(queue))
    burst(mq)
    (line,) = errors(caplog)
    assert line.startswith(f"queue {queue}: it is an incomplete copy")
    assert job.get(0) == "pong"
    mq.connection().execute(*shlex.split(line[line.index("DEL ") :]))
    burst(mq)
    assert errors(caplog) == [line]
