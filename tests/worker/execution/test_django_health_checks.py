"""A connection that the database has dropped fails no job, and a connection that works is not replaced."""

import json

import pytest

from support.subprocesses import forked_python

START = """
import asyncio, functools, json, os, threading
import django, psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from echomq import Depends, EchoMQ, Middleware, Worker, current_job

database = json.loads(os.environ["DATABASE"])
settings.configure(DATABASES={"default": database})
django.setup()
mq = EchoMQ(default_queue=os.environ["QUEUE"], max_attempts=1)

def plain_query(sql="select 1"):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        with open("backends", "a") as file:
            print(connection.connection.info.backend_pid, file=file)

query = sync_to_async(plain_query)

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
    "plain": "@mq.job\ndef work(): plain_query()",
    "plain in a process": "@mq.job(process=True)\ndef work(): plain_query()",
    "plain batch": "@mq.batch(size=1, queue=os.environ['QUEUE'])\ndef many(items): plain_query()\nwork = many.s(0)",
    "to_thread": """
from concurrent.futures import ThreadPoolExecutor
mq.on_startup(lambda: asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1)))
@mq.job
async def work(): await asyncio.to_thread(plain_query)
""",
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
    "hook of a batch's job": """
@mq.middleware
class Audit(Middleware):
    async def before(self, job): await query()
@mq.batch(size=1, queue=os.environ["QUEUE"])
def many(items): ...
work = many.s(0)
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
def test_kept_connection_that_was_dropped_is_replaced_before_the_next_job_uses_it(backends, job):
    steps = "work, work, drop_connections, work, work"
    old, also_old, new, also_new = backends(JOBS[job], steps, CONN_MAX_AGE=None)
    assert old == also_old != new == also_new


@pytest.mark.slow
def test_dropped_connection_that_a_job_process_has_opened_at_import_is_replaced(backends):
    program = """
@mq.job(process=True)
def idle(): ...
if __name__ != "__main__":
    plain_query()
"""
    steps = "idle, drop_connections, work"
    at_import, new = backends(program + JOBS["plain in a process"], steps, CONN_MAX_AGE=None)
    assert at_import != new


@pytest.mark.slow
def test_dropped_connection_of_a_startup_hook_is_replaced_for_later_hooks(backends):
    program = """
@mq.on_startup
async def start(): await query()
@mq.on_shutdown
async def stop(): await query()
@mq.job
def idle(): ...
"""
    old, new = backends(program, "idle, drop_connections")
    assert old != new


@pytest.mark.slow
def test_dropped_connection_of_the_shared_thread_returns_to_its_pool(backends):
    pool = {"pool": {"min_size": 1, "max_size": 1}}
    old, new = backends(JOBS["asyncio.run"], "work, drop_connections, work", OPTIONS=pool)
    assert old != new


FILL = """
def fill():
    plain_query()
    connection.close()
    connection.pool.wait()
"""
POOLS = {
    "made by a job": "fills = mq.job(fill)\n" + JOBS["plain"],
    "made at import": "fill()\nfills = mq.job(name='idle')(lambda: None)\n" + JOBS["plain"],
    "async": "fills = mq.job(fill)\n@mq.job\nasync def work(): await query()",
    "process": "fills = mq.job(process=True)(fill)\n" + JOBS["plain in a process"],
}


@pytest.mark.slow
@pytest.mark.parametrize("pool", POOLS)
def test_single_job_gets_a_connection_from_a_pool_of_ten_dropped_ones(backends, pool):
    old, new = backends(FILL + POOLS[pool], "fills, drop_connections, work", OPTIONS={"pool": {"min_size": 10}})
    assert old != new


@pytest.mark.slow
def test_pool_keeps_its_own_check_however_many_connections_it_hands_out(backends):
    program = """
def check(raw):
    with open("backends", "a") as file:
        print("checked", file=file)
connection.settings_dict["OPTIONS"]["pool"] = {"min_size": 1, "check": check}

@mq.job
def work():
    for _ in range(1200):  # more than the recursion limit
        connection.ensure_connection()
        connection.close()
"""
    assert backends(program, "work") == ["checked"] * 1200


@pytest.mark.slow
def test_job_checks_a_connection_only_once_and_only_if_it_queries(backends):
    program = """
from django.db.backends.postgresql.base import DatabaseWrapper

def is_usable(self):
    with open("backends", "a") as file:
        print("checked", file=file)
    return True
DatabaseWrapper.is_usable = is_usable

@mq.job
def idle(): ...

@mq.job
def work():
    for _ in range(2):
        connection.cursor()
        asyncio.run(sync_to_async(lambda: connection.cursor())())
"""
    assert backends(program, "work, idle, work, idle", CONN_MAX_AGE=None) == ["checked"] * 2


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
def fails(): asyncio.run(query())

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
