"""With `cleanup`, a timeout or a cancel raises in the function, and the job stays active until its process ends."""

import signal
from importlib import import_module

import pytest

from echomq import EchoMQ, InvalidInputError, flow, metrics
from echomq.errors import JobDefinitionError
from echomq.protocol.keys import keys
from echomq.worker.inside_job_process.interrupter import Interrupter
from support.cleanup_jobs import TASKS, said_in, starting_workers
from support.embedded import alive
from support.servers import wait_until
from support.subprocesses import noted


@pytest.fixture
def start(tmp_path, server, queue):
    with starting_workers(tmp_path, server, queue) as start:
        yield start


@pytest.fixture
def said(tmp_path):
    return lambda: said_in(tmp_path)


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_timeout_raises_in_sleeps_sockets_and_subprocesses_and_the_process_is_replaced(start, mq, said, tmp_path):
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
    except TimeLimitExceeded as error:
        return str(error)

@mq.job(name="yields", **times_out)
def yields():
    yield "first"
    try:
        hang()
    except TimeLimitExceeded:
        yield "last"

@mq.job(name="discards", **times_out)
def discards():
    try:
        hang()
    except TimeLimitExceeded:
        raise Discard("too slow")
"""
    blocked = [mq.remote("blocks").enqueue(way) for way in ("sleep", "socket", "subprocess", "loop")]
    catches, yields, discards = (mq.remote(name).enqueue() for name in ("catches", "yields", "discards"))
    assert start(more, "--burst", "--concurrency=1", "--pool=1").wait() == 0
    assert {job.info().error.splitlines()[0] for job in blocked} == {"TimeoutError: not done after 10 ms"}
    assert said() == ["finally", "closed", "hook TimeoutError False"] * 4 + ["hook Discard False"]
    assert (catches.get(0), yields.get(0)) == ("not done after 10 ms", ["first", "last"])
    assert discards.info().error == "discarded: too slow"
    assert len({pid for _, pid in noted(tmp_path / "ran")}) == 4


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
    except BaseException as error:
        say(f"{{type(error).__name__}}: {{error}}".replace("TimeLimitExceeded", "TimeoutError"))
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
        except BaseException:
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


SLOW_SHUTDOWN = """
@mq.on_shutdown
def shut_down():
    if os.environ.get("WAS_INTERRUPTED"):
        say("shutting down")
        wait_for("go")

@mq.job(name="build", **options)
def build(returns: bool):
    # A program with a child of its own, as make is. Killing the program leaves that child running.
    program = subprocess.Popen(["sh", "-c", "sleep 600 & echo $!; wait"], stdout=subprocess.PIPE)
    note("ran", int(program.stdout.readline()))
    try:
        hang()
    except (TimeLimitExceeded, Cancelled):
        program.kill()
        os.environ["WAS_INTERRUPTED"] = "1"
        if not returns:
            raise
    return "partial"
"""


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
@pytest.mark.parametrize(("cause", "state"), [("timeout", "scheduled"), ("timeout", "completed"), ("cancel", "dead")])
def test_job_stays_active_until_its_interrupted_process_has_ended_with_its_group(
    start, mq, said, tmp_path, cause, state
):
    options = f"options = {'times_out' if cause == 'timeout' else 'cleans'} | dict(max_attempts=2, backoff=3600)"
    job = mq.remote("build").enqueue(state == "completed")
    worker = start(options + SLOW_SHUTDOWN)
    wait_until(lambda: noted(tmp_path / "ran"))
    if cause == "cancel":
        job.cancel()
    wait_until(lambda: "shutting down" in said())
    [(grandchild, process)] = noted(tmp_path / "ran")
    assert (job.state(), alive(grandchild)) == ("active", True)
    (tmp_path / "go").touch()
    wait_until(lambda: job.state() == state)
    assert not alive(process)
    wait_until(lambda: not alive(grandchild))
    assert "killed job process" not in worker.log


@pytest.mark.slow
def test_shutdown_hook_that_outlasts_the_cleanup_is_killed_and_the_result_stands(start, mq, tmp_path):
    more = """
from echomq.worker.child_processes.cleanup import Cleanup
# The function may take as long as a busy machine needs, and so leaves its hooks no time.
Cleanup._end_function = lambda self, process, cause, _, end=Cleanup._end_function: end(self, process, cause, 1e99)
options = times_out | dict(cleanup=0.01)
"""
    job = mq.remote("build").enqueue(True)
    worker = start(more + SLOW_SHUTDOWN)
    assert job.get(40) == "partial"
    worker.wait_for_log(f"cleanup time of job {job.id}")
    wait_until(lambda: not any(map(alive, noted(tmp_path / "ran")[0])))


@pytest.mark.slow
@pytest.mark.parametrize("signals", [1, 2])
@pytest.mark.parametrize(("cause", "state"), [("timeout", "completed"), ("timeout", "dead"), ("cancel", "dead")])
def test_outcome_stands_if_the_worker_stops_while_the_process_is_replaced(
    start, mq, said, tmp_path, signals, cause, state
):
    more = f"""
