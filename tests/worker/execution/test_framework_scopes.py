"""Under Django each job has a usable connection, and under Flask an app context of its own."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from support.servers import Server
from support.subprocesses import forked_python

START = """
import asyncio, json, os, sys, threading
from echomq import EchoMQ, Worker
mq = EchoMQ(default_queue=os.environ["QUEUE"])
"""

DJANGO = f"""{START}
import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, transaction
from django.db.backends.signals import connection_created

database = dict(ENGINE="django.db.backends.sqlite3", NAME="db", CONN_MAX_AGE=json.loads(os.environ["AGE"]))
settings.configure(DATABASES=dict(default=database))
django.setup()
opened = []
connection_created.connect(lambda connection, **_: opened.append(connection), weak=False)

def query(lose=False):
    connection.cursor().execute("select 1")
    if lose:  # as a restart of the database does
        connection.connection.close()
"""


BATCH = """
@mq.batch(queue=os.environ["QUEUE"], size=2, max_attempts=1, {})
{} store(items): {}
work = store.s(0)
"""


@pytest.fixture
def run(server: Server, queue: str, tmp_path: Path):
    def run(program: str, **environment: str):
        (tmp_path / "tasks.py").write_text(program)
        done = forked_python("tasks.py", folder=tmp_path, ECHOMQ_URL=server.url, QUEUE=queue, **environment)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "job",
    [
        "@mq.job(max_attempts=1)\ndef work(): query(lose=True)",
        "@mq.job(max_attempts=1, process=True)\ndef work(): query(lose=True)",
        "@mq.job(max_attempts=1)\nasync def work(): await sync_to_async(query)(lose=True)",
        "from echomq import Depends\n@mq.job(max_attempts=1)\nasync def work(_=Depends(lambda: query(lose=True))): ...",
        BATCH.format("", "def", "query(lose=True)"),
        BATCH.format("process=True", "def", "query(lose=True)"),
        BATCH.format("", "async def", "await sync_to_async(query)(lose=True)"),
    ],
    ids=["plain", "process", "async", "plain dependency", "batch", "batch in a process", "async batch"],
)
def test_broken_django_connection_is_not_reused_by_the_next_job(run, job: str) -> None:
    program = f"""{DJANGO}{job}
if __name__ == "__main__":
    jobs = [work.enqueue() for _ in range(3)]
    Worker(mq, burst=True, concurrency=1).run()
    print(json.dumps([[job.state() for job in jobs], [each.connection for each in opened if each.connection]]))
"""
    assert run(program, AGE="0") == [["completed"] * 3, []]


@pytest.mark.slow
def test_persistent_django_connection_stays_open_unless_its_thread_ends(run) -> None:
    program = f"""{DJANGO}
plain = mq.job(name="plain")(query)
both = threading.Barrier(2, timeout=30)

@mq.job(max_attempts=1)
async def awaited():
    await sync_to_async(query)()
    await sync_to_async(both.wait)()  # in one thread, the two would never meet

for _ in range(3):
    plain.enqueue()
Worker(mq, burst=True, concurrency=1).run()
jobs = [awaited.enqueue(), awaited.enqueue()]
Worker(mq, burst=True).run()
print(json.dumps([[job.state() for job in jobs], [each.connection is not None for each in opened]]))
"""
    assert run(program, AGE="null") == [["completed"] * 2, [True, False, False]]


@pytest.mark.slow
def test_django_connection_is_not_closed_in_an_atomic_block_or_by_an_eager_job(run) -> None:
    program = f"""{DJANGO}
@mq.job(max_attempts=1)
def count() -> int:
    return connection.cursor().execute("select count(*) from orders").fetchone()[0]

blocks = []

@mq.job
def begin():
    blocks.append(transaction.atomic())
    blocks[0].__enter__()
    connection.cursor().execute("insert into orders values (2)")

connection.cursor().execute("create table orders (id)")
own = connection.connection
with mq.eager():
    with transaction.atomic():
        connection.cursor().execute("insert into orders values (1)")
        inside = count.enqueue().get()
    count.enqueue()
begin.enqueue()
later = count.enqueue()
Worker(mq, burst=True, concurrency=1).run()
print(json.dumps([inside, connection.connection is own, later.get()]))
"""
    assert run(program, AGE="0") == [1, True, 2]


FLASK = f"""{START}
from flask import Flask, g
app, ended = Flask("shop"), []
app.teardown_appcontext(lambda error: ended.append([g.get("job"), type(error).__name__]))

def mark(name):
    before, g.job = g.get("job"), name
    if name == "failing":
        raise KeyError(name)
    return before

@mq.job(max_attempts=1)
def plain(name: str) -> str | None:
    return mark(name)

@mq.job
async def awaited(name: str) -> str | None:
    return mark(name)
"""


@pytest.mark.slow
@pytest.mark.parametrize("push", ["app.app_context().push()", "mq.on_startup(lambda: app.app_context().push())"])
def test_each_job_has_a_fresh_flask_app_context(run, push: str) -> None:
    program = f"""{FLASK}{push}
@mq.job(process=True, max_attempts=1)
def apart(name: str) -> str | None:
    return mark(name)

if __name__ == "__main__":
    plain.enqueue("failing")
    jobs = [job.enqueue(name) for job, name in [(plain, "a"), (awaited, "b"), (plain, "c"), (apart, "d"), (apart, "e")]]
    Worker(mq, burst=True, pool=1).run()
    print(json.dumps([[job.get() for job in jobs], sorted(ended)]))
"""
    assert run(program) == [[None] * 5, [*([name, "NoneType"] for name in "abc"), ["failing", "KeyError"]]]


@pytest.mark.slow
def test_each_batch_call_has_a_fresh_flask_app_context(run) -> None:
    program = f"""{FLASK}app.app_context().push()
async def many(names): return [mark(names[0])]
options = dict(queue=os.environ["QUEUE"] + "-rows", size=1, max_attempts=1)
batches = [mq.batch(name="async", **options)(many)]
for name, process in (("thread", False), ("process", True)):
    batches.append(mq.batch(name=name, process=process, **options)(lambda names: [mark(names[0])]))

if __name__ == "__main__":
    batches[1].enqueue("failing")
    jobs = [job.enqueue(name) for job, name in zip(batches * 2, "abcdef")]
    Worker(mq, burst=True, pool=1).run()
    print(json.dumps([[job.get() for job in jobs], sorted(ended)]))
"""
    assert run(program) == [[None] * 6, [*([name, "NoneType"] for name in "abde"), ["failing", "KeyError"]]]


def test_eager_job_uses_the_flask_app_context_of_its_caller(run) -> None:
    program = f"""{FLASK}
with app.app_context(), mq.eager():
    g.job = "caller"
    print(json.dumps([plain.enqueue("a").get(), awaited.enqueue("b").get(), ended]))
"""
    assert run(program) == ["caller", "a", []]


@pytest.mark.slow
def test_worker_imports_neither_django_nor_flask(run) -> None:
    program = f"""{START}
mq.job(name="work")(lambda: None).enqueue()
Worker(mq, burst=True).run()
print(json.dumps([name for name in ("django", "asgiref", "flask") if name in sys.modules]))
"""
    assert run(program) == []
