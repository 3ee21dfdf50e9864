"""`manage.py echomq_worker` replaces dropped connections, and an async run's connections work with its sends.

`test_django_health_checks.py` and `test_django_run_connections.py` in `tests/worker/execution` have the other cases.
"""

from __future__ import annotations

import json
import signal
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.app_fixtures import with_and_without_preload  # noqa: F401
from support.postgres import Database
from support.servers import Server
from support.subprocesses import Process, python

MANAGE = str(Path(__file__).with_name("django_project") / "manage.py")
WORKER = (MANAGE, "echomq_worker")
DROP = """
select pg_terminate_backend(pid, 30000) from pg_stat_activity
where datname = current_database() and pid <> pg_backend_pid()
"""


@pytest.fixture(autouse=True, params=[{"CONN_MAX_AGE": None}, {"OPTIONS": {"pool": True}}], ids=["kept", "pooled"])
def project(
    request: pytest.FixtureRequest, server: Server, postgres: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    monkeypatch.setenv("SERVER", server.url)
    monkeypatch.setenv("DATABASE", json.dumps(postgres.django | request.param))


@pytest.mark.usefixtures("with_and_without_preload")
def test_no_task_fails_on_a_dropped_connection(server: Server, postgres: Database, tmp_path: Path) -> None:
    tasks = """
from asgiref.sync import sync_to_async
from shop.framework import task
from shop.tasks import _database_process

_database_process()

@task
def in_thread(): return _database_process()

@task
async def on_loop(): return await sync_to_async(_database_process)()

@task(process=True)
def in_process(): return _database_process()
"""
    worker = Process(tmp_path, tasks, server, "", "--concurrency=1", "--import=tasks", command=WORKER)
    with closing(worker), EchoMQ(server.url) as mq:
        for name in ("in_thread", "on_loop", "in_process"):
            task = mq.remote(f"tasks.{name}")
            before = task.enqueue().get(40)
            postgres.sql(DROP)
            assert task.enqueue().get(40) != before
        assert "W001" not in worker.log


def test_outbox_sweep_does_not_fail_on_a_dropped_connection(
    server: Server, postgres: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MORE_SETTINGS", 'TASKS["default"]["OPTIONS"]["outbox"] = True')
    assert python(MANAGE, "migrate", "echomq").returncode == 0
    tasks = f"""
import psycopg
from echomq.django import mq
from echomq.worker.lifecycle import periodic_tasks

periodic_tasks.INTERVAL_S = 0.01
sweep = mq.internal_periodic_tasks.pop()

def sweep_and_drop():
    sweep()
    with psycopg.connect({postgres.url.replace("+psycopg", "")!r}) as other:
        other.execute({DROP!r})
    print("dropped", flush=True)

mq.internal_periodic_tasks.append(sweep_and_drop)
"""
    with closing(Process(tmp_path, tasks, server, "", "--import=tasks", command=WORKER)) as worker:
        worker.expect("dropped")
        worker.expect("dropped")
        worker.signal(signal.SIGTERM)
        worker.wait()
        assert "outbox" not in worker.log


def test_async_job_sends_from_its_loop_and_from_its_atomic_blocks(server: Server, tmp_path: Path) -> None:
    tasks = """
from asgiref.sync import sync_to_async
from django.db import transaction
from echomq.django import mq
from shop.framework import task
from shop.tasks import _database_process

@task(queue_name="idle")
def as_task(): ...

@mq.job(queue="idle")
def as_job(): ...

def send():
    return [as_task.enqueue().id, as_job.enqueue().id]

@transaction.atomic
def roll_back():
    _database_process()
    ids = send()
    transaction.set_rollback(True)
    return ids

@mq.job(name="sends", max_attempts=1)
async def sends() -> list[list[str]]:
    return [await sync_to_async(roll_back)(), [*send(), (await as_job.aenqueue()).id]]
"""
    worker = Process(tmp_path, tasks, server, "", "--import=tasks", "--queue=default", command=WORKER)
    with closing(worker), EchoMQ(server.url) as mq:
        rolled_back, sent = mq.remote("sends").enqueue().get(40)
        assert {mq.handle(each, queue="idle").state().value for each in rolled_back} == {"absent"}
        assert {mq.handle(each, queue="idle").state().value for each in sent} == {"pending"}
