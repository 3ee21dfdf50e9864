"""The async queries of plain jobs share one connection, which is replaced once it has broken, and only then."""

import json

import pytest

from support.subprocesses import forked_python

START = """
import asyncio, functools, json, os, threading
import django, psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import OperationalError, connection
from echomq import Depends, EchoMQ, Middleware, Worker, current_job

database = json.loads(os.environ["DATABASE"])
settings.configure(DATABASES={"default": database})
django.setup()
mq = EchoMQ(default_queue=os.environ["QUEUE"], max_attempts=1)

@sync_to_async
def query(sql="select 1"):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        with open("backends", "a") as file:
            print(connection.connection.info.backend_pid, file=file)

def drop_connections():
    with psycopg.connect(host=database["HOST"], user=database["USER"], dbname="postgres") as other:
        others = "select pg_terminate_backend(pid, 30000) from pg_stat_activity where datname = %s"
        other.execute(others, [database["NAME"]])

def run(*steps, concurrency=1):
    worker = Worker(mq, concurrency=concurrency)
    serving = threading.Thread(target=worker.run, daemon=True)
    serving.start()
    for step in steps:
        if step is drop_connections:
            step()
        else:
            job = step.enqueue()
            try:
                job.get(40)
            except Exception:
                assert job.state() == "dead"
    worker.stop()
    serving.join()
"""

JOBS = {
    "asyncio.run": "@mq.job\ndef work(): asyncio.run(query())",
    "process": "@mq.job(process=True)\ndef work(): asyncio.run(query())",
    "returned coroutine": "@mq.job\ndef work(): return query()",
    "dependency": "async def ask(): await query()\n@mq.job\ndef work(_=Depends(ask)): ...",
    "after hook": """
@mq.middleware
class Audit(Middleware):
    async def after(self, job, result): await query()
@mq.job
def work(): ...
""",
    "wrapped error in a task group": """
async def both():
    async with asyncio.TaskGroup() as group:
        group.create_task(query())
@mq.job
def work():
    try:
        asyncio.run(both())
    except Exception:
        raise LookupError from None
""",
    "batch": "@mq.batch(size=1, queue=os.environ['QUEUE'])\ndef many(items): asyncio.run(query())\nwork = many.s(0)",
}


@pytest.fixture
def backends(server, queue, tmp_path, postgres):
    """Runs a program, and returns the database process that answered each query that succeeded."""

    def backends(program, steps, **database):
        (tmp_path / "tasks.py").write_text(f"{START}{program}\nif __name__ == '__main__':\n    run({steps})")
        environment = {"ECHOMQ_URL": server.url, "QUEUE": queue, "DATABASE": json.dumps(postgres.django | database)}
        done = forked_python("tasks.py", folder=tmp_path, **environment)
        assert done.returncode == 0, done.stderr
        return (tmp_path / "backends").read_text().split()

    return backends


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS)
def test_dropped_connection_fails_one_job_and_is_replaced(backends, job):
    old, also_old, new, also_new = backends(JOBS[job], "work, work, drop_connections, work, work, work")
    assert old == also_old != new == also_new


@pytest.mark.slow
def test_dropped_connection_returns_to_its_pool(backends):
    pool = {"pool": {"min_size": 1, "max_size": 1}}
    old, new = backends(JOBS["asyncio.run"], "work, drop_connections, work, work", OPTIONS=pool)
    assert old != new


@pytest.mark.slow
def test_working_connection_stays_open_after_an_operational_error(backends):
    cancelled = """
@mq.job
def cancelled(): asyncio.run(query("select pg_cancel_backend(pg_backend_pid()), pg_sleep(30)"))
"""
    before, after = backends(JOBS["asyncio.run"] + cancelled, "work, cancelled, work")
    assert before == after


@pytest.mark.slow
def test_connection_stays_open_while_another_job_has_a_transaction_on_it(backends):
    program = """
from contextlib import suppress
from django.db import DataError, transaction
from echomq import JobFailed

def in_shared_thread(function, *arguments):
    return asyncio.run(sync_to_async(function)(*arguments))

@mq.job
def fails(): raise OperationalError

@mq.job
def recovers():
    atomic = transaction.atomic()
    in_shared_thread(atomic.__enter__)
    asyncio.run(query("create table orders ()"))
    savepoint = in_shared_thread(transaction.savepoint)
    with suppress(DataError):
        asyncio.run(query("select 1 / 0"))  # until the rollback, every query fails, so the connection looks broken
    with suppress(JobFailed):
        fails.enqueue().get(40)
    in_shared_thread(transaction.savepoint_rollback, savepoint)
    in_shared_thread(atomic.__exit__, None, None, None)
    asyncio.run(query("select from orders"))
"""
    in_transaction, *after_commit = backends(program, "recovers, concurrency=2")
    assert after_commit == [in_transaction]


@pytest.mark.slow
def test_fork_can_make_async_queries_after_the_check_has_started_the_shared_thread(backends):
    program = """
import multiprocessing

@mq.job
def fails(): raise OperationalError

@mq.job
def forks():
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(query()), daemon=True)
    child.start()
    child.join(30)
"""
    assert len(backends(program, "fails, forks")) == 1
