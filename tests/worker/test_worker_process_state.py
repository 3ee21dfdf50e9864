"""Jobs may do what programs do: end forked children, set handlers and alarms, change the folder, leave orphans."""

from __future__ import annotations

import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.privileges import UNSHARE_PIDS
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, python

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("fresh_interpreters")]

TASKS = (
    NOTING
    + """
import multiprocessing, signal, socket, subprocess
from echomq import Middleware

@mq.middleware
class NeedsTheLoop(Middleware):
    async def before(self, job):
        await asyncio.sleep(0)

def terminate():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(20,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode

def mess():
    socket.setdefaulttimeout(0.001)
    (here / "gone").mkdir()
    os.chdir(here / "gone")
    (here / "gone").rmdir()

def state():
    return [os.getcwd(), socket.getdefaulttimeout(), signal.alarm(600)]

def daemon_habits():
    found = [subprocess.call("exit 3", shell=True), signal.setitimer(signal.ITIMER_PROF, 600)[0]]
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    return [*found, signal.signal(signal.SIGPIPE, signal.SIG_DFL).name]

def ring(*_):
    raise TimeoutError("rang")

def alarm():
    signal.signal(signal.SIGALRM, ring)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.001)
        time.sleep(20)
    except TimeoutError as error:
        return str(error)

def own_loop():
    return asyncio.run(asyncio.sleep(0, "ran"))

def stray_alarm():
    signal.setitimer(signal.ITIMER_REAL, 0.001)

def no_handler():
    signal.signal(signal.SIGTERM, signal.SIG_DFL)

def loop_handler():
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, print)

def orphan():
    import psutil
    shell = subprocess.run("sleep 0.01 & echo $!; exit 3", shell=True, capture_output=True)
    while psutil.pid_exists(int(shell.stdout)):  # as a zombie does
        time.sleep(0.01)
    return shell.returncode

def plain(what):
    return globals()[what]()

async def coroutine(what):
    return plain(what)

mq.job(name="plain", max_attempts=1)(plain)
mq.job(name="coroutine", max_attempts=1)(coroutine)
mq.job(name="process", max_attempts=1, process=True)(plain)
"""
)
KINDS = ("plain", "coroutine", "process")


def run(mq: EchoMQ, kind: str, what: str) -> object:
    job = mq.jobs.get(kind) or mq.job(name=kind)(lambda what: None)
    return job.enqueue(what).get()


@pytest.mark.parametrize(
    ("before", "options"),
    [("", ("--max-jobs", "1000")), ("import sys; sys.modules['uvloop'] = None\n", ())],
    ids=["uvloop, supervised", "asyncio"],
)
def test_jobs_changing_signals_cwd_or_alarms_do_not_affect_worker_or_later_jobs(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, before: str, options: tuple[str, ...]
) -> None:
    worker = Process(tmp_path, before + TASKS, server, queue, "--pool", "1", *options)
    try:
        run(mq, "coroutine", "no_handler")
        run(mq, "coroutine", "loop_handler")
        run(mq, "plain", "mess")
        run(mq, "plain", "stray_alarm")
        assert run(mq, "process", "alarm") == "rang"
        for _ in range(2):
            assert run(mq, "process", "state") == [str(tmp_path), None, 0]
            run(mq, "process", "mess")
            assert run(mq, "process", "daemon_habits") == [3, 0, "SIG_IGN"]
        assert run(mq, "process", "own_loop") == "ran"
        wait_until(lambda: "ignoring SIGALRM" in worker.log and "SIGTERM handler; reinstalling it" in worker.log)
        wait_until(lambda: "replaced the worker's SIGINT handler" in worker.log)
        for kind in KINDS:
            assert run(mq, kind, "terminate") == -signal.SIGTERM
        assert "will claim no more jobs" not in worker.log
        assert worker.log.count("hook replaced") == 1
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
        assert "Traceback" not in worker.log
    finally:
        worker.close()
        print(worker.log)


ALARM_DURING_WRITE = """
import io, logging

class InterruptedFile(io.FileIO):
    def write(self, data):
        if b"ring now" in bytes(data):
            signal.raise_signal(signal.SIGALRM)
        return super().write(data)

def interrupted_write():
    stream = io.TextIOWrapper(io.BufferedWriter(InterruptedFile(2, "w", closefd=False)))
    logging.root.handlers = [logging.StreamHandler(stream)]
    logging.warning("ring now")
"""


