"""Stuck workers and a full server show in `health`, in `why` and on the dashboard alike."""

from __future__ import annotations

import json
from collections.abc import Callable
from threading import Event, Thread
from typing import Any

import pytest

from echomq import EchoMQ, QueueProblem, Worker
from echomq.dashboard import dashboard_wsgi
from echomq.errors import ServerFullError
from echomq.protocol.verbs import workers
from support.cli_fixtures import QueueFixture, RunCli
from support.servers import Server, wait_until
from support.web import by_wsgi


def page(mq: EchoMQ, text: str, path: str = "/") -> str:
    pages = dashboard_wsgi(mq, allow=lambda _: "read")
    wait_until(lambda: text in by_wsgi(pages, path).body.decode(), what=f"a page that says {text!r}")
    return by_wsgi(pages, path).body.decode()


@pytest.mark.slow
@pytest.mark.parametrize("idle_queues", [0, 9])
def test_worker_with_timed_out_threads_in_every_slot_is_reported_as_stuck(
    run_cli: RunCli, server: Server, queue: str, idle_queues: int
) -> None:
    others, release = [f"{queue}-{n}" for n in range(idle_queues)], Event()
    with EchoMQ(server.url, default_queue=queue, queues=others) as mq:
        hang = mq.job(name="hang", timeout=0.01, max_attempts=1)(lambda: release.wait())
        worker = Worker(mq, concurrency=2)
        running = Thread(target=worker.run)
        running.start()
        try:
            hang.enqueue(), hang.enqueue()
            stuck = [(QueueProblem.WORKERS_STUCK,)] * (1 + idle_queues)
            wait_until(lambda: [each.problems for each in mq.inspect.queues()] == stuck, what="all its queues")
            waiting, health = hang.enqueue(), run_cli("health", queue)
            assert (health.code, run_cli("health", "--here").code) == (3, 4)
            told = (health.out, waiting.info().why, mq.queue(queue).info().why, run_cli("job", waiting.id).out)
            assert all("held by a thread that has timed out" in text for text in told)
            assert "stuck, timed-out threads hold 2 slots" in run_cli("workers").out
            assert "Nothing is stuck" not in page(mq, "No job can start in")
            page(mq, "This worker is stuck.", "/workers")
            release.set()
            wait_until(lambda: run_cli("health").code == 0, what="its recovery")
        finally:
            release.set()
            worker.stop()
            running.join()


def test_stuck_worker_is_not_unhealthy_if_another_is_busy_or_the_queue_is_paused(
    run_cli: RunCli, shop: QueueFixture
) -> None:
    def beat(name: str, **info: object) -> None:
        shop.run(workers.beat(shop.queue, name, json.dumps({"concurrency": 2, **info})))

    job_id = shop.put()
    beat("stuck", timed_out=2, stuck=True)
    beat("busy", timed_out=1, stuck=False, in_hand=1)
    assert run_cli("health").code == 0
    assert "all workers are busy" in run_cli("job", job_id).out
    shop.run(workers.unregister(shop.queue, "busy"))
    assert run_cli("health").code == 3
    run_cli("pause", shop.queue)
    assert run_cli("health").code == 0


def test_full_server_makes_health_exit_5_until_memory_is_freed(
    run_cli: RunCli, start_server: Callable[..., Server]
) -> None:
    server = start_server()
    with EchoMQ(server.url) as mq, server.client() as raw:
        raw.execute("CONFIG", "SET", "maxmemory", "8mb")
        send = mq.job(name="send")(lambda text: None)
        first = send.enqueue("")
        mq.queue("default").pause()
        assert run_cli("health", "--url", server.url).code == 0
        with pytest.raises(ServerFullError):
            [send.enqueue("x" * 50_000) for _ in range(1_000)]
        health = run_cli("health", "--url", server.url)
        assert health.code == 5
        told = (health.out, first.info().why, mq.queue("default").info().why, mq.inspect.queues()[0].why)
        assert all("the server is full" in text for text in told)
        assert "stuck" not in page(mq, "The server is full.")
        mq.inspect.jobs(text="x" * 20).remove()
        assert run_cli("health", "--url", server.url).code == 0


def test_full_server_without_queues_makes_health_exit_5(run_cli: RunCli, start_server: Callable[..., Server]) -> None:
    server = start_server()
    with EchoMQ(server.url) as mq, server.client() as raw:
        assert mq.inspect.queues() == []
        raw.execute("CONFIG", "SET", "maxmemory", "1")
        assert run_cli("health", "--url", server.url).code == 5
        page(mq, "The server is full.")
        page(mq, "The server is full.", "/server")


def test_full_primary_marks_only_its_queues_as_server_full(cluster: Any) -> None:
    full, other = cluster.primaries[:2]
    with EchoMQ(cluster.url, queues=(names := [cluster.queue_on(full), cluster.queue_on(other)])) as mq:
        for name in names:
            mq.queue(name).pause()
            mq.job(name=name, queue=name)(lambda: None).enqueue()
        full.execute("CONFIG", "SET", "maxmemory", "1")
        try:
            found = {each.name: each.problems for each in mq.inspect.queues()}
        finally:
            full.execute("CONFIG", "SET", "maxmemory", "0")
    assert found == {names[0]: (QueueProblem.SERVER_FULL,), names[1]: ()}
