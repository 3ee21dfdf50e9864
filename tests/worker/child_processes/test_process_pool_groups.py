"""A job's subprocesses end with its job process, unless they have their own session."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from echomq import EchoMQ, metrics
from support.embedded import alive
from support.machine_load import stretched
from support.requirements import require_linux
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, noted

pytestmark = pytest.mark.chaos

TASKS = (
    NOTING
    + """
import ctypes, signal, subprocess

@mq.job(name="starts", process=True, max_attempts=1)
def starts(then: str) -> None:
    for session in (False, True):
        child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"], start_new_session=session)
        note("sessions" if session else "started", child.pid)
    if then == "sleeps":
        time.sleep(600)
    elif then == "holds the GIL":
        note("holding", os.getpid())
        ctypes.PyDLL(None).sleep(600)
    elif then == "dies":
        os.kill(os.getpid(), signal.SIGKILL)
    elif then == "moves":
        os.setpgid(0, os.getpgid(os.getppid()))

mq.job(name="hangs", process=True, max_attempts=1, timeout=0.05)(lambda: time.sleep(600))
"""
)


AS_ON_MACOS = """
from echomq._system import system
system._prctl = lambda: None
ctypes.CDLL(None).prctl(1, 0, 0, 0, 0)  # a job process has asked for a signal at its parent's end before this import
"""


@pytest.fixture(params=["Linux", "no prctl", "preload"])
def program(request: pytest.FixtureRequest, tmp_path: Path, server: Server, queue: str) -> Iterator[Process]:
    require_linux("prctl")
    tasks = TASKS + (AS_ON_MACOS if request.param == "no prctl" else "")
    process = Process(tmp_path, tasks, server, queue, "--pool", "1", *["--preload"] * (request.param == "preload"))
    yield process
    process.signal(signal.SIGTERM)
    try:
        process.process.wait(stretched(30))
    finally:
        # They hold its streams open.
        for number, _ in noted(tmp_path / "sessions") + noted(tmp_path / "started") + noted(tmp_path / "holding"):
            with suppress(ProcessLookupError):
                os.kill(number, signal.SIGKILL)
        process.close()


def started(tmp_path: Path) -> tuple[int, int]:
    """The process that a job has started, and the one with a session of its own."""
    wait_until(lambda: noted(tmp_path / "sessions"), seconds=40, what="the job has begun")
    ((one, _),), ((other, _),) = noted(tmp_path / "started"), noted(tmp_path / "sessions")
    return one, other


@pytest.mark.deadline(60)
@pytest.mark.parametrize("then", ["returns", "moves", "cancelled"])
def test_killing_a_job_process_kills_its_subprocesses_in_the_same_session(
    mq: EchoMQ, queue: str, program: Process, tmp_path: Path, then: str
) -> None:
    mq.job(name="starts")(lambda then: None)
    send = mq.jobs["starts"]
    if then == "cancelled":
        job = send.enqueue("sleeps")
        child, daemon = started(tmp_path)
        job.cancel("enough")
    else:
        send.enqueue(then).get()
        child, daemon = started(tmp_path)
        assert alive(child)
        mq.remote("hangs").enqueue()  # it times out in the same process
    wait_until(lambda: mq.run(metrics.counts(queue)).dead == 1, what="the job is dead")
    wait_until(lambda: not alive(child), what="so is what it has started")
    assert alive(daemon)


@pytest.mark.deadline(60)
def test_subprocesses_are_killed_when_their_job_process_crashes(mq: EchoMQ, program: Process, tmp_path: Path) -> None:
    mq.job(name="starts")(lambda then: None)
    mq.jobs["starts"].enqueue("dies")
    wait_until(lambda: len(noted(tmp_path / "sessions")) == 3, seconds=40, what="three lapses")
    children = [number for number, _ in noted(tmp_path / "started")]
    wait_until(lambda: not any(map(alive, children)), what="nothing is left of any")


@pytest.mark.parametrize("program", ["preload"], indirect=True)
def test_template_kills_the_subprocesses_of_a_crashed_job_process_without_the_workers_help(mq, program, tmp_path):
    mq.job(name="starts")(lambda then: None).enqueue("returns").get()
    ((child, job_process),) = noted(tmp_path / "started")
    program.signal(signal.SIGSTOP)
    try:
        os.kill(job_process, signal.SIGKILL)
        wait_until(lambda: not alive(child), what="the end of the subprocess")
    finally:
        program.signal(signal.SIGCONT)


@pytest.mark.deadline(60)
def test_subprocesses_of_an_idle_job_process_are_killed_when_the_worker_exits(
    mq: EchoMQ, queue: str, program: Process, tmp_path: Path
) -> None:
    mq.job(name="starts")(lambda then: None)
    mq.jobs["starts"].enqueue("returns")
    child, daemon = started(tmp_path)
    wait_until(lambda: mq.run(metrics.counts(queue)).completed == 1, what="it is done")
    assert alive(child), "a process is used again, and so what it has started stays"
    program.signal(signal.SIGTERM)
    assert program.process.wait() == 0
    wait_until(lambda: not alive(child), what="it has ended with the worker")
    assert alive(daemon)


def test_job_process_holding_the_gil_exits_when_its_worker_is_killed(
    mq: EchoMQ, program: Process, tmp_path: Path
) -> None:
    mq.job(name="starts")(lambda then: None)
    mq.jobs["starts"].enqueue("holds the GIL")
    wait_until(lambda: noted(tmp_path / "holding"), what="the job has begun")
    ((pid, _),) = noted(tmp_path / "holding")
    wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_SLEEPING, what="it is in the call")
    program.process.kill()
    wait_until(lambda: not alive(pid), what="its end")
