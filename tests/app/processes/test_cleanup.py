"""With `cleanup`, a timeout or a cancel raises in the function, and the job stays active until that has ended."""

import signal
from importlib import import_module

import pytest

from echomq import EchoMQ, InvalidInputError, flow, metrics
from echomq.app.worker.interrupter import Interrupter
from echomq.errors import JobDefinitionError
from echomq.protocol.keys import keys
from support.embedded import alive
from support.servers import wait_until
from support.subprocesses import NOTING, noted, starting

TASKS = f"""{NOTING}
import socket, subprocess
from echomq import Cancelled, Depends, Discard, Middleware, current_job
from echomq.app.worker.interrupter import Interrupter

def say(text):
    with (here / "said").open("a") as file:
        file.write(text + "\\n")

def wait_for(name):
    while not (here / name).exists():
        time.sleep(0.01)

def ready():
    (here / "ready").touch()

def request_when_ready(self, *arguments, request=Interrupter.request):
    wait_for("ready")  # so that a short timeout arrives where the test wants it, however busy the machine is
    (here / "ready").unlink()
    request(self, *arguments)

Interrupter.request = request_when_ready
cleans = dict(process=True, cleanup=600, max_attempts=1)
times_out = cleans | dict(timeout=0.01)

@mq.middleware
class Says(Middleware):
    def error(self, job, error):
        say(f"hook {{type(error).__name__}} {{job.will_retry(error)}}")

def hang():
    ready()
    time.sleep(600)
"""


@pytest.fixture
def start(tmp_path, server, queue):
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield lambda more, *options: start("--pool=2", *options, tasks=TASKS + more)
        (tmp_path / "go").touch()


@pytest.fixture
def said(tmp_path):
    path = tmp_path / "said"
    return lambda: path.read_text().splitlines() if path.exists() else []


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_timeout_raises_in_sleeps_sockets_and_subprocesses_and_the_process_is_kept(start, mq, said, tmp_path):
    more = """
def resource():
    try:
        yield
    finally:
        say("closed")

@mq.job(name="blocks", **times_out)
def blocks(way: str, _=Depends(resource)):
    note("ran", 0)
    try:
        ready()
        if way == "sleep":
            time.sleep(600)
        elif way == "socket":
            ours, theirs = socket.socketpair()
            with ours, theirs:
                ours.recv(1)
        elif way == "subprocess":
            subprocess.run(["sleep", "600"])
        while True:
            pass
    finally:
        say("finally")

@mq.job(name="catches", **times_out)
def catches():
    try:
        hang()
    except TimeoutError as error:
        return str(error)

@mq.job(name="yields", **times_out)
def yields():
    yield "first"
    try:
        hang()
    except TimeoutError:
        yield "last"

@mq.job(name="discards", **times_out)
def discards():
    try:
        hang()
    except TimeoutError:
        raise Discard("too slow")
"""
    blocked = [mq.remote("blocks").enqueue(way) for way in ("sleep", "socket", "subprocess", "loop")]
    catches, yields, discards = (mq.remote(name).enqueue() for name in ("catches", "yields", "discards"))
    assert start(more, "--burst", "--concurrency=1", "--pool=1").wait() == 0
    assert {job.info().error.splitlines()[0] for job in blocked} == {"TimeoutError: not done after 10 ms"}
    assert said() == ["finally", "closed", "hook TimeoutError False"] * 4 + ["hook Discard False"]
    assert (catches.get(0), yields.get(0)) == ("not done after 10 ms", ["first", "last"])
    assert discards.info().error == "discarded: too slow"
    assert len({pid for _, pid in noted(tmp_path / "ran")}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["timeout", "cancel"])
def test_job_keeps_its_lease_and_its_place_in_its_lane_while_it_cleans_up(start, mq, said, tmp_path, cause):
    more = f"""
from echomq.runtime.consumer import abandoned_tasks, handler_runner
abandoned_tasks.UNWIND_S = 0

def abandon(self, active, *arguments, abandon=handler_runner.Runner.abandon):
    abandon(self, active, *arguments)
    (here / "past the usual limit").touch()

handler_runner.Runner.abandon = abandon

@mq.job(name="build", **{"times_out" if cause == "timeout" else "cleans"})
def build():
    try:
        say("began")
        hang()
    except Exception as error:
        say(f"{{type(error).__name__}}: {{error}}")
        wait_for("go")
        raise

mq.job(name="next")(lambda: say("next"))
"""
    lane = {"lane": "book", "lane_ordered": True}
    job, following = mq.remote("build", **lane).enqueue(), mq.remote("next", **lane).enqueue()
    start(more)
    wait_until(said)
    if cause == "cancel":
        job.cancel("not needed")
        wait_until((tmp_path / "past the usual limit").exists)
    wait_until(lambda: len(said()) == 2)
    assert (job.state(), following.state()) == ("active", "pending")
    (tmp_path / "go").touch()
    following.get(40)
    raised = "TimeoutError: not done after 10 ms" if cause == "timeout" else "Cancelled: cancelled: not needed"
    assert said() == ["began", raised, f"hook {raised.partition(':')[0]} False", "next"]
    assert job.info().error.startswith(raised.removeprefix("Cancelled: "))


