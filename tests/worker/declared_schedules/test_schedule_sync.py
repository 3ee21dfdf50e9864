"""Schedules in code: registered at worker start by however many workers, and removed only when that is asked for."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import Cron, EchoMQ, Every, Worker
from echomq.app.schedules.declared import ScheduleOption
from echomq.errors import InvalidInputError, JobDefinitionError, SerializationError
from echomq.protocol.schedule_records import ScheduleKind
from echomq.protocol.verbs.repeat import Registration
from echomq.worker.declared_schedules.schedule_sync import SyncReport
from support.apps import burst
from support.consumer_scene import until
from support.schedule_syncs import sync
from support.servers import Server

HOUR = timedelta(hours=1)


def app(server: Server, queue: str, schedule: ScheduleOption | None, *, name: str = "digest") -> EchoMQ:
    mq = EchoMQ(server.url, default_queue=queue)

    @mq.job(name=name, schedule=schedule)
    def digest(whom: str = "all") -> None: ...

    return mq


def synced(mq: EchoMQ, **more: Any) -> SyncReport:
    return mq.run(sync(mq, mq.queues, **more))


def names(mq: EchoMQ) -> list[str]:
    return sorted(each.name for each in mq.schedules())


def test_sync_registers_declared_schedules_and_is_idempotent(server: Server, queue: str) -> None:
    with app(server, queue, [Every(hours=1, overlap="skip"), Cron("@daily", name="nightly", args=("some",))]) as mq:
        first = synced(mq)
        assert {place: each.verdict for place, each in first.registered.items()} == {
            (queue, "digest"): Registration.REGISTERED,
            (queue, "nightly"): Registration.REGISTERED,
        }
        again = synced(mq)
        assert (again.changed, again.removed) == (0, ())
        assert [each.next_run for each in again.registered.values()] == [
            each.next_run for each in first.registered.values()
        ]
        assert {each.declared_by for each in mq.schedules()} == {"tests"}
        assert {each.kind for each in mq.schedules()} == {ScheduleKind.CRON}


def test_declared_schedule_past_its_end_is_logged_instead_of_raising(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    past = datetime.now(UTC) - HOUR
    with app(server, queue, [Every(hours=1, end=past), Every(days=1, name="off", paused=True)]) as mq:
        assert synced(mq).registered[queue, "digest"].next_run is None
        assert synced(mq).changed == 0
        (output,) = [each.getMessage() for each in caplog.records if each.name == "echomq.worker"]
        assert output.startswith(
            f"the schedule digest of queue {queue}, declared by job digest, will never run: it has no scheduled time"
        )


def test_sync_updates_a_changed_declaration_and_keeps_next_run(server: Server, queue: str) -> None:
    with app(server, queue, Every(hours=1, anchor=datetime(2026, 1, 1, tzinfo=UTC))) as mq:
        before = synced(mq).registered[queue, "digest"].next_run
    with app(server, queue, Every(hours=1, anchor=datetime(2026, 1, 1, tzinfo=UTC), args=("b",))) as mq:
        now = synced(mq).registered[queue, "digest"]
        assert (now.verdict, now.kept, now.next_run) == (Registration.UPDATED, True, before)


def test_two_queues_may_each_have_a_schedule_of_the_same_name(server: Server, queue: str) -> None:
    other = f"{queue}-other"
    with app(server, queue, Every(hours=1)) as mq:
        mq.job(name="second", queue=other, schedule=Every(hours=1, name="digest"))(lambda: None)
        done = synced(mq)
        assert (set(done.registered), done.changed) == ({(queue, "digest"), (other, "digest")}, 2)
        mq.schedule("digest", queue=other).cancel()
        again = synced(mq)
        assert (again.changed, again.registered[other, "digest"].verdict) == (1, Registration.REGISTERED)
    with EchoMQ(server.url, default_queue=queue, queues=[other]) as mq:
        mq.job(name="digest")(lambda: None)
        assert sorted(synced(mq, prune=True).removed) == [(queue, "digest"), (other, "digest")]


def test_undeclared_schedules_are_removed_only_with_prune(server: Server, queue: str) -> None:
    with app(server, queue, [Every(hours=1), Cron("@daily", name="nightly")]) as mq:
        synced(mq)
        mq.jobs["digest"].every(hours=1, name="by hand", overlap="skip").register()
        mq.jobs["digest"].every(hours=1, name="plain").register()
    with app(server, queue, Every(hours=2)) as mq:
        assert synced(mq).removed == ()
        assert [each.name for each in mq.schedules(resting=True) if each.resting] == ["nightly"]
        assert synced(mq, prune=True).removed == ((queue, "nightly"),)
        assert names(mq) == ["by hand", "digest", "plain"]
    with app(server, queue, None) as mq:
        assert synced(mq, prune=True).removed == ((queue, "digest"),)


def test_prune_keeps_schedules_declared_by_another_app(server: Server, queue: str) -> None:
    with app(server, queue, Every(hours=1)) as mq:
        synced(mq)
    with EchoMQ(server.url, default_queue=queue) as other:
        namespace: dict[str, Any] = {"__name__": "shop.tasks"}
        exec("def sweep() -> None: ...", namespace)
        other.job(schedule=Every(hours=1))(namespace["sweep"])
        assert synced(other, prune=True).removed == ()
        assert names(other) == ["digest", "shop.tasks.sweep"]
        assert {each.declared_by for each in other.schedules()} == {"tests", "shop"}


async def test_concurrently_starting_workers_register_a_schedule_once(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    apps = [app(server, queue, Cron("@yearly")) for _ in range(3)]
    workers = [Worker(mq, burst=True, grace=timedelta(0)) for mq in apps]
    with caplog.at_level(logging.INFO, "echomq.worker"):
        await asyncio.gather(*(worker.serve() for worker in workers))
    output = [each.getMessage() for each in caplog.records if "declared" in each.getMessage()]
    assert sorted(output) == [
        *["1 schedule declared, 0 new or changed"] * 2,
        "1 schedule declared, 1 new or changed",
    ]
    assert [each.name for each in await apps[0].aschedules()] == ["digest"]
    for mq in apps:
        await mq.aclose()


async def test_worker_runs_declared_schedules_and_prunes_with_prune_schedules(
    server: Server, queue: str, working: Callable[..., Any]
) -> None:
    old = app(server, queue, Every(hours=1, name="old"))
    await old.arun(sync(old, old.queues))
    await old.aclose()
    seen: asyncio.Queue[str] = asyncio.Queue()
    mq = EchoMQ(server.url, default_queue=queue)

    @mq.job(schedule=Every(milliseconds=100, kwargs={"whom": "me"}))
    async def tick(whom: str) -> None:
        await seen.put(whom)

    worker = Worker(mq, grace=timedelta(0), prune_schedules=True)
    serving = asyncio.ensure_future(worker.serve())
    assert [await seen.get(), await seen.get()] == ["me", "me"]
    assert [each.name for each in await mq.aschedules()] == [tick.name]
    worker.stop()
    await serving
    await mq.aclose()


async def test_worker_registers_schedules_only_for_queues_it_serves(server: Server, queue: str) -> None:
    mq = app(server, queue, Every(hours=1))

    @mq.job(queue=queue + "-other", name="other", schedule=Every(hours=1))
    def other() -> None: ...

    await Worker(mq, queues=[queue], burst=True).serve()
    assert [each.name for each in await mq.aschedules()] == ["digest"]
    await mq.aclose()


async def test_unserializable_schedule_argument_prevents_worker_start(server: Server, queue: str) -> None:
    def digest(whom: Later) -> None: ...  # type: ignore[name-defined]  # noqa: F821  (known once the worker starts)

    mq = EchoMQ(server.url, default_queue=queue)
    mq.job(name="digest", schedule=Every(hours=1, args=(5,)))(digest)
    digest.__annotations__["whom"] = str
    with pytest.raises(SerializationError):
        await Worker(mq, burst=True).serve()
    await mq.aclose()


@pytest.mark.parametrize("first", [Every(hours=1, name="x"), [Every(hours=1), Every(hours=1, name="x")]])
def test_duplicate_schedule_name_in_a_queue_raises_job_definition_error(first: ScheduleOption) -> None:
    mq = EchoMQ("valkey://localhost:1", default_queue="a")
    mq.job(name="one", schedule=first)(lambda: None)
    with pytest.raises(JobDefinitionError, match="'one' and 'two' both declare a schedule named 'x' in queue 'a'"):
        mq.job(name="two", schedule=Every(hours=2, name="x"))(lambda: None)
    assert list(mq.jobs) == ["one"]
    mq.job(name="three", schedule=Every(hours=2, name="x"), queue="b")(lambda: None)


def test_schedule_named_after_its_job_conflicts_with_the_unnamed_schedule() -> None:
    mq = EchoMQ("valkey://localhost:1", default_queue="a")
    with pytest.raises(JobDefinitionError, match="'one' declares more than one schedule named 'one'"):
        mq.job(name="one", schedule=[Every(hours=2), Cron("@daily", name="one")])(lambda: None)


async def test_registration_is_retried_until_the_server_accepts_writes(
    start_server: Callable[..., Server], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.worker.declared_schedules.schedule_watch._WATCH_S", 0.01)
    server = start_server()
    with server.client() as raw:
        async with app(server, "q", Every(hours=1)) as mq:
            await mq.aconnection()  # the server is in use already
            raw.execute("CONFIG", "SET", "maxmemory", 1)
            worker = Worker(mq)
            serving = asyncio.ensure_future(worker.serve())
            await until(lambda: "could not update the declared schedules" in caplog.text, "the server has refused")
            raw.execute("CONFIG", "SET", "maxmemory", 0)
            await until(lambda: raw.execute("ZCARD", "emq:{q}:cron") == 1, "the schedule is registered")
            worker.stop()
            await serving
    assert caplog.text.count("could not update the declared schedules") == 1


def test_run_of_a_schedule_whose_job_is_unknown_is_logged_with_the_remove_command(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    with app(server, queue, Every(hours=1, name="my digest")) as mq:
        synced(mq)
    with app(server, queue, None, name="other") as mq:
        burst(mq)
    assert "a schedule creates it" in caplog.text
    assert f"`echomq schedules {queue} NAME --remove` ends it" in caplog.text


def test_schedules_can_be_turned_off(server: Server, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ECHOMQ_SCHEDULES", "0")
    with app(server, queue, Every(hours=1)) as mq:
        mq.jobs["digest"].every(hours=1, name="by hand").register()
        job = mq.jobs["digest"].enqueue()
        burst(mq)
        assert job.state() != "pending"
        assert [(each.name, each.last_run) for each in mq.schedules()] == [("by hand", None)]
    assert EchoMQ(server.url, schedules=True).fires_schedules
    monkeypatch.setenv("ECHOMQ_SCHEDULES", "none")
    with pytest.raises(InvalidInputError, match="set it to 0 to turn schedules off"):
        EchoMQ(server.url)


def test_exclude_function_is_reevaluated_at_each_sync(server: Server, queue: str) -> None:
    closed: set[int] = set()
    yearly = Cron("@yearly", start=datetime(2070, 1, 1, tzinfo=UTC), exclude=lambda day: day.year in closed)
    with app(server, queue, yearly) as mq:
        for year in (2070, 2071):
            assert synced(mq).registered[queue, "digest"].next_run == datetime(year, 1, 1, tzinfo=UTC)
            closed.add(year)
