"""`echomq_problem` shows a problem exactly when `echomq health` does."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from echomq import EchoMQ
from echomq.app.inspect.health import LATE_MS
from echomq.prometheus import Collector
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin, workers
from support.cli_fixtures import QueueFixture, RunCli
from support.servers import Server


def raised(url: str) -> list[tuple[str, str]]:
    with EchoMQ(url) as mq:
        (family,) = (each for each in Collector(mq).collect() if each.name == "echomq_problem")
    return [(each.labels["queue"], each.labels["problem"]) for each in family.samples if each.value == 1]


def serve(shop: QueueFixture, **info: object) -> None:
    shop.run(workers.beat(shop.queue, "w", json.dumps({"concurrency": 1, **info})))


def lapse(shop: QueueFixture) -> None:
    job_id, _ = shop.hold()
    shop.raw.execute("ZADD", shop.keys.active, shop.raw.now_ms() - 10_000, job_id)


SCENES: dict[str, tuple[Callable[[Any], object], int, list[str]]] = {
    "served": (lambda shop: (shop.put(), serve(shop)), 0, []),
    "paused": (lambda shop: (lapse(shop), shop.put(), shop.run(admin.pause_queue(shop.queue))), 0, []),
    "unserved": (lambda shop: shop.put(), 3, ["no_worker"]),
    "the only worker has died with the only job": (lapse, 3, ["no_worker", "lapsed"]),
    "stuck": (lambda shop: (shop.put(), serve(shop, timed_out=1, stuck=True)), 3, ["workers_stuck"]),
    "lapsed": (lambda shop: (lapse(shop), serve(shop)), 4, ["lapsed"]),
}


@pytest.mark.table
@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.usefixtures("stopped_clock")
def test_problem_gauge_matches_the_health_exit_code(
    run_cli: RunCli, shop: QueueFixture, cli_server: Server, scene: str
) -> None:
    build, code, found = SCENES[scene]
    build(shop)
    assert (run_cli("health").code, raised(cli_server.url)) == (code, [(shop.queue, each) for each in found])


def test_overdue_scheduled_job_sets_the_late_gauge_and_exits_4(
    run_cli: RunCli, shop: QueueFixture, cli_server: Server, stopped_clock: Any
) -> None:
    shop.later(1_000)
    stopped_clock.move(shop.raw.now_ms() + 2 * LATE_MS, shop.raw.now_ms)
    serve(shop)
    assert (run_cli("health").code, raised(cli_server.url)) == (4, [(shop.queue, "late")])


@pytest.mark.leaves_unsound("a key of the wrong type")
def test_unreadable_queue_sets_the_unreadable_gauge_and_exits_1(
    run_cli: RunCli, shop: QueueFixture, cli_server: Server
) -> None:
    shop.later()
    shop.raw.execute("SET", keys("broken").dead, "in the way")
    shop.run(admin.pause_queue("broken"))
    assert (run_cli("health").code, raised(cli_server.url)) == (1, [("broken", "unreadable")])


@pytest.mark.parametrize("queue", ["", "mail"])
def test_full_server_sets_the_server_full_gauge_and_exits_5(
    run_cli: RunCli, start_server: Callable[..., Server], queue: str
) -> None:
    server = start_server()
    if queue:
        with EchoMQ(server.url) as mq:
            mq.run(admin.pause_queue(queue))
    assert raised(server.url) == []
    with server.client() as raw:
        raw.execute("CONFIG", "SET", "maxmemory", "1")
    assert (run_cli("health", "--url", server.url).code, raised(server.url)) == (5, [(queue, "server_full")])
