"""The end of a worker process: a first signal gives running jobs their grace, a second hands them back at once."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from echomq import EchoMQ, metrics
from echomq.protocol.replies import State
from support.embedded import alive
from support.requirements import require_linux
from support.servers import Server, wait_until
from support.subprocesses import SOURCE, Process

TASKS = """
import asyncio, os, time
from pathlib import Path
from echomq import EchoMQ

mq = EchoMQ(default_queue=os.environ["QUEUE"])
go = Path(__file__).with_name("go")

@mq.job(name="coroutine-until")
async def coroutine_until() -> None:
    print("started", flush=True)
    while not go.exists():
        await asyncio.sleep(0.01)
    print("ended", flush=True)

def until() -> None:
    print("started", flush=True)
    while not go.exists():
        time.sleep(0.01)
    print("ended", flush=True)

mq.job(name="plain-until")(until)
mq.job(name="apart-until", process=True)(until)

@mq.job(name="coroutine")
async def coroutine(seconds: float) -> None:
    print("started", flush=True)
    try:
        await asyncio.sleep(seconds)
    except asyncio.CancelledError:
        print("cancelled", flush=True)
        raise
    print("ended", flush=True)

@mq.job(name="plain")
def plain(seconds: float) -> None:
    print("started", flush=True)
    time.sleep(seconds)
    print("ended", flush=True)

@mq.job(name="apart", process=True)
def apart(seconds: float) -> None:
    print("started", flush=True)
    time.sleep(seconds)
    print("ended", flush=True)

@mq.job(name="unflushed")
def unflushed(seconds: float) -> None:
    print("never read")
    time.sleep(seconds)

@mq.job(name="flood")
def flood(seconds: float) -> None:
    print("never read" * 100_000)
    time.sleep(seconds)

@mq.job(name="borrowed")
async def borrowed(seconds: float) -> None:
    print("started", flush=True)
    await asyncio.to_thread(time.sleep, seconds)
    print("ended", flush=True)
