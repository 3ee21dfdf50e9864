"""`register()` moves a schedule to its job's new queue, unless `options(queue=...)` has placed it."""

from __future__ import annotations

import zlib
from contextlib import ExitStack, suppress
from itertools import count, islice
from random import Random
from types import SimpleNamespace

import pytest

from echomq import EchoMQ, Every
from echomq.protocol.discovery import clock
from echomq.protocol.keys import keys
from echomq.runtime import Pump
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect
from support.apps import burst
from support.consumer_scene import until
from support.schedule_syncs import sync

ZIP = SimpleNamespace(name="zip", encode=zlib.compress, decode=zlib.decompress)
KINDS = pytest.mark.parametrize(
    "timing", [{}, {"overlap": "skip"}, {"after_end": True}], ids=["repeat", "cron", "plans"]
)


@pytest.fixture
def deploy(server):
    """Returns a function that creates an app, and returns its job `report` in this queue."""

    def start(queue, *, url=server.url, name="report", aliases=(), schedule=None, **settings):
        mq = apps.enter_context(EchoMQ(url, **{"queues": ["old", "new"]} | settings))
        return mq.job(name=name, queue=queue, aliases=aliases, schedule=schedule)(lambda: None)

    with ExitStack() as apps:
        yield start


def hourly(job, name="hourly", **timing):
    return job.every(hours=1, name=name, **timing)


def queues_of(job):
    return sorted(info.queue for info in job.mq.schedules())


def state(schedule):
    info = schedule.info()
    return info.next_run, info.next_slot, info.runs, info.paused, info.over, info.last_slot, info.last_run


def steps(schedule):
    """Register a schedule, one round trip at a time."""
    plan, answer = schedule.plan((), {}), None
    with suppress(StopIteration):
        while True:
            trip = plan.send(answer)
            answer = [schedule.mq.run(call) for call in trip] if isinstance(trip, list) else schedule.mq.run(trip)
            yield True


@pytest.mark.parametrize("paused", [False, True])
@KINDS
def test_moved_schedule_keeps_its_next_run_count_and_pause(deploy, timing, paused):
    old, new = hourly(deploy("old"), **timing), hourly(deploy("new"), **timing)
    old.register()
    burst(old.mq)
    if paused:
        old.pause()
    before = state(old)
    assert before[-1] is not None
    assert [new.register().verdict for _ in range(2)] == ["updated", "unchanged"]
    assert (state(new), old.info()) == (before, None)


@pytest.mark.parametrize("settings", [{"codec": ZIP}, {"prefix": "shop"}], ids=["codec", "prefix"])
def test_schedule_moves_in_an_app_with(deploy, settings):
    hourly(deploy("old", **settings)).register()
    hourly(moved := deploy("new", **settings)).register()
    assert queues_of(moved) == [moved.queue]


async def test_async_registration_moves_a_schedule(deploy):
    old = hourly(deploy("old"))
    await old.aregister()
    assert (await hourly(deploy("new")).aregister()).verdict == "updated"
    assert await old.ainfo() is None


def test_schedule_leaves_the_default_queue_although_the_app_does_not_list_it(deploy):
    (old := hourly(deploy("default", queues=[]))).register()
    hourly(deploy("new", queues=[])).register()
    assert old.info() is None


def test_job_that_was_also_renamed_is_recognised_by_its_alias(deploy):
    hourly(deploy("old")).register()
    hourly(moved := deploy("new", name="summary", aliases=["report"])).register()
    assert [(info.queue, info.job) for info in moved.mq.schedules()] == [("new", "summary")]


def test_stored_line_that_a_new_schedule_may_not_have_moves_too(deploy, server):
    deploy("old").cron("0 9 1 * *", name="monthly").register()
    with server.client() as raw:
        raw.execute("HSET", keys("old").cron_record("monthly"), "line", "0 9 1 * MON")
    moved = deploy("new")
    assert moved.cron("0 9 1 * mon", name="monthly").register().verdict == "updated"
    assert queues_of(moved) == ["new"]