@pytest.mark.slow
def test_function_that_outlasts_its_cleanup_is_killed_with_its_subprocesses(start, mq, tmp_path):
    more = """
@mq.job(name="stubborn", process=True, timeout=0.01, cleanup=0.01, max_attempts=1)
def stubborn():
    while True:
        try:
            hang()
        except Exception:
            pass

@mq.on_startup
def leave_subprocess():
    if os.environ.setdefault("WORKER", str(os.getpid())) != str(os.getpid()):
        note("subprocess", subprocess.Popen(["sleep", "600"]).pid)
"""
    job = mq.remote("stubborn").enqueue()
    start(more)
    wait_until(lambda: job.state() == "dead")
    assert job.info().error.startswith("TimeoutError: not done after 10 ms; its process was killed")
    wait_until(lambda: not any(map(alive, noted(tmp_path / "subprocess")[0])))


@pytest.mark.slow
def test_flow_continues_only_after_a_child_that_catches_its_timeout(start, mq):
    more = """
@mq.job(name="child", **times_out)
def child(catches: bool) -> str:
    try:
        hang()
    except TimeoutError:
        if not catches:
            raise
    return "partial"

@mq.job(name="parent")
def parent(): ...
"""
    parent, child = mq.remote("parent"), mq.remote("child")
    caught, uncaught = (flow(parent.s(), [child.s(catches)]).enqueue() for catches in (True, False))
    assert start(more, "--burst", "--concurrency=1").wait() == 0
    assert (caught.children[0].job.get(0), caught.job.state()) == ("partial", "completed")
    assert (uncaught.children[0].job.state(), uncaught.job.state()) == ("dead", "dead")


@pytest.mark.slow
def test_steps_are_recorded_around_a_timeout_and_extend_is_refused_after_it(start, mq, said):
    more = """
@mq.job(name="resumes", **times_out | dict(max_attempts=2, backoff=0))
def resumes():
    job = current_job()
    if job.attempt == 2:
        job.step("first", say, "first again"), job.step("undo", say, "undo again")
        return ready()
    job.step("first", say, "first")
    try:
        job.step("hangs", hang)
    except TimeoutError:
        job.step("undo", say, "undo")
        job.extend(60)
"""
    job = mq.remote("resumes").enqueue()
    start(more + "Interrupter.request = lambda self, n, e: n == 1 and request_when_ready(self, n, e)\n")
    job.get(40)
    assert said() == ["first", "undo", "hook TimeoutError True"]


@pytest.mark.slow
def test_timeout_in_a_call_of_echomq_is_raised_once_that_call_has_finished(start, mq, said, queue):
    more = """
from echomq.wire.connectors.blocking_connection import BlockingConnection
from echomq.identity import interruptions

def timing_out(method):
    def call(*arguments, **keywords):
        if interruptions.thread is not None and os.environ.pop("TIME_OUT_NOW", None):
            ready()
            while interruptions._due_error() is None:
                time.sleep(0.01)
            signal.raise_signal(signal.SIGURG)
        return method(*arguments, **keywords)
    return call

import signal
for name in ("exchange", "send_directly"):
    setattr(BlockingConnection, name, timing_out(getattr(BlockingConnection, name)))

other = mq.remote("other", queue=os.environ["QUEUE"] + "-other")

def time_out_at_next_call():
    os.environ["TIME_OUT_NOW"] = "1"

@mq.job(name="calls", **times_out)
def calls(way: str):
    job = current_job()
    job.step("load", int)
    try:
        if way == "step":
            job.step("record", time_out_at_next_call)
        time_out_at_next_call()
        if way == "send":
            other.enqueue()
        elif way == "many":
            mq.enqueue_many([other.s(), other.s()])
        else:
            job.progress(0.5)
        say("swallowed")
    except TimeoutError as error:
        say(f"{error} {mq.connection().execute('ECHO', way).decode()}")
        raise
"""
    ways = ("step", "send", "many", "progress")
    jobs = [mq.remote("calls").enqueue(way) for way in ways]
    assert start(more, "--burst", "--concurrency=1").wait() == 0
    assert said()[::2] == [f"not done after 10 ms {way}" for way in ways]
    assert "m:step:record" in mq.run(metrics.row(queue, jobs[0].id))
    assert (mq.queue(f"{queue}-other").info().pending, jobs[3].progress()) == (3, 0.5)