from echomq.worker.child_processes import process_pool
from echomq.runtime.consumer import shutdown
process_pool.CANCEL_S = shutdown.CANCEL_S = 600
options = {"times_out" if cause == "timeout" else "cleans"}
"""
    job = mq.remote("build").enqueue(state == "completed")
    worker = start(more + SLOW_SHUTDOWN, "--grace=0" if signals == 1 else "--grace=600")
    wait_until(lambda: noted(tmp_path / "ran"))
    if cause == "cancel":
        job.cancel()
    wait_until(lambda: "shutting down" in said())
    for number in (signal.SIGTERM, signal.SIGINT)[:signals]:
        worker.signal(number)
    worker.wait()
    assert job.state() == state
    wait_until(lambda: not any(map(alive, noted(tmp_path / "ran")[0])))


@pytest.mark.slow
def test_process_is_kept_if_its_function_is_not_interrupted(start, mq):
    jobs = [mq.remote("pid").enqueue() for _ in range(2)]
    assert start('mq.job(name="pid", **cleans)(lambda: os.getpid())', "--burst", "--concurrency=1").wait() == 0
    assert jobs[0].get(0) == jobs[1].get(0)


@pytest.mark.slow
def test_timeout_is_raised_although_c_code_has_replaced_the_signal_handler(start, mq):
    more = """
import ctypes, signal

@mq.job(name="reads", **times_out)
def reads():
    libc = ctypes.CDLL(None)
    libc.signal(int(signal.SIGURG), libc.getpid)  # like Go's handler, this one restarts system calls
    try:
        subprocess.run(["sh", "-c", "touch ready; exec sleep 600"])
    except TimeLimitExceeded:
        return "caught"
"""
    start(more)
    assert mq.remote("reads").enqueue().get(40) == "caught"


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["timeout", "cancel"])
def test_interruption_between_two_items_is_raised_inside_the_generator(start, mq, said, cause):
    more = f"""
from echomq.app.jobs.run_output import _RunOutput
from echomq.helpers import interruptions

def keep_once_interrupted(self, item, keep=_RunOutput._keep):
    if item == "first":
        say("yielded"), ready()
        while interruptions._due_error() is None:
            time.sleep(0.01)
    keep(self, item)

_RunOutput._keep = keep_once_interrupted

@mq.job(name="yields", **{"times_out" if cause == "timeout" else "cleans"})
def yields():
    try:
        yield "first"
        yield "too late"
    except (TimeLimitExceeded, Cancelled) as error:
        say(type(error).__name__)
        yield "last"
"""
    job = mq.remote("yields").enqueue()
    worker = start(more, "--burst")
    wait_until(said)
    if cause == "cancel":
        job.cancel()
    assert worker.wait() == 0
    if cause == "cancel":
        assert (said()[1], job.state()) == ("Cancelled", "dead")
    else:
        assert (said()[1], job.get(0)) == ("TimeLimitExceeded", ["first", "last"])


@pytest.mark.slow
def test_flow_continues_only_after_a_child_that_catches_its_timeout(start, mq):
    more = """
@mq.job(name="child", **times_out)
def child(catches: bool) -> str:
    try:
        hang()
    except TimeLimitExceeded:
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
@pytest.mark.parametrize("kind", ["TimeoutError", "TimeLimitExceeded", "SoftLimit"])
def test_steps_are_recorded_around_a_timeout_and_extend_is_refused_after_it(start, mq, said, kind):
    more = f"""
@mq.job(name="resumes", timeout_error={kind}, **times_out | dict(max_attempts=2, backoff=0))
def resumes():
    job = current_job()
    if job.attempt == 2:
        job.step("first", say, "first again"), job.step("undo", say, "undo again")
        return job.cursor("rows", 0).value
    job.step("first", say, "first")
    job.cursor("rows", 0).save(7)
    try:
        job.step("hangs", hang)
    except {kind}:
        job.step("undo", say, "undo")
        job.extend(60)
"""
    job = mq.remote("resumes").enqueue()
    start(more)
    assert job.get(40) == 7
    assert said() == ["first", "undo", f"hook {kind.replace('TimeLimitExceeded', 'TimeoutError')} True"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["TimeoutError", "TimeLimitExceeded"])
def test_timeout_in_a_call_of_echomq_is_raised_once_that_call_has_finished(start, mq, said, queue, kind):
    more = """
from echomq.wire.connectors.blocking_connection import BlockingConnection
from echomq.helpers import interruptions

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

@mq.job(name="calls", timeout_error=Kind, **times_out)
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
    except Kind as error:
        say(f"{error} {mq.connection().execute('ECHO', way).decode()}")
        raise
"""
    ways = ("step", "send", "many", "progress")
    jobs = [mq.remote("calls").enqueue(way) for way in ways]
    assert start(f"Kind = {kind}{more}", "--burst", "--concurrency=1").wait() == 0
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
from echomq.worker.child_processes import cleanup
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
    more = "@mq.job(**times_out)\ndef catches():\n    try: hang()\n    except TimeLimitExceeded: return 'caught'\n"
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


@pytest.mark.slow
def test_extend_that_is_refused_inside_a_task_group_leaves_the_job_its_retry(start, mq):
    more = """
import asyncio

async def extend():
    async with asyncio.TaskGroup():
        current_job().extend(60)

@mq.job(name="extends", timeout_error=TimeLimitExceeded, **times_out | dict(max_attempts=2, backoff=0))
def extends():
    if current_job().attempt == 2:
        return 7
    try:
        hang()
    except TimeLimitExceeded:
        asyncio.run(extend())
"""
    job = mq.remote("extends").enqueue()
    start(more)
    assert job.get(40) == 7
