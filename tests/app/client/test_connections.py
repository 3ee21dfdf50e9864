"""Sends from signal handlers, exit hooks and gevent, and results too large for a subscribed connection."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, InvalidInputError, Worker
from echomq.protocol.keys import keys
from echomq.protocol.verbs.results import statuses
from support import embedded
from support.apps import live_worker
from support.servers import Server
from support.subprocesses import python

APP = """
from datetime import timedelta
from echomq import EchoMQ, Worker
from echomq.app.errors import ResultTimeoutError
from echomq.errors import InvalidInputError
mq = EchoMQ(embedded=True)
@mq.job
def hello(): ...
def send_and_wait():
    try:
        hello.enqueue().get(timedelta(milliseconds=20))
    except ResultTimeoutError:
        print("waited")
"""

INTERRUPTED = f"""
import asyncio, atexit, signal
atexit.register(lambda: (send_and_wait(), asyncio.run(hello.aenqueue())))
{APP}
class Last:
    def __del__(self, hello=hello):
        hello.enqueue()
last, rung, sent = Last(), [], 0
def ring(*_):
    rung.append(hello.enqueue())
    if len(rung) < 200:
        signal.setitimer(signal.ITIMER_REAL, 0.0003)
signal.signal(signal.SIGALRM, ring)
ring()
while len(rung) < 200:
    hello.enqueue()
    sent += 1
print(sent)
"""

GEVENT = f"""
import gevent.monkey
gevent.monkey.patch_all()
{APP}
gevent.joinall([gevent.spawn(send_and_wait) for _ in range(5)])
hello.enqueue()
try:
    Worker(mq).run()
except InvalidInputError as error:
    print(error)
"""


def run(program: str) -> tuple[str, int]:
    """Run a program on a new embedded server. Return its output and the number of jobs that arrived."""
    with embedded.folder() as home:
        done = python("-c", program, ECHOMQ_HOME=str(home), ECHOMQ_URL="")
        assert (done.returncode, done.stderr) == (0, ""), done.stderr
        return done.stdout, embedded.call(home, "ZCARD", keys("default").pending)


@pytest.mark.slow
def test_sends_from_signal_handlers_exit_hooks_and_finalizers_arrive() -> None:
    said, arrived = run(INTERRUPTED)
    assert said.split() == [str(arrived - 200 - 3), "waited"]


@pytest.mark.slow
@pytest.mark.usefixtures("server")  # so that it is emptied afterwards
@pytest.mark.parametrize("servers", ["server", "cluster", "sentinels"])
def test_first_send_works_from_a_finalizer_at_interpreter_shutdown(
    request: pytest.FixtureRequest, servers: str
) -> None:
    url = request.getfixturevalue(servers).url + ("" if servers == "server" else "?replicas=1&connect_timeout=20")
    program = APP + "class Last:\n    def __del__(self): print(hello.enqueue().id)\nlast = Last()"
    done = python("-c", program, ECHOMQ_URL=url)
    assert done.stdout.startswith("JOB"), done.stderr


@pytest.mark.slow
def test_under_gevent_sends_and_waits_work_but_worker_run_is_rejected() -> None:
    said, arrived = run(GEVENT)
    assert (said.count("waited"), arrived) == (5, 6)
    assert "`echomq worker` as a separate process" in said


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", "hello.enqueue()"])
@pytest.mark.parametrize("servers", ["server", "cluster", "sentinels"])
def test_gevent_may_patch_after_the_import_and_the_first_send(
    request: pytest.FixtureRequest, server: Server, servers: str, before: str
) -> None:
    url = request.getfixturevalue(servers).url + ("" if servers == "server" else "?connect_timeout=20")
    program = f"""{APP}{before}
import gevent.monkey
gevent.monkey.patch_all()
sent = gevent.joinall([gevent.spawn(lambda: [hello.enqueue().id for _ in range(20)]) for _ in range(8)])
print(len({{job_id for each in sent for job_id in each.get()}}))
send_and_wait()
"""
    done = python("-W", "ignore", "-c", program, ECHOMQ_URL=url)
    assert done.stdout.split() == ["160", "waited"], done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("servers", "unpatched"),
    [
        ("server", "thread=False"),
        ("server", "thread=False, select=False"),
        ("cluster", "thread=False"),
        ("sentinels", "thread=False"),
    ],
)
def test_get_with_a_timeout_returns_results_under_gevent_without_patched_threads(
    request: pytest.FixtureRequest, server: Server, servers: str, unpatched: str
) -> None:
    url = request.getfixturevalue(servers).url + ("" if servers == "server" else "?connect_timeout=20")
    program = f"""
import gevent.monkey
gevent.monkey.patch_all({unpatched})
from echomq import EchoMQ
from echomq.app.inspect.refused_writes import refusals
mq = EchoMQ(patience=60)  # `get` limits its reads only if a call may outlast its timeout
print([mq.remote("double").enqueue(number).get(40) for number in range(10)])
print(refusals(mq.connection(), [["default"]]))
"""
    with EchoMQ(url) as mq:
        mq.job(name="double")(lambda number: 2 * number)
        with live_worker(mq):
            done = python("-c", program, ECHOMQ_URL=url)
    assert done.stdout.splitlines() == [str(list(range(0, 20, 2))), "{}"], done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.slow
def test_large_enqueue_many_does_not_stall_under_gevent_without_patched_threads(server: Server) -> None:
    program = """
import gevent.monkey
gevent.monkey.patch_all(thread=False)
from echomq import EchoMQ
mq = EchoMQ()
remind = mq.job(name="remind")(lambda number: None)
remind.enqueue(0)
mq.enqueue_many([remind.s(number) for number in range(2100)])
print(mq.queue("default").info().pending)
"""
    done = python("-c", program, ECHOMQ_URL=server.url + ("&" if "?" in server.url else "?") + "call_timeout=3600")
    assert done.stdout.split() == ["2101"], done.stderr


async def test_results_larger_than_the_pubsub_buffer_limit_are_fetched_in_chunks(start_server) -> None:
    server: Server = start_server()
    with server.client() as client:
        client.execute("CONFIG", "SET", "client-output-buffer-limit", "pubsub 100000 0 0")
    async with EchoMQ(server.url) as mq:

        @mq.job
        async def page(letter: str) -> str:
            return letter * 900_000

        jobs = await mq.aenqueue_many(page.s(letter) for letter in "abcdefg")
        await Worker(mq, burst=True).serve()
        pages = await asyncio.gather(*(job.result() for job in jobs))
        assert [(each[0], len(each)) for each in pages] == [(letter, 900_000) for letter in "abcdefg"]
        assert [each.event async for each in jobs[0].events()] == ["completed"]
        assert len(await mq.arun(statuses("default", [job.id for job in jobs], max_bytes=1_000_000))) == 2


def test_url_conflict_error_does_not_leak_the_password() -> None:
    with pytest.raises(InvalidInputError, match="url cannot be combined with home or durable") as caught:
        EchoMQ("unix://ada:hunter2@/nowhere.sock", durable=True)
    assert "hunter2" not in str(caught.value)