SWALLOWS = """
@mq.job(name="swallows", **cleans)
def swallows():
    note("ran", 0)
    try:
        hang()
    except Exception as error:
        say(type(error).__name__)
"""


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["stop", "lost lease"])
def test_job_that_swallows_the_cancel_of_a_stop_or_lost_lease_does_not_complete(
    start, mq, said, tmp_path, queue, cause
):
    more = """
from echomq.app.processes import cleanup
from echomq.runtime.consumer import shutdown
cleanup._HURRIED_S = shutdown.CANCEL_S = 600
"""
    if cause == "lost lease":  # so that the next renewal, which finds the loss, comes soon
        more += "from echomq import Worker\nWorker.__init__.__kwdefaults__['lease'] = 3\n"
    job = mq.remote("swallows").enqueue()
    worker = start(SWALLOWS + more, "--grace=0")
    wait_until((tmp_path / "ready").exists)
    if cause == "stop":
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
        assert (job.state(), job.info().failures) == ("pending", 0)
    else:
        mq.queue(queue).pause()
        mq.connection().execute("HINCRBY", keys(queue).job(job.id), "attempts", 1)
        wait_until(lambda: len(said()) == 2)
    assert said() == ["Cancelled", "hook Cancelled True"]


@pytest.mark.slow
def test_stop_cuts_a_long_cleanup_short_and_kills_the_process_before_the_job_is_handed_back(start, mq, said, tmp_path):
    more = """
@mq.job(name="slow", **times_out)
def slow():
    note("ran", 0)
    try:
        hang()
    finally:
        say("cleaning")
        time.sleep(600)
"""
    job = mq.remote("slow").enqueue()
    worker = start(more, "--grace=0")
    wait_until(said)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert (job.state(), job.info().failures, alive(noted(tmp_path / "ran")[0][1])) == ("pending", 0, False)


def test_interrupted_query_of_psycopg_leaves_an_error_hook_a_working_django_connection(start, mq, postgres, tmp_path):
    more = f"""
import django
from django.conf import settings
settings.configure(DATABASES={{"default": {postgres.django | {"CONN_MAX_AGE": None}!r}}})
django.setup()
from django.db import connection

@mq.job(name="query", **times_out)
def query():
    with connection.cursor() as cursor:
        cursor.execute("select pg_sleep(600)")

@mq.middleware
class Records(Middleware):
    def error(self, job, error):
        with connection.cursor() as cursor:
            cursor.execute("create table failures as select 7")
"""
    query = mq.remote("query").enqueue()
    worker = start(more, "--burst", "--concurrency=1", "--pool=1")
    wait_until(lambda: postgres.sql("select 1 from pg_stat_activity where wait_event = 'PgSleep'"), what="the query")
    (tmp_path / "ready").touch()
    assert worker.wait() == 0
    assert "TimeoutError: not done after 10 ms" in query.info().error
    assert postgres.sql("select * from failures") == [(7,)]


@pytest.mark.slow
def test_without_the_signal_the_worker_warns_once_and_kills(start, mq):
    more = """
from echomq._system import system
system.INTERRUPT = None
mq.job(name="hangs", **times_out)(hang)
"""
    jobs = [mq.remote("hangs").enqueue() for _ in range(2)]
    worker = start(more, "--burst")
    assert worker.wait() == 0
    assert all("its process was killed" in job.info().error for job in jobs)
    assert worker.log.count("cleanup has no effect") == 1


@pytest.mark.slow
def test_drain_of_a_test_interrupts_the_function(tmp_path, monkeypatch, server, queue):
    name = f"tasks_{queue.replace('-', '_')}"
    more = "@mq.job(**times_out)\ndef catches():\n    try: hang()\n    except TimeoutError: return 'caught'\n"
    (tmp_path / f"{name}.py").write_text(TASKS + more)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setenv("QUEUE", queue)
    monkeypatch.setattr(Interrupter, "request", Interrupter.request)  # so that the import's change is undone
    tasks = import_module(name)
    with tasks.mq, tasks.mq.testing(server.url):
        job = tasks.catches.enqueue()
        assert tasks.mq.drain_blocking().completed == 1
        assert job.get(0) == "caught"


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"cleanup": 30}, JobDefinitionError, "cleanup.*process=True"),
        ({"cleanup": 30, "process": False}, JobDefinitionError, "cleanup.*process=True"),
        ({"cleanup": 0, "process": True}, InvalidInputError, "cleanup.*positive"),
        ({"cleanup": True, "process": True}, InvalidInputError, "cleanup"),
        ({"cleanup": float("inf"), "process": True}, InvalidInputError, "cleanup"),
    ],
    ids=str,
)
def test_cleanup_is_refused_without_a_process_or_a_duration(options, error, words):
    with pytest.raises(error, match=words):
        EchoMQ().job(**options)


def test_cleanup_is_refused_on_a_batch_function():
    with pytest.raises(JobDefinitionError, match=r"batch.*cleanup"):
        EchoMQ().batch(queue="rows", size=2, process=True, cleanup=30)
