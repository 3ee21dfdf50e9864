"""An async run's hooks, dependencies and queries share one connection object for each database."""

import json
import os
from pathlib import Path

import pytest

from support.subprocesses import SOURCE, forked_python

TESTS = str(Path(__file__).parents[2])

START = """
import asyncio, contextlib, json, os, threading
import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import close_old_connections, connection, connections, transaction
from django.db.backends.signals import connection_created
from echomq import Depends, EchoMQ, Worker, current_job

sqlite = {"ENGINE": "django.db.backends.sqlite3", "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": sqlite | {"NAME": "db"}, "other": sqlite | {"NAME": "other"}})
django.setup()
mq = EchoMQ(default_queue=os.environ["QUEUE"], max_attempts=1)
opened, seen = [], []
connection_created.connect(lambda connection, **_: opened.append(connection), weak=False)

def in_schema(name):
    '''Keeps a schema on the connection object, as django-tenants does.'''
    return connection.execute_wrapper(lambda execute, sql, *more: execute(sql.replace("public", name), *more))

def schema():
    return connection.cursor().execute("select 'public'").fetchone()[0]

def tenant():
    return current_job().meta["schema"]

def results(*calls, **options):
    jobs = [call.enqueue() for call in calls]
    Worker(mq, burst=True, **options).run()
    return [job.get() if job.state() == "completed" else job.state().value for job in jobs]

def still_open():
    return sum(each.connection is not None for each in opened)

def show(*values):
    print(json.dumps(values))
"""

WORK = """
@mq.job
async def work() -> str:
    return await sync_to_async(schema)()
"""
SETTERS = {
    "around": "@mq.middleware\nclass Tenant:\n    def around(self, job): return in_schema(tenant())" + WORK,
    "aaround": """
@mq.middleware
class Tenant:
    async def aaround(self, job):
        with in_schema(tenant()):
            yield
"""
    + WORK,
    "before": """
@mq.middleware
class Tenant:
    def before(self, job):
        seen.append(block := in_schema(tenant()))
        block.__enter__()
"""
    + WORK,
    "dependency": """
def in_tenant():
    with in_schema(tenant()):
        yield
@mq.job
async def work(_=Depends(in_tenant)) -> str:
    return await sync_to_async(schema)()
""",
    "child task": """
async def enter():
    seen.append(block := in_schema(tenant()))
    block.__enter__()
@mq.job
async def work() -> str:
    await asyncio.create_task(enter())
    return await sync_to_async(schema)()
""",
}


@pytest.fixture
def run(server, queue, tmp_path):
    def run(program, **environment):
        (tmp_path / "tasks.py").write_text(START + program)
        done = forked_python("tasks.py", folder=tmp_path, ECHOMQ_URL=server.url, QUEUE=queue, **environment)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


@pytest.mark.table
@pytest.mark.parametrize("setter", SETTERS)
def test_state_on_the_connection_reaches_the_queries_of_its_own_run(run, setter):
    program = """
together, alone = threading.Barrier(3, timeout=30), schema
def schema():
    together.wait()
    return alone()

async def main():
    connection.vendor  # the jobs inherit the loop's object, as after an import of models there
    await Worker(mq, burst=True).serve()

jobs = [work.options(meta={"schema": name}).enqueue() for name in "abc"]
asyncio.run(main())
show([job.get() for job in jobs], len(opened), still_open())
"""
    assert run(SETTERS[setter] + program) == [["a", "b", "c"], 3, 0]


@pytest.mark.slow
@pytest.mark.parametrize("setter", ["around", "before"])
def test_state_on_the_connection_reaches_the_queries_in_eager_mode(run, setter):
    program = """
async def view():
    return await sync_to_async(lambda: work.options(meta={"schema": "a"}).enqueue().get())()
with mq.eager():
    show(async_to_sync(view)(), still_open())
"""
    assert run(SETTERS[setter] + program) == ["a", 0]


@pytest.mark.slow
def test_drain_lends_its_connection_to_hooks_and_queries(run):
    program = """
@mq.middleware
class Tenant:
    def around(self, job): return in_schema("a")
    def before(self, job): transaction.on_commit(lambda: seen.append("committed"))
    def after(self, job, result): seen.append(schema())

with mq.testing(), transaction.atomic():
    job = work.enqueue()
    mq.drain_blocking()
    show(job.get(), seen, schema(), len(opened))
"""
    assert run(WORK + program) == ["a", ["committed", "a"], "public", 1]


@pytest.mark.slow
def test_run_creates_objects_and_a_thread_only_when_it_uses_them(run):
    program = """
created, create = [], connections.create_connection
connections.create_connection = lambda alias: created.append(alias) or create(alias)
start = threading.Thread.start
threading.Thread.start = lambda thread: seen.append(thread.name) or start(thread)

@mq.job
async def idle() -> int:
    return len(connections.all(initialized_only=True))

@mq.job
async def looks() -> str:
    return connections["other"].vendor

@mq.job
async def fails():
    raise LookupError(connection.vendor)

show(results(idle.s(), looks.s(), fails.s(), concurrency=1), created, [name for name in seen if "Executor" in name])
"""
    assert run(program) == [[0, "sqlite", "dead"], ["other", "default"], []]


@pytest.mark.slow
def test_threads_that_first_use_a_database_at_once_get_one_object(run):
    program = """
both, create = threading.Barrier(2, timeout=30), connections.create_connection
connections.create_connection = lambda alias: (both.wait(), create(alias))[1]

@mq.job
async def work() -> bool:
    in_thread = asyncio.create_task(sync_to_async(lambda: connections["default"])())
    await asyncio.sleep(0)
    return connections["default"] is await in_thread

show(*results(work.s()))
"""
    assert run(program) == [True]


