"""Signals still work with a blocked loop, a paused supervisor or a reload in progress."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ, metrics
from echomq.protocol.replies import State
from support.embedded import alive
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, Start, noted, starting

pytestmark = pytest.mark.chaos

TASKS = (
    NOTING
    + """
@mq.job(name="work")
async def work(number: int, seconds: float = 0.0) -> None:
    note("begun", number)
    await asyncio.sleep(seconds)
    note("done", number)

@mq.job(name="block")
async def block(number: int, seconds: float) -> None:
    note("begun", number)
    while not (here / "go").exists():
        time.sleep(0.01)
    time.sleep(seconds)
    note("done", number)
"""
)
HOOK = """
@mq.on_%s
def hook() -> None:
    note("%s", 0)
    time.sleep(600)
"""
SHORT_WAIT = "from echomq.worker.lifecycle import signals; signals.CLEANUP_TIMEOUT_S /= 10\n"
ASYNCIO = "import sys; sys.modules['uvloop'] = None\n"


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.fixture
def app(mq: EchoMQ) -> EchoMQ:
    """An app with the same job names as `TASKS`, for enqueuing."""
    for name in ("work", "block"):
        mq.job(name=name)(lambda number, seconds=0.0: None)
    return mq


def wait_for_notes(path: Path, count: int = 1) -> None:
    """Wait until the file has `count` notes."""
    wait_until(lambda: len(noted(path)) >= count, seconds=40, what=f"{count} in {path.name}")


# A blocked loop. The two signals differ, because pending signals of the same kind are merged.


@pytest.mark.parametrize("loop", ["", ASYNCIO], ids=["uvloop", "asyncio"])
def test_a_second_signal_ends_a_worker_whose_start_up_hook_blocks_the_loop(
    start: Start, tmp_path: Path, loop: str
) -> None:
    process = start(tasks=loop + SHORT_WAIT + TASKS + HOOK % ("startup", "startup"))
    wait_for_notes(tmp_path / "startup")
    process.signal(signal.SIGTERM)
    process.signal(signal.SIGINT)
    assert process.wait() == 0
    assert "again while the event loop was blocked; exiting with no active jobs" in process.log


def test_a_second_signal_ends_a_worker_whose_shutdown_hook_blocks_the_loop(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start(tasks=TASKS + HOOK % ("shutdown", "shutdown"))
    job = app.jobs["work"].enqueue(1)
    wait_for_notes(tmp_path / "done")
    process.signal(signal.SIGTERM)
    wait_for_notes(tmp_path / "shutdown")
    assert app.run(metrics.state(queue, job.id)) is State.ABSENT
    process.signal(signal.SIGINT)
    assert process.wait() == 0
    assert "with no active jobs" in process.log


@pytest.mark.parametrize("loop", ["", ASYNCIO], ids=["uvloop", "asyncio"])
def test_job_blocking_the_loop_still_completes_after_two_signals(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path, loop: str
) -> None:
    process = start(tasks=loop + SHORT_WAIT + TASKS)
    job = app.jobs["block"].enqueue(1, 2.2)
    wait_for_notes(tmp_path / "begun")
    process.signal(signal.SIGTERM)
    process.signal(signal.SIGINT)
    (tmp_path / "go").touch()
    assert process.wait() == 0
    assert len(noted(tmp_path / "done")) == 1
    assert app.run(metrics.state(queue, job.id)) is State.ABSENT
    assert "the event loop was blocked" not in process.log
    assert "SIGINT again: handing back the running jobs at once" in process.log or "SIGTERM again" in process.log


# A supervisor


def test_sigstop_of_the_supervisor_loses_no_jobs(start: Start, app: EchoMQ, queue: str, tmp_path: Path) -> None:
    process = start("--processes", "2", "--concurrency", "2")
    wait_until(lambda: process.log.count(f"serving {queue}") == len(process.workers()) == 2, what="both workers")
    work = app.jobs["work"]
    app.enqueue_many(work.s(number, 0.01) for number in range(20))
    wait_for_notes(tmp_path / "done", 20)
    process.signal(signal.SIGSTOP)
    try:
        app.enqueue_many(work.s(number, 0.01) for number in range(20, 60))
        wait_for_notes(tmp_path / "done", 60)
        wait_until(lambda: app.run(metrics.counts(queue)).completed == 60, what="the jobs are settled")
        (victim, _) = process.workers()
        os.kill(victim, signal.SIGKILL)
        wait_until(lambda: not alive(victim), what="its end")
        app.enqueue_many(work.s(number, 0.01) for number in range(60, 80))
        wait_for_notes(tmp_path / "done", 80)
        assert len(process.workers()) == 2
    finally:
        process.signal(signal.SIGCONT)
    wait_until(lambda: len(process.workers()) == 3, seconds=40, what="another worker for the one that was killed")
    app.enqueue_many(work.s(number) for number in range(80, 100))
    wait_for_notes(tmp_path / "done", 100)
    process.signal(signal.SIGTERM)
    assert process.wait() == 0
    assert Counter(number for number, _ in noted(tmp_path / "done")) == Counter(range(100))
    assert app.run(metrics.counts(queue)).completed == 100


def test_sigterm_sent_to_a_suspended_supervisor_is_handled_on_sigcont(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--processes", "2")
    job = app.jobs["work"].enqueue(1, 1.0)
    wait_for_notes(tmp_path / "begun")
    process.signal(signal.SIGSTOP)
    process.signal(signal.SIGTERM)
    process.signal(signal.SIGCONT)
    assert process.wait() == 0
    assert app.run(metrics.state(queue, job.id)) is State.ABSENT


def test_reload_gives_running_jobs_their_grace_and_then_runs_the_new_code(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--reload", "--concurrency", "2")
    short, long = app.jobs["work"].enqueue(1, 1.0), app.jobs["work"].enqueue(2, 600)
    wait_for_notes(tmp_path / "begun", 2)
    (tmp_path / "tasks.py").write_text(TASKS.replace("asyncio.sleep(seconds)", "asyncio.sleep(0)"))
    wait_for_notes(tmp_path / "done", 2)
    (first, old), (second, new) = noted(tmp_path / "done")
    assert (first, second, old != new) == (1, 2, True)
    assert noted(tmp_path / "begun")[-1] == (2, new)
    wait_until(lambda: app.run(metrics.counts(queue)).completed == 2, what="both ends")
    assert {app.run(metrics.state(queue, each.id)) for each in (short, long)} == {State.ABSENT}
    assert app.run(metrics.counts(queue)).failed == 0
    process.wait_for_log("tasks.py changed; restarting the workers")


# Duplicates

LONG_WINDOW = "from echomq.worker.lifecycle import signals; signals._DUPLICATE_S = 600\n"
HELD_AT_EXIT = """
import atexit

