"""A declared schedule runs, as declared, while a live worker declares it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from typing import Any

import pytest

from echomq import Cron, EchoMQ, Every, Worker, admin
from echomq.protocol.keys import keys
from echomq.worker.declared_schedules.schedule_sync import ScheduleSync
from echomq.worker.declared_schedules.schedule_watch import syncing
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.schedule_deploys import Deployment, Live, start
from support.servers import Server

YEARLY = Cron("@yearly", name="n")


@pytest.fixture
def site(server: Server) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(server, stack)


def lines(mq: EchoMQ) -> list[str | None]:
    return [each.line for each in mq.schedules()]


async def test_running_worker_restores_a_schedule_after_data_loss_or_a_canary_deploy(
    site: Deployment, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.worker.declared_schedules.schedule_watch._WATCH_S", 0.01)
    monkeypatch.setattr("echomq.worker.declared_schedules.schedule_watch._AFTER_OUTAGE_S", 0.01)
    async with site.version("a", YEARLY) as mq, site.version("a", Cron("@monthly", name="n")) as canary:
        worker = Worker(mq, grace=timedelta(0))
        serving = asyncio.ensure_future(worker.serve())
        await until(lambda: bool(worker.consumers), "it has started")
        site.raw.execute("DEL", "emq:{a}:cron", "emq:{a}:cron:n", "emq:{a}:declared")
        await until(lambda: "n of queue a was missing from the server" in caplog.text, "it is registered again")
        await Worker(canary, burst=True).serve()
        await until(lambda: "reset the schedule n of queue a to this worker's definition" in caplog.text, "it is reset")
        worker.stop()
        await serving
        assert [each.line for each in await mq.aschedules()] == ["0 0 1 1 *"]


@pytest.mark.slow
async def test_unresponsive_primary_delays_only_its_own_schedules(
    start_cluster: Callable[..., ClusterServers], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.worker.declared_schedules.schedule_watch._AFTER_OUTAGE_S", 0.01)
    monkeypatch.setattr("echomq.worker.declared_schedules.schedule_watch._WATCH_S", 0.01)
    cluster = start_cluster()
    home, silent = cluster.primary_of("emq"), cluster.nodes[0]
    near, far = cluster.queue_on(home), cluster.queue_on(silent)
    async with EchoMQ(f"{home.tcp_url}?call_timeout=600") as mq:
        for queue in (far, near):
            mq.job(name=queue, queue=queue, schedule=YEARLY)(lambda: None)
        silent.freeze()
        try:
            async with syncing(ScheduleSync(mq, mq.queues)):
                await until(lambda: home.execute("ZCARD", keys(near).cron) == 1, "the near one is registered")
                silent.thaw()
                await until(lambda: silent.execute("ZCARD", keys(far).cron) == 1, "the far one is registered")
        finally:
            silent.thaw()


def test_cancelled_schedule_stays_cancelled_until_a_worker_starts(site: Deployment) -> None:
    worker = Live(mq := site.version("a"))
    assert mq.schedule("n", queue="a").cancel()
    worker.check()
    assert site.stored() == {}
    start(mq)
    assert set(site.firing()) == {"a/n"}


def test_declared_schedule_is_registered_again_after_obliterate(site: Deployment) -> None:
    worker = Live(mq := site.version("a"))
    mq.run(admin.pause_queue("a"))
    mq.run(admin.obliterate("a"))
    worker.check()
    assert set(site.firing()) == {"a/n"}


@pytest.mark.parametrize("heartbeat", [{}, {"schedule_versions": {}}], ids=["a worker", "a bare consumer"])
def test_stored_definition_is_kept_while_a_live_worker_declares_it(site: Deployment, heartbeat: dict[str, Any]) -> None:
    first = Live(mq := site.version("a", Every(hours=1, name="n", paused=False)))
    later = [Live(site.version("a", YEARLY), **heartbeat) for _ in range(2)]
    mq.schedule("n", queue="a").pause()
    while later:
        first.check()
        assert lines(mq) == ["0 0 1 1 *"]
        later.pop().stop()
    first.check()
    assert [(each.line, each.paused) for each in mq.schedules()] == [(None, True)]


def test_stopped_workers_schedule_definition_is_replaced_without_flapping(site: Deployment) -> None:
    one, two, gone = (Live(site.version("a", Cron(f"0 {hour} * * *", name="n"))) for hour in range(3))
    gone.stop()
    for worker in (one, two, one, two):
        worker.check()
        assert lines(one.mq) == ["0 0 * * *"]


@pytest.mark.parametrize("damage", ["register", "corrupt", "unlisted"])
def test_overwritten_or_corrupt_record_is_reset_to_the_declaration(site: Deployment, damage: str) -> None:
    worker = Live(mq := site.version("a", YEARLY))
    if damage == "register":
        mq.jobs["report"].every(hours=1, name="n").register()
    elif damage == "corrupt":
        site.raw.execute("HSET", "emq:{a}:cron:n", "jitter_ms", "x")
    else:
        site.raw.execute("DEL", "emq:{a}:cron")
    worker.check()
    assert (lines(mq), set(site.firing())) == (["0 0 1 1 *"], {"a/n"})


def test_pruning_waits_until_no_live_worker_declares_the_schedule(site: Deployment) -> None:
    old, new = Live(site.version("a")), Live(site.version("a", []), prune=True)
    new.check()
    assert set(site.firing()) == {"a/n"}
    old.stop(), new.check()
    assert site.stored() == {}
    old.beat(), old.check()  # it was only frozen
    assert set(site.firing()) == {"a/n"}


def test_schedule_of_a_removed_package_rests_and_can_be_pruned(site: Deployment) -> None:
    namespace: dict[str, Any] = {"__name__": "reports"}
    exec("def hourly() -> None: ...", namespace)
    old, new = site.version("a", []), site.version("a", [])
    old.job(queue="a", schedule=Every(hours=1))(namespace["hourly"])
    start(old), start(new)
    assert (site.firing(), list(site.stored())) == ({}, ["a/reports.hourly"])
    start(new, prune=True)
    assert site.stored() == {}