@pytest.mark.slow
def test_connection_that_only_a_plain_hook_has_opened_is_closed_with_the_run(run):
    program = """
@mq.middleware
class Audit:
    def before(self, job): schema()
    def after(self, job, result): schema()

@mq.job
async def idle(): ...

show(results(idle.s()), len(opened), still_open())
"""
    assert run(program) == [[None], 1, 0]


@pytest.mark.slow
def test_run_can_replace_and_delete_its_objects(run):
    program = """
def alias(): return connection.alias

@mq.job
async def work() -> list[str]:
    connections["default"] = connections["other"]
    replaced = await sync_to_async(alias)()
    del connections["default"]
    try:
        connections["missing"]
    except Exception as error:
        return [replaced, await sync_to_async(alias)(), type(error).__name__]

show(*results(work.s()))
"""
    assert run(program) == [["other", "default", "ConnectionDoesNotExist"]]


@pytest.mark.slow
def test_threads_of_to_thread_keep_their_own_objects(run):
    program = """
@mq.job
async def work() -> bool:
    return connections["default"] is await asyncio.to_thread(lambda: connections["default"])

show(*results(work.s()))
"""
    assert run(program) == [False]


@pytest.mark.slow
@pytest.mark.parametrize(("allowed", "on_loop"), [("", 0), ("true", 1)])
def test_loop_has_no_initialized_connection_unless_it_may_query(run, allowed, on_loop):
    program = """
def count(): return len(connections.all(initialized_only=True))

@mq.job
async def work() -> list[int]:
    await sync_to_async(schema)()
    close_old_connections()
    return [await sync_to_async(count)(), count()]

show(*results(work.s()))
"""
    assert run(program, DJANGO_ALLOW_ASYNC_UNSAFE=allowed) == [[1, on_loop]]


@pytest.mark.slow
def test_plain_startup_hook_does_not_close_the_connection_of_an_async_one(run):
    program = """
@mq.on_startup
async def first(): await sync_to_async(schema)()
mq.on_startup(schema)
mq.on_startup(lambda: seen.extend(each.connection is not None for each in opened))
show(results(), seen, still_open())
"""
    assert run(WORK + program) == [[], [True, False], 0]


@pytest.mark.slow
def test_task_that_outlives_its_job_can_query(run):
    program = """
async def audit():
    await ended.wait()
    return await sync_to_async(schema)()

@mq.job
async def work():
    seen.append(await sync_to_async(threading.current_thread)())
    seen.append(asyncio.create_task(audit()))

async def main():
    await Worker(mq, burst=True).serve()
    thread, task = seen
    thread.join()
    ended.set()
    show(await task)

ended = asyncio.Event()
work.enqueue()
asyncio.run(main())
"""
    assert run(program) == ["public"]


INTERRUPTED = """
began, may_go_on = threading.Event(), threading.Event()

def slow():
    began.set()
    may_go_on.wait(30)
    seen.append(schema())

async def fail_during_call():
    seen.append(call := asyncio.create_task(sync_to_async(slow)()))
    await asyncio.to_thread(began.wait, 30)
    seen.remove(call)
    call.cancel()
    asyncio.get_running_loop().call_later(0.1, may_go_on.set)  # a busy machine can only hide a bug
    raise LookupError

async def in_tenant():
    with in_schema("a"):
        yield
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "job",
    [
        "@mq.middleware\nclass Tenant:\n    def around(self, job): return in_schema('a')\n@mq.job\nasync def work():",
        "@mq.job\nasync def work(_=Depends(in_tenant)):",
    ],
    ids=["around", "dependency"],
)
def test_failed_run_keeps_its_schema_until_its_running_call_has_returned(run, job):
    program = f"{INTERRUPTED}{job} await fail_during_call()\nshow(results(work.s()), seen, still_open())"
    assert run(program) == [["dead"], ["a"], 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "job",
    [
        "@mq.job\nasync def work(_: int): await fail()",
        "@mq.batch(size=1, queue=os.environ['QUEUE'])\nasync def work(_): raise LookupError",
    ],
    ids=["job with a running call", "job of a batch"],
)
def test_error_hook_does_not_wait_if_the_run_has_no_connection(run, job):
    program = f"""
hook_has_run, calls = threading.Event(), []

@mq.middleware
class Audit:
    def error(self, job, error):
        seen.append([type(error).__name__, any(call.done() for call in calls)])
        hook_has_run.set()

async def fail():
    calls.append(asyncio.create_task(sync_to_async(hook_has_run.wait)(20)))
    await asyncio.sleep(0)
    raise LookupError

{job}
show(results(work.s(0)), *seen)
"""
    assert run(program) == [["dead"], ["LookupError", False]]


@pytest.mark.slow
def test_interrupted_hook_keeps_its_connection_and_closes_it(run):
    program = """
from support.servers import wait_until
began, may_go_on = threading.Event(), threading.Event()

@mq.middleware
class Slow:
    async def aaround(self, job):
        task = asyncio.current_task()
        asyncio.get_running_loop().run_in_executor(None, began.wait, 30).add_done_callback(lambda _: task.cancel())
        yield

    def before(self, job):
        cursor = connection.cursor()
        began.set()
        may_go_on.wait(30)
        seen.append(cursor.execute("select 1").fetchone()[0])

@mq.job
async def idle(): ...

async def main():
    worker = Worker(mq)
    serving = asyncio.create_task(worker.serve())
    job = await idle.aenqueue()
    await asyncio.to_thread(wait_until, lambda: job.state() == "dead")
    may_go_on.set()
    await asyncio.to_thread(wait_until, lambda: not still_open())
    worker.stop()
    await serving

asyncio.run(main())
show(*seen)
"""
    assert run(program, PYTHONPATH=os.pathsep.join([SOURCE, TESTS])) == [1]
