"""A wait without a timeout says when no worker will answer it, and goes on."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from echomq import EchoMQ, Worker, admin, workers
from echomq.app.client.no_worker_warning import NoWorkerWarning
from support.servers import wait_until


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.app.client.no_worker_warning.AFTER_S", 0)
    monkeypatch.setattr("echomq.app.client.result_waiter.POLL_S", 0.02)


@pytest.mark.parametrize("polls", [False, True])
def test_get_without_a_worker_warns_once_and_still_returns_the_result(
    mq: EchoMQ, caplog, monkeypatch, polls: bool
) -> None:
    monkeypatch.setattr("echomq.app.client.blocking_wait.must_poll", lambda: polls)
    job = mq.job(name="five")(lambda: 5).enqueue()
    with ThreadPoolExecutor() as threads:
        result = threads.submit(job.get)
        try:
            wait_until(lambda: "no worker serves it" in caplog.text)
        finally:
            Worker(mq, burst=True).run()
    assert (result.result(), caplog.text.count("still waiting")) == (5, 1)


def test_queue_with_a_worker_warns_only_when_paused(mq: EchoMQ, queue: str, caplog) -> None:
    warning = NoWorkerWarning(queue)
    mq.run(workers.beat(queue, "w", "{}"))
    mq.run(warning.check())
    assert "still waiting" not in caplog.text
    mq.run(admin.pause_queue(queue))
    mq.run(warning.check())
    assert "it is paused" in caplog.text
