"""What a worker has recorded, as `echomq history`, `echomq job` and their Python counterparts show it."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from echomq import EchoMQ, InvalidInputError, Worker, current_job
from echomq.protocol.verbs import history
from support.cli_fixtures import QueueFixture, RunCli
from support.servers import Server, wait_until


def test_history_reports_totals_per_job_name_and_period(run_cli: RunCli, shop: QueueFixture, server: Server) -> None:
    shop.put()
    assert run_cli("history").lines == ["no runs were recorded in the last hour"]
    send = history.Totals(3, 1, 0, runs=4, run_us=80_000, waits=2, wait_ms=6_000, max_run_us=50_000, max_wait_ms=5_000)
    shop.run(history.add(shop.queue, [("send", send), ("bill", history.Totals(0, 1, 1))]))
    assert [line.split()[1:] for line in run_cli("history").lines[1:]] == [
        ["bill", "0", "1", "1", "0.00", "-", "-", "-", "-"],
        ["send", "3", "1", "0", "0.05", "3s", "5s", "20ms", "50ms"],
    ]
    assert len(run_cli("history", shop.queue, "--name", "send").lines) == 2
    assert run_cli("history", shop.queue, "--total").lines[1].split()[4:7] == ["3", "2", "1"]
    shown = run_cli("history", "--period", "month", "--json").json["history"][1]
    assert (shown["mean_wait_ms"], len(shown["points"])) == (3_000, 31)
    assert run_cli("history", "--period", "week").code == 2
    with EchoMQ(server.url) as mq:
        (found,) = mq.inspect.history(name="send", period="day")
        assert (found.queue, found.mean_run, len(found.points)) == (shop.queue, timedelta(milliseconds=20), 24)
        assert sum(point.completed for point in found.points) == 3
        assert len(asyncio.run(mq.inspect.ahistory(shop.queue))) == 2
        with pytest.raises(InvalidInputError, match="'hour', 'day' or 'month', not 3600"):
            mq.inspect.history(period=3600)


def test_keep_info_option_records_the_worker_and_times_of_each_attempt(
    run_cli: RunCli, server: Server, queue: str
) -> None:
    with EchoMQ(server.url, default_queue=queue, keep_info=True) as mq:
        running = []

        @mq.job(name="flaky", lane="acme", backoff=[3600])
        def flaky(number: int) -> int:
            if current_job().attempt == 1:
                raise ValueError("not yet")
            wait_until(lambda: mq.inspect.running(queue)[0].started, what="its start is recorded")
            running.extend(mq.inspect.running(queue))
            return number

        job = flaky.enqueue(7)
        asyncio.run(Worker(mq, burst=True).serve())
        waiting = job.info()
        job.promote()
        asyncio.run(Worker(mq, burst=True).serve())
        info = job.info()
    assert (waiting.state, waiting.worker, waiting.failed_attempts) == ("scheduled", None, info.failed_attempts)
    assert (info.state, info.name, info.args, info.lane, info.result) == ("completed", "flaky", (7,), "acme", 7)
    assert (info.started, info.worker, info.error) == (running[0].started, running[0].worker, None)
    (failed,) = info.failed_attempts
    assert failed.started <= failed.finished <= info.started <= info.finished
    out = run_cli("job", job.id).out
    assert f"on {failed.worker}: ValueError: not yet" in out
    assert f"on {info.worker}" in out
    assert "finished" in out
    assert run_cli("job", job.id, "--json").json["failed_attempts"][0]["error"] == "ValueError: not yet"