def test_finished_schedule_stays_finished(deploy):
    (old := hourly(deploy("old"), max_runs=1)).register()
    burst(old.mq)
    (new := hourly(deploy("new"), max_runs=1)).register()
    assert (new.info().over, new.info().runs) == (True, 1)


async def test_schedule_that_waits_for_its_run_counts_its_interval_from_the_move(deploy):
    old, new = hourly(deploy("old"), after_end=True), hourly(deploy("new"), after_end=True)

    async def waits():
        return (await old.ainfo()).waits_for

    await old.aregister()
    async with Pump(old.mq.connection_factory(), "old"):
        await until(waits)
    last_run = (await old.ainfo()).last_run
    assert 3_600 <= ((await new.aregister()).next_run - last_run).total_seconds() < 3_900


async def test_run_that_waits_for_the_previous_one_stays_due(deploy):
    old, new = (deploy(queue).cron("* * * * * *", name="often", overlap="wait") for queue in ("old", "new"))

    async def waits():
        return (await old.ainfo()).waits_for

    await old.aregister()
    async with Pump(old.mq.connection_factory(), "old"):
        await until(waits)
    before = (await old.ainfo()).next_slot
    await new.aregister()
    assert (await new.ainfo()).next_slot == before


@KINDS
async def test_overdue_run_happens_once_at_whatever_step_the_workers_fire(deploy, server, timing):
    old, new = deploy("old"), deploy("new")
    async with await aconnect(server.url) as conn:

        async def fire():
            for queue in ("old", "new"):
                await ScheduleRunner(queue).fire(conn, await conn.run(clock()))

        for taken in count():
            await hourly(old, f"n{taken}", **timing).aregister()
            moving = steps(hourly(new, f"n{taken}", **timing))
            done = sum(islice(moving, taken))
            await fire()
            list(moving)
            await fire()
            with server.client() as raw:
                assert sum(raw.execute("ZCARD", keys(queue).pending) for queue in ("old", "new")) == taken + 1
            if done < taken:
                break


@pytest.mark.parametrize("paused", [False, True])
@KINDS
def test_move_that_is_killed_at_any_step_is_completed_by_either_version(deploy, timing, paused):
    old, new = deploy("old"), deploy("new")
    for then in (old, new):
        for taken in count():
            (first := hourly(old, first_in=600, **timing)).register()
            if paused:
                first.pause()
            before = state(first)
            done = sum(islice(steps(hourly(new, **timing)), taken))
            (last := hourly(then, **timing)).register()
            assert state(last) == before
            hourly(new, **timing).register()
            assert queues_of(new) == ["new"]
            hourly(new).cancel()
            if done < taken:
                break


@pytest.mark.parametrize("queues", ["new new", "old new", "old new new", "old old new"])
def test_racing_registrations_leave_one_schedule_after_the_next_one(deploy, queues):
    versions = {queue: hourly(deploy(queue)) for queue in ("old", "new")}
    for seed in range(120):
        random = Random(seed)
        versions["new"].register(), versions["old"].register()
        racing = [steps(versions[queue]) for queue in queues.split()]
        while racing:
            if not sum(islice(racer := random.choice(racing), random.choice((1, 1, 2, 4)))):
                racing.remove(racer)
        assert versions["new"].mq.schedules(), seed
        versions["new"].register()
        assert [info.queue for info in versions["new"].mq.schedules()] == ["new"], seed


@KINDS
def test_schedule_that_old_code_registers_again_is_deleted_by_the_next_registration(deploy, timing):
    old, new = hourly(deploy("old", queues=[]), **timing), hourly(job := deploy("new"), **timing)
    old.register(), new.register(), new.pause(), new.resume(), old.register()
    assert queues_of(job) == ["new", "old"]
    new.register()
    assert queues_of(job) == ["new"]


