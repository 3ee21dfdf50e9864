"""A plain `echomq worker` gets rid of threads that never return, and stays the same process."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Start, noted, starting

TASKS = f"""{NOTING}
note("imported", len(os.environ.get("CHANGED", "")))
os.environ["CHANGED"] = "yes"
while (here / "hold").exists():
    time.sleep(0.01)

@mq.job(name="hang", timeout=0.05, max_attempts=1)
def hang() -> None:
    os.chdir("/")
    time.sleep(600)

@mq.job(name="work")
def work() -> None:
    note("done", 0)

@mq.on_shutdown
def goodbye() -> None:
    note("shut down", 0)
    if (here / "block").exists():
        (here / "block").unlink()
        time.sleep(600)
"""


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


def test_stuck_worker_restarts_with_the_same_pid_and_environment_and_runs_jobs(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    hang, work = (mq.job(name=name)(lambda: None) for name in ("hang", "work"))
    hung, waiting = [hang.enqueue(), hang.enqueue()], work.enqueue()
    worker = start("--concurrency", "2", "--burst")
    assert worker.wait() == 0
    pid = worker.process.pid
    assert noted(tmp_path / "imported") == noted(tmp_path / "shut down") == [(0, pid)] * 2
    assert (noted(tmp_path / "done"), waiting.state()) == ([(0, pid)], "completed")
    assert [(job.info().attempts, job.info().failures, job.info().stalled) for job in hung] == [(1, 1, 0)] * 2


@pytest.mark.slow
def test_blocking_shutdown_hook_delays_the_restart_only_by_the_grace_period(
    start: Start, mq: EchoMQ, tmp_path: Path
) -> None:
    (tmp_path / "block").touch()
    for name in ("hang", "work"):
        mq.job(name=name)(lambda: None).enqueue()
    worker = start("--concurrency", "1", "--grace", "1")
    wait_until(lambda: noted(tmp_path / "done"), seconds=40, what="the job that waits")
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0


@pytest.mark.slow
def test_sigterm_during_the_restart_exits_0(start: Start, mq: EchoMQ, tmp_path: Path) -> None:
    worker = start("--concurrency", "1")
    wait_until(mq.inspect.workers, seconds=40, what="the worker")
    (tmp_path / "hold").touch()
    mq.job(name="hang")(lambda: None).enqueue()
    wait_until(lambda: noted(tmp_path / "imported")[1:], seconds=40, what="the second import")
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