@pytest.mark.parametrize("before", ["", "import sys; sys.modules['uvloop'] = None\n"], ids=["uvloop", "asyncio"])
def test_stray_alarm_during_a_log_write_is_logged_after_the_write(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, before: str
) -> None:
    worker = Process(tmp_path, before + TASKS + ALARM_DURING_WRITE, server, queue, "--pool", "1")
    try:
        run(mq, "coroutine", "interrupted_write")
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0
        assert "Traceback" not in worker.log
        assert worker.log.index("ring now") < worker.log.index("ignoring SIGALRM")
    finally:
        worker.close()


RAISING_HANDLER = """
import asyncio, selectors, signal
from echomq.worker.lifecycle.own_process import run_until

class Interrupted(selectors.DefaultSelector):
    def select(self, timeout):
        if timeout is None:
            loop.call_soon(end.set_result, None)
            signal.raise_signal(signal.SIGALRM)
        return super().select(timeout)

signal.signal(signal.SIGALRM, lambda *_: 1 / 0)
loop = asyncio.SelectorEventLoop(Interrupted())
end = loop.create_future()
run_until(loop, end)
"""


def test_raising_signal_handler_does_not_end_the_idle_event_loop() -> None:
    done = python("-c", RAISING_HANDLER)
    assert done.returncode == 0, done.stderr
    assert "signal handler raised an exception outside that job" in done.stderr


FORK_DURING_START = """
import os, signal, threading
from echomq.worker.child_processes.process_link import start

held, hold = os.pipe()

def fork():
    if os.fork() == 0:
        os.close(hold)
        os.read(held, 1)  # lives as long as its parent
        os._exit(0)

def pipe(pipe=os.pipe):
    ends = pipe()
    job.start()
    job.join(0.1)
    return ends

job, os.pipe = threading.Thread(target=fork), pipe
signal.alarm(30)
start(bool, "child", signal.SIGKILL)[0].kill()
job.join()
"""


def test_starting_a_process_does_not_wait_for_a_child_that_a_job_forks_meanwhile() -> None:
    done = python("-c", FORK_DURING_START)
    assert done.returncode == 0, done.stderr


@pytest.mark.privileged("PID namespaces")
def test_worker_as_pid_1_reaps_orphans_and_forwards_signals(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    command = [*UNSHARE_PIDS, sys.executable, "-m", "echomq", "worker", "tasks:mq"]
    inside = f"import os; os.execvp('unshare', {command})"
    tasks = TASKS + "\ndef stop():\n    assert os.getpid() == 2\n    os.kill(os.getppid(), signal.SIGTERM)\n"
    worker = Process(tmp_path, tasks, server, queue, command=("-c", inside))
    try:
        assert run(mq, "plain", "orphan") == 3
        run(mq, "plain", "stop")
        assert worker.wait() == 0
        assert "SIGTERM: the worker will claim no more jobs" in worker.log
    finally:
        worker.close()


@pytest.mark.privileged("PID namespaces")
def test_preload_as_pid_1_does_not_warn_of_the_main_thread(server, tmp_path):
    (tmp_path / "tasks.py").write_text("import echomq\nmq = echomq.EchoMQ()\n@mq.job\ndef job(): ...\n")
    command = [*UNSHARE_PIDS, sys.executable, "-m", "echomq", "worker", "tasks:mq", "--preload", "--burst"]
    done = python("-c", f"import os; os.execvp('unshare', {command})", folder=tmp_path, ECHOMQ_URL=server.url)
    assert (done.returncode, "lack the threads" in done.stderr) == (0, False), done.stderr


def test_embedded_server_path_is_unchanged_by_chdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    connections = EchoMQ(home="data").backend.connections
    before = repr(connections.server.source())
    monkeypatch.chdir(tmp_path.parent)
    assert repr(connections.server.source()) == before


@pytest.mark.usefixtures("with_and_without_preload")
def test_each_run_in_a_job_process_starts_with_the_decimal_context_of_the_import(mq, server, queue, tmp_path):
    more = """
import decimal
decimal.getcontext().rounding = decimal.ROUND_HALF_UP

@mq.job(name="price", process=True)
def price():
    rounded = str(round(decimal.Decimal("2.665"), 2))
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    return rounded
"""
    jobs = [mq.remote("price").enqueue() for _ in range(2)]
    with closing(Process(tmp_path, NOTING + more, server, queue, "--burst", "--pool", "1")) as worker:
        assert worker.wait() == 0, worker.log
    assert [job.get(0) for job in jobs] == ["2.67", "2.67"]