"""


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Callable[..., Process]]:
    started: list[Process] = []

    def start(*options: str) -> Process:
        started.append(Process(tmp_path, TASKS, server, queue, *options))
        return started[-1]

    yield start
    for each in started:
        each.close()


def send(mq: EchoMQ, name: str, *seconds: float) -> str:
    if name not in mq.jobs:

        @mq.job(name=name)
        def job(*seconds: float) -> None: ...

    return mq.jobs[name].enqueue(*seconds).id


def assert_handed_back(mq: EchoMQ, queue: str, job_id: str) -> None:
    row = mq.run(metrics.row(queue, job_id))
    assert (row["state"], row["attempts"], row.get("failures", b"0")) == (b"pending", b"1", b"0")
    assert "last_error" not in row
    assert row.get("stalled", b"0") == b"0"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
@pytest.mark.parametrize("name", ["coroutine", "plain", "apart"])
def test_first_signal_lets_the_running_job_finish_and_stops_claims(
    mq: EchoMQ, queue: str, tmp_path: Path, start, name: str, number: int
) -> None:
    running = send(mq, f"{name}-until")
    worker = start("--concurrency", "1", "--grace", "600")
    worker.expect("started")
    waiting = send(mq, f"{name}-until")
    worker.signal(number)
    wait_until(lambda: "will claim no more jobs" in worker.log, what="the worker's hearing of it")
    (tmp_path / "go").touch()
    worker.expect("ended")
    assert worker.wait() == 0
    assert worker.lines.empty()
    assert mq.run(metrics.state(queue, running)) is State.ABSENT
    row = mq.run(metrics.row(queue, waiting))
    assert (row["state"], row["attempts"]) == (b"pending", b"0")


def test_a_coroutine_that_outlasts_the_grace_is_cancelled_and_handed_back(mq: EchoMQ, queue: str, start) -> None:
    job_id = send(mq, "coroutine", 60)
    worker = start("--grace", "0.2")
    worker.expect("started")
    worker.signal(signal.SIGTERM)
    worker.expect("cancelled")
    assert worker.wait() == 0
    assert_handed_back(mq, queue, job_id)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "borrowed", "apart"])
def test_sync_function_outlasting_the_grace_is_handed_back_at_process_exit(
    mq: EchoMQ, queue: str, start, name: str
) -> None:
    job_id = send(mq, name, 60)
    worker = start("--grace", "0.2")
    worker.expect("started")
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert worker.lines.empty()
    assert_handed_back(mq, queue, job_id)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["coroutine", "plain", "apart"])
def test_second_signal_hands_back_running_jobs_immediately(mq: EchoMQ, queue: str, start, name: str) -> None:
    job_id = send(mq, name, 60)
    worker = start("--grace", "600")
    worker.expect("started")
    worker.signal(signal.SIGTERM)
    wait_until(lambda: "SIGTERM: the worker will claim no more jobs" in worker.log)
    assert mq.run(metrics.state(queue, job_id)) is State.ACTIVE
    worker.signal(signal.SIGINT)
    assert worker.wait() == 0
    assert_handed_back(mq, queue, job_id)


@pytest.mark.slow
def test_idle_worker_exits_0_on_sigterm(start) -> None:
    worker = start()
    wait_until(lambda: "serving" in worker.log, seconds=40, what="the worker")
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0


def test_a_worker_that_is_killed_leaves_its_job_active(mq: EchoMQ, queue: str, start) -> None:
    job_id = send(mq, "coroutine", 60)
    worker = start()
    worker.expect("started")
    worker.signal(signal.SIGKILL)
    assert worker.wait() == -signal.SIGKILL
    assert mq.run(metrics.state(queue, job_id)) is State.ACTIVE


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "out"),
    [("plain", ">&-"), ("plain", ">&- 2>&-"), ("unflushed", "| exec sleep 0"), ("flood", "| exec sleep 60")],
    ids=["closed", "both closed", "broken", "full"],
)
def test_worker_hands_back_and_exits_with_closed_broken_or_full_stdout(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, name: str, out: str
) -> None:
    (tmp_path / "tasks.py").write_text(TASKS)
    job_id = send(mq, name, 60)
    words = [sys.executable, "-m", "echomq.cli", "worker", "tasks:mq", "--grace", "0.2"]
    script = f"""exec /bin/sh -c 'echo $$ >pid; exec "$@"' sh "$@" {out}"""
    environment = os.environ | {"ECHOMQ_URL": server.url, "QUEUE": queue, "PYTHONPATH": SOURCE, "PYTHONUNBUFFERED": ""}
    command = ["/bin/sh", "-c", script, "sh", *words]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True) as shell:
        try:
            wait_until(
                lambda: mq.run(metrics.state(queue, job_id)) is State.ACTIVE, seconds=40, what="the job is active"
            )
            worker = int((tmp_path / "pid").read_text())
            os.kill(worker, signal.SIGTERM)
            wait_until(lambda: not alive(worker), what="the end of the worker")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
    assert_handed_back(mq, queue, job_id)


def hears_signals(worker: Process) -> bool:
    """Whether a worker has its handlers: that of SIGHUP is its last, and Python itself has one for SIGINT."""
    status = Path(f"/proc/{worker.process.pid}/status").read_text()
    caught = int(next(line.split()[1] for line in status.splitlines() if line.startswith("SigCgt")), 16)
    return bool(caught >> (signal.SIGHUP - 1) & 1)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_a_worker_that_waits_for_a_frozen_server(
    mq: EchoMQ, server: Server, start_server, queue: str, tmp_path: Path, number: int
) -> None:
    require_linux("the signals that a process catches")
    frozen = start_server()
    frozen.freeze()
    worker = Process(tmp_path, TASKS, frozen, queue, url=f"{frozen.url}?connect_timeout=600&call_timeout=600")
    try:
        wait_until(lambda: hears_signals(worker), seconds=40, what="the worker's handlers")
        worker.signal(number)
        assert worker.wait() == 0  # long before the server's ten minutes to answer are over
    finally:
        worker.close()
        frozen.thaw()
    assert "the worker was told to stop while it was connecting" in worker.log
    assert "Traceback" not in worker.log


@pytest.mark.slow
def test_a_signal_ends_a_worker_that_waits_for_an_embedded_server(server: Server, queue: str, tmp_path: Path) -> None:
    require_linux("the signals that a process catches")
    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    with (home / "start.lock").open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)  # somebody starts one, and never comes to an end
        worker = Process(tmp_path, TASKS, server, queue, url="", home=str(home))
        try:
            wait_until(lambda: (home / "users.lock").exists(), seconds=40, what="the worker's hold")
            wait_until(lambda: hears_signals(worker), seconds=40, what="the worker's handlers")
            worker.signal(signal.SIGTERM)
            assert worker.wait() == 0
        finally:
            worker.close()
    assert "the worker was told to stop while it was connecting" in worker.log
    assert "Traceback" not in worker.log