@pytest.mark.parametrize("case", ["another job", "another name", "not the app's queue", "new one placed", "declared"])
def test_schedule_in_another_queue_stays_if(case, deploy):
    old = deploy("old", name="other" if case == "another job" else "report", schedule=Every(hours=1, name="declared"))
    kept = hourly(old, "declared" if case == "declared" else "hourly")
    old.mq.run(sync(old.mq, ["old"])) if case == "declared" else kept.register()
    new = deploy("new", queues=[] if case == "not the app's queue" else ["old"])
    name = "daily" if case == "another name" else kept.name
    assert (
        hourly(new.options(queue="new") if case == "new one placed" else new, name).register().verdict == "registered"
    )
    assert kept.info().next_run


@KINDS
def test_schedule_stays_only_while_options_place_it(deploy, timing):
    old, new = deploy("old"), deploy("new")
    hourly(old, **timing).register()
    assert hourly(old.options(queue="old"), **timing).register().verdict == "unchanged"
    hourly(new, **timing).register()
    assert queues_of(new) == ["new", "old"]
    hourly(new).cancel()
    hourly(old, **timing).register()
    hourly(new, **timing).register()
    assert queues_of(new) == ["new"]


def test_schedule_that_is_already_in_two_queues_stays_in_both(deploy):
    hourly(deploy("old", queues=[])).register()
    hourly(deploy("new", queues=[])).register()
    hourly(job := deploy("new")).register()
    assert queues_of(job) == ["new", "old"]


def test_moved_schedule_is_looked_for_only_where_it_came_from(deploy):
    job = deploy("new", queues=["old", "third"])
    hourly(deploy("old")).register(), hourly(job).register()
    hourly(deploy("third", queues=[])).register(), hourly(job).register()
    assert queues_of(job) == ["new", "third"]


def test_only_a_new_or_moved_schedule_is_looked_for_in_other_queues(deploy):
    schedule = hourly(deploy("new"))
    assert [sum(steps(schedule)) for _ in range(2)] == [3, 1]


@pytest.mark.leaves_unsound("a schedule's record is damaged")
def test_unreadable_old_schedule_does_not_fail_the_registration(deploy, server):
    deploy("old").cron("@daily", name="hourly").register()
    with server.client() as raw:
        assert raw.execute("DEL", keys("old").cron_record("hourly"))
    assert hourly(deploy("new")).register().verdict == "registered"


def test_queue_that_could_not_be_read_is_cleared_by_a_later_registration(deploy, start_server):
    server = start_server()
    (old := hourly(deploy("old", url=server.url))).register()
    with server.client() as raw:
        raw.execute("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~{emq}:*", "~emq:{new}:*")
    limited = hourly(deploy("new", url=server.url.replace("//", "//limited:secret@")))
    assert [limited.register().verdict for _ in range(2)] == ["registered", "unchanged"]
    hourly(deploy("new", url=server.url)).register()
    assert old.info() is None


def test_schedule_moves_between_the_primaries_of_a_cluster(deploy, cluster):
    queues = [cluster.queue_on(primary) for primary in cluster.primaries]
    jobs = [deploy(queue, url=cluster.url, queues=queues) for queue in queues]
    (first := hourly(jobs[0], first_in=600, overlap="skip", paused=True)).register()
    before = state(first)
    for job in (*jobs[1:], jobs[0]):
        (moved := hourly(job, overlap="skip")).register()
        assert (state(moved), queues_of(job)) == (before, [job.queue])
    first.cancel()


@pytest.mark.slow
def test_registration_does_not_wait_for_another_queue_whose_primary_is_down(deploy, start_cluster):
    cluster = start_cluster()
    down = next(node for node in cluster.primaries[1:] if node is not cluster.primary_of("emq"))
    old, new = cluster.queue_on(down), cluster.queue_on(cluster.primary_of("emq"))
    job = deploy(new, url=cluster.url, queues=[old], default_queue=new, patience=3600)
    down.kill9()
    assert hourly(job).register().verdict == "registered"
