"""A schedule that is deleted from the code rests, but a worker stops only the schedules of its own program."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack
from itertools import count

import pytest

from echomq import Cron, EchoMQ, Every
from echomq.protocol.discovery import clock
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.wire import aconnect
from support.apps import live_worker
from support.schedule_deploys import Deployment, Live, start
from support.servers import wait_until

APP = "from echomq import Cron, EchoMQ\nmq = EchoMQ()\n"
IMPORTS = "from echomq import Cron\nfrom shop import mq\n"
YEARLY = 'schedule=Cron("@yearly")'


def job(name, options=""):
    return f"@mq.job({options})\ndef {name}() -> None: ...\n"


@pytest.fixture
def site(server):
    with ExitStack() as stack:
        yield Deployment(server, stack)


@pytest.fixture
def release(server, tmp_path):
    """Returns a function that runs a burst worker of these source files, and returns the schedules with a next run."""
    folders = (tmp_path / str(number) for number in count())

    def run(module, files):
        folder = next(folders)
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        command = [sys.executable, "-m", "echomq", "worker", f"{module}:mq", "--burst"]
        subprocess.run(command, cwd=folder, env=os.environ | {"ECHOMQ_URL": server.url}, check=True, timeout=120)
        return sorted(info.name for info in mq.inspect.schedules("default") if info.next_run)

    with EchoMQ(server.url) as mq:
        yield run


@pytest.mark.slow
def test_schedule_rests_if_it_or_its_job_or_module_is_deleted_and_a_rollback_resumes_it(release):
    new = {"shop/__init__.py": APP, "shop/tasks.py": IMPORTS + job("kept", YEARLY) + job("plain")}
    tasks = IMPORTS + job("kept", YEARLY) + job("plain", YEARLY) + job("gone", YEARLY) + "import shop.old.reports"
    old = new | {"shop/tasks.py": tasks, "shop/old/reports.py": IMPORTS + job("report", f"name='report', {YEARLY}")}
    everything = ["report", "shop.tasks.gone", "shop.tasks.kept", "shop.tasks.plain"]
    assert [release("shop.tasks", files) for files in (old, new, old)] == [everything, ["shop.tasks.kept"], everything]


@pytest.mark.slow
def test_schedule_of_a_module_that_the_worker_does_not_import_keeps_its_next_run(release):
    files = {
        "shop/__init__.py": APP,
        "shop/mail.py": IMPORTS + job("send"),
        "shop/reports.py": IMPORTS + "import shop.mail\n" + job("report", f"name='report', {YEARLY}"),
    }
    assert [release(module, files) for module in ("shop.reports", "shop.mail")] == [["report"]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("module", ["tasks", "billing"])
def test_schedule_of_another_program_keeps_its_next_run(release, module):
    release("tasks", {"tasks.py": APP + job("sync", YEARLY)})
    assert release(module, {f"{module}.py": APP + job("bill")}) == ["tasks.sync"]


def test_schedule_of_another_package_keeps_running_although_the_worker_knows_its_job(site):
    namespace = {"__name__": "billing"}
    exec("def report() -> None: ...", namespace)
    with EchoMQ(site.url) as other:
        other.job(name="report", queue="a", schedule=Every(hours=1))(namespace["report"])
        start(other)
    start(site.version("a", []))
    assert list(site.firing()) == ["a/report"]


def test_deleted_schedule_rests_once_the_old_workers_have_stopped_and_keeps_its_state(site):
    site.begin_with(old_code := site.version("a"))
    (before,) = old_code.schedules()
    old, new = Live(old_code), Live(site.version("a", []))
    new.check()
    assert site.firing() == {"a/n": b"7"}
    old.stop(), new.check()
    assert (site.firing(), new.sync.leftovers, new.sync.report.removed) == ({}, [], ())
    start(old_code)
    assert [(each.next_run, each.runs) for each in old_code.schedules()] == [(before.next_run, 7)]


def test_schedule_that_has_moved_before_rests_when_it_is_deleted(site):
    site.begin_with(site.version("a"))
    start(site.version("b"))
    start(site.version("b", []))
    assert site.firing() == {}


def test_resting_schedule_is_not_stopped_again(site, caplog):
    caplog.set_level("INFO")
    site.begin_with(site.version("a"))
    start(new := site.version("a", [])), start(new)
    assert caplog.text.count("stopped the schedule n of queue a, because no live worker declares it") == 1


@pytest.mark.parametrize("source", ["", "the same"])
@pytest.mark.parametrize("is_stored", [False, True])
def test_moved_schedule_runs_in_its_old_queue_until_the_new_one_has_taken_over(site, source, is_stored):
    site.begin_with(old_code := site.version("a", source=source))
    new = site.version("b", queues=["a"], source=source)
    if is_stored:  # the new queue's worker stopped while it waited for the old code
        old = Live(old_code)
        start(site.version("b"))
        old.stop()
    in_old_queue = Live(new, queues=["a"])
    in_old_queue.check()
    assert site.firing() == {"a/n": b"7"}
    Live(new, queues=["b"]), in_old_queue.check()
    assert site.firing() == {"b/n": b"7"}


async def fire_all(site, worker):
    """Fire the due schedules of queue `a` as this worker does, and return how many jobs are pending."""
    runner = ScheduleRunner("a", who=worker.who)
    async with await aconnect(site.url) as conn:
        while True:
            now_ms = await conn.run(clock())
            if not await runner.fire(conn, now_ms) + await runner.fire_simultaneous(conn, now_ms):
                return site.raw.execute("ZCARD", "emq:{a}:pending")


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("many", [1, 450], ids=["one", "simultaneous"])
async def test_canarys_schedules_fire_only_while_it_is_alive(site, many, is_stopped):
    stable = Live(site.version("a", []))
    canary = Live(site.version("a", [Every(hours=1, name=f"n{number}") for number in range(many)]))
    for number in range(many):
        site.raw.execute("ZADD", "emq:{a}:cron", 1_000, f"n{number}")
    canary.stop() if is_stopped else canary.beat()
    assert await fire_all(site, stable) == (0 if is_stopped else many)
    assert len(site.firing()) == (0 if is_stopped else many)


async def test_no_firing_is_prepared_for_a_schedule_that_the_worker_does_not_declare(site):
    schedules = [Cron("* * * * * *", name=f"n{number}") for number in range(60)]
    stable, canary = Live(site.version("a", [])), Live(site.version("a", schedules))
    async with await aconnect(site.url) as conn:
        before_ms = int(float(site.raw.execute("ZSCORE", "emq:{a}:plans", "n0"))) - 1
        for name in (f"n{number}" for number in range(60)):
            site.raw.execute("HSET", f"emq:{{a}}:plans:{name}", "slot_ms", before_ms + 1)
            site.raw.execute("ZADD", "emq:{a}:plans", before_ms + 1, name)
        for worker in (stable, canary):
            prepared = ScheduleRunner("a", who=worker.who).prepared
            while await prepared.step(conn, before_ms):
                pass
            assert prepared.is_due(before_ms + 1) == (worker is canary)


async def test_job_that_is_imported_after_the_start_does_not_stop_its_schedule(site):
    worker = Live(mq := site.version("a", [], "other"))
    start(site.version("a"))
    mq.job(name="report", queue="a", schedule=Every(hours=1, name="n"))(lambda: None)
    assert await fire_all(site, worker) == 1


@pytest.mark.parametrize("kind", ["server", "cluster"])
def test_running_worker_stops_a_canarys_schedule(request, queue, kind):
    url = request.getfixturevalue(kind).url
    with EchoMQ(url, default_queue=queue) as stable, EchoMQ(url, default_queue=queue) as canary:
        stable.job(name="purge")(lambda: None)
        canary.job(name="purge", schedule=Every(milliseconds=50))(lambda: None)
        with live_worker(stable):
            with live_worker(canary):
                wait_until(lambda: stable.schedule("purge").info().runs > 2)
            wait_until(lambda: stable.schedule("purge").info().resting)
