"""A job that is renamed with `aliases` takes its declared schedule along: no slot twice, and none lost."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, cast

import pytest

from echomq import Cron, EchoMQ, Every, ScheduleInfo
from echomq.app.schedules.declared import ScheduleOption
from echomq.protocol.call import Plan
from echomq.worker.declared_schedules.schedule_sync import SyncReport
from support.raw import RawClient
from support.schedule_syncs import sync
from support.servers import Server

HOURLY = Every(hours=1, anchor=datetime(2026, 1, 1, tzinfo=UTC))


@pytest.fixture
def raw(server: Server) -> Iterator[RawClient]:
    with server.client() as client:
        yield client


def app(
    server: Server, queue: str, name: str, *aliases: str, schedule: ScheduleOption = HOURLY, package: str = "shop"
) -> EchoMQ:
    """An app whose one job has that name."""
    mq = EchoMQ(server.url, default_queue=queue)
    namespace: dict[str, Any] = {"__name__": f"{package}.tasks"}
    exec("def rep() -> None: ...", namespace)
    mq.job(name=name, aliases=aliases, schedule=schedule)(namespace["rep"])
    return mq


def synced(mq: EchoMQ, **more: Any) -> SyncReport:
    return mq.run(sync(mq, mq.queues, **more))


def seen(mq: EchoMQ) -> dict[str, ScheduleInfo]:
    return {each.name: each for each in mq.schedules()}


@pytest.mark.parametrize("schedule", [HOURLY, Cron("@daily"), Every(hours=1)])
def test_schedule_keeps_its_state_under_the_new_job_name(
    server: Server, queue: str, raw: RawClient, schedule: ScheduleOption
) -> None:
    with app(server, queue, "old", schedule=schedule) as mq:
        before = synced(mq).registered[queue, "old"].next_run
        raw.execute("HSET", f"emq:{{{queue}}}:cron:old", "runs", "7", "last_slot_ms", "5", "last_id", "x")
    with app(server, queue, "new", "older", "old", schedule=schedule) as mq:
        done = synced(mq)
        assert (done.moved, done.removed) == ((((queue, "old"), (queue, "new")),), ())
        found = seen(mq)
        assert set(found) == {"new"}
        now = found["new"]
        assert (now.next_run, now.runs, now.last_id, now.job) == (before, 7, "x", "new")
        assert done.registered[queue, "new"].kept
        again = synced(mq)
        assert (again.changed, again.moved, again.removed) == (0, (), ())


def test_paused_schedule_stays_paused_after_a_job_rename(server: Server, queue: str) -> None:
    with app(server, queue, "old") as mq:
        synced(mq)
        mq.schedule("old").pause()
    with app(server, queue, "new", "old") as mq:
        assert synced(mq).registered[queue, "new"].next_run is None
        assert {name: each.paused for name, each in seen(mq).items()} == {"new": True}


def test_starting_older_code_moves_the_schedule_back_to_the_old_name(server: Server, queue: str) -> None:
    with app(server, queue, "old") as old, app(server, queue, "new", "old") as new:
        before = synced(old).registered[queue, "old"].next_run
        synced(new)
        synced(old)
        assert set(seen(new)) == {"old"}
        assert synced(new).registered[queue, "new"].next_run == before
        assert set(seen(new)) == {"new"}


def test_job_alias_does_not_move_schedules_registered_manually_or_owned_by_other_code(
    server: Server, queue: str
) -> None:
    with app(server, queue, "hand", schedule=[]) as mq:
        mq.jobs["hand"].every(hours=1, name="hand", overlap="skip").register()
        mq.jobs["hand"].every(hours=1, name="plain").register()
    with app(server, queue, "theirs", package="store") as mq:
        synced(mq)
    with app(server, queue, "strange", schedule=Every(hours=1, name="other")) as mq:
        synced(mq)
    with app(server, queue, "new", "hand", "plain", "theirs", "other") as mq:
        done = synced(mq)
        assert (done.moved, done.removed) == ((), ())
        assert set(seen(mq)) == {"new", "hand", "plain", "theirs", "other"}


def test_schedule_follows_a_job_moved_to_another_package(server: Server, queue: str) -> None:
    with app(server, queue, "shop.tasks.rep") as mq:
        synced(mq)
    with app(server, queue, "store.tasks.rep", "shop.tasks.rep", package="store") as mq:
        assert synced(mq).moved == (((queue, "shop.tasks.rep"), (queue, "store.tasks.rep")),)
        assert {name: each.declared_by for name, each in seen(mq).items()} == {"store.tasks.rep": "store"}


def test_schedule_still_declared_under_the_old_name_is_not_renamed(server: Server, queue: str) -> None:
    with app(server, queue, "old") as mq:
        synced(mq)
    with app(server, queue, "new", "old", schedule=[Every(hours=1), Every(hours=2, name="old")]) as mq:
        done = synced(mq)
        assert (done.moved, done.removed) == ((), ())
        assert set(seen(mq)) == {"old", "new"}


async def test_concurrent_syncs_rename_the_schedule_exactly_once(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    old = app(server, queue, "old")
    before = (await old.arun(sync(old, old.queues))).registered[queue, "old"].next_run
    apps = [app(server, queue, "new", "old") for _ in range(8)]
    with caplog.at_level(logging.INFO, "echomq.worker"):
        await asyncio.gather(*(mq.arun(sync(mq, mq.queues)) for mq in apps))
    output = [each.getMessage() for each in caplog.records if "now continues" in each.getMessage()]
    assert output == [f"the schedule old of queue {queue} now continues as new of queue {queue}"]
    assert [(each.name, each.next_run) for each in await old.aschedules()] == [("new", before)]
    for mq in (old, *apps):
        await mq.aclose()


def test_run_fired_between_read_and_rename_is_preserved(server: Server, queue: str, raw: RawClient) -> None:
    registry = f"emq:{{{queue}}}:cron"

    def disturbed(plan: Plan[SyncReport]) -> Plan[SyncReport]:
        call, turned = next(plan), False
        try:
            while True:
                if call.verb == "rename" and not turned:
                    raw.execute("HINCRBY", f"{registry}:old", "runs", 1)
                    raw.execute("ZINCRBY", registry, 3_600_000, "old")
                    raw.execute("HINCRBY", f"{registry}:old", "slot_ms", 3_600_000)
                    turned = True
                call = plan.send((yield call))
        except StopIteration as done:
            return cast("SyncReport", done.value)

    with app(server, queue, "old") as mq:
        synced(mq)
    with app(server, queue, "new", "old") as mq:
        before = float(raw.execute("ZSCORE", registry, "old"))
        assert mq.run(disturbed(sync(mq, [queue]))).moved
        assert float(raw.execute("ZSCORE", registry, "new")) == before + 3_600_000
        assert raw.execute("HGET", f"{registry}:new", "runs") == b"1"