@atexit.register
def at_exit():
    note("exiting", 0)
    while not (here / "exit").exists():
        time.sleep(0.01)

@mq.job(name="hold")
def hold() -> None:
    note("begun", 0)
    while not (here / "go").exists():
        time.sleep(0.01)
"""


@pytest.mark.parametrize(
    ("loop", "options"), [("", ()), (ASYNCIO, ()), ("", ("--processes", "2"))], ids=["uvloop", "asyncio", "supervisor"]
)
def test_a_duplicate_signal_cuts_off_neither_jobs_nor_atexit_functions(server, mq, queue, tmp_path, loop, options):
    command = ("-c", loop + LONG_WINDOW + "from echomq.cli.program import run; run()", "worker", "tasks:mq")
    with closing(Process(tmp_path, TASKS + HELD_AT_EXIT, server, queue, *options, command=command)) as process:
        job = mq.remote("hold", queue=queue).enqueue()
        wait_for_notes(tmp_path / "begun")
        process.signal(signal.SIGTERM)
        process.wait_for_log("no more")
        process.signal(signal.SIGTERM)
        (tmp_path / "go").touch()
        wait_for_notes(tmp_path / "exiting")
        process.signal(signal.SIGTERM)
        (tmp_path / "exit").touch()
        assert (process.wait(), job.state()) == (0, State.COMPLETED), process.log
        assert " again" not in process.log
