"""`register()` warns if the same schedule still runs in another of the app's queues."""

from __future__ import annotations

import zlib
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from echomq import EchoMQ
from echomq.protocol.keys import keys
from echomq.runtime import Pump
from support.consumer_scene import until

ZIP = SimpleNamespace(name="zip", encode=zlib.compress, decode=zlib.decompress)


@pytest.fixture
def deploy(server):
    """Returns a function that creates an app, and returns its job `report` in this queue."""

    def start(queue, *, url=server.url, name="report", aliases=(), **settings):
        mq = apps.enter_context(EchoMQ(url, **{"queues": ["old"]} | settings))
        return mq.job(name=name, queue=queue, aliases=aliases)(lambda: None)

    with ExitStack() as apps:
        yield start


def hourly(job, name="hourly", **timing):
    return job.every(hours=1, name=name, **timing)


def warnings(caplog):
    return [message for message in caplog.messages if "runs twice" in message]


@pytest.mark.parametrize("settings", [{}, {"codec": ZIP}, {"prefix": "shop-"}], ids=["plain", "codec", "prefix"])
def test_moved_job_warns_until_the_advised_call_has_removed_the_old_schedule(deploy, caplog, settings):
    hourly(deploy("old", **settings)).register()
    moved = deploy("new", **settings)
    hourly(moved).register()
    [warning] = warnings(caplog)
    assert all(word in warning for word in ("'hourly'", "'report'", "new'", "old'"))

    hourly(deploy("new", **settings)).register()
    assert len(warnings(caplog)) == 2

    assert eval(warning.split("as with ")[1].split(". If")[0], {"mq": moved.mq})
    hourly(deploy("new", **settings)).register()
    assert len(warnings(caplog)) == 2
    assert hourly(moved).info().next_run


async def test_async_registration_warns_and_returns_its_result(deploy, caplog):
    await hourly(deploy("old")).aregister()
    assert (await hourly(deploy("new")).aregister()).verdict == "registered"
    assert len(warnings(caplog)) == 1


def test_job_that_has_left_the_default_queue_warns(deploy, caplog):
    hourly(deploy("default", queues=[])).register()
    hourly(deploy("new", queues=[])).register()
    assert len(warnings(caplog)) == 1


def test_job_that_was_also_renamed_is_recognised_by_its_alias(deploy, caplog):
    hourly(deploy("old")).register()
    hourly(deploy("new", name="summary", aliases=["report"])).register()
    assert len(warnings(caplog)) == 1


async def test_old_schedule_that_waits_for_its_previous_run_warns(deploy, caplog):
    old = hourly(deploy("old"), after_end=True)

    async def waits():
        return (await old.ainfo()).waits_for

    await old.aregister()
    async with Pump(old.mq.connection_factory(), "old"):
        await until(waits)
    await hourly(deploy("new")).aregister()
    assert len(warnings(caplog)) == 1


@pytest.mark.parametrize("case", ["paused", "another job", "another name", "not the app's queue", "options(queue=)"])
def test_no_warning_for(case, deploy, caplog):
    old = deploy("old", name="other" if case == "another job" else "report")
    hourly(old, "daily" if case == "another name" else "hourly").register()
    if case == "paused":
        hourly(old).pause()
    new = deploy("new", queues=[] if case == "not the app's queue" else ["old"])
    hourly(new.options(queue="new") if case == "options(queue=)" else new).register()
    assert warnings(caplog) == []


@pytest.mark.leaves_unsound("a schedule's record is damaged")
def test_unreadable_old_schedule_does_not_fail_the_registration(deploy, server, caplog):
    deploy("old").cron("@daily", name="hourly").register()
    with server.client() as raw:
        assert raw.execute("DEL", keys("old").cron_record("hourly"))
    assert hourly(deploy("new")).register().verdict == "registered"
    assert warnings(caplog) == []


def test_only_the_first_registration_of_each_job_looks(deploy, server, caplog):
    old, new = deploy("old"), deploy("new")
    for name in ("first", "second"):
        hourly(old, name).register()
        hourly(new, name).register()
    assert len(warnings(caplog)) == 1

    hourly(old.mq.job(name="other", queue="old")(lambda: None), "third").register()
    hourly(new.mq.job(name="other", queue="new")(lambda: None), "third").register()
    assert len(warnings(caplog)) == 2


def test_user_who_may_not_read_another_queue_registers_and_is_warned_of_the_rest(deploy, start_server, caplog):
    server = start_server()
    hourly(deploy("old", url=server.url)).register()
    with server.client() as raw:
        raw.execute("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~{emq}:*", "~emq:{new}:*", "~emq:{old}:*")
    new = deploy("new", url=server.url.replace("//", "//limited:secret@"), queues=["forbidden", "old"])
    assert hourly(new).register().verdict == "registered"
    assert len(warnings(caplog)) == 1


@pytest.mark.slow
def test_registration_does_not_wait_for_another_queue_whose_primary_is_down(deploy, start_cluster):
    cluster = start_cluster()
    down = next(node for node in cluster.primaries[1:] if node is not cluster.primary_of("emq"))
    old, new = cluster.queue_on(down), cluster.queue_on(cluster.primary_of("emq"))
    job = deploy(new, url=cluster.url, queues=[old], default_queue=new, patience=3600)
    down.kill9()
    assert hourly(job).register().verdict == "registered"
