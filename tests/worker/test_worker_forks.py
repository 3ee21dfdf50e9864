"""A fork inside a job: its child ends when it comes back from the job, and whatever ends by itself is left alone."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from echomq import EchoMQ, metrics
from support.claiming_ahead import GREEDY
from support.embedded import alive
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, noted, python

pytestmark = pytest.mark.usefixtures("fresh_interpreters")

TASKS = (
    NOTING
    + """
import multiprocessing, subprocess
from echomq import Middleware

class Hooks(Middleware):
    def after(self, job, result):
        note("after", 0)

def fork(then):
    if os.fork() == 0:
        note("copies", 0)
        if then == "raises":
            raise ValueError("in the copy")
        if then == "exits":
            raise SystemExit(0)
    else:
        note("parents", 0)
    return os.getpid()

def run(then):
    if then in ("returns", "raises", "exits"):
        return fork(then)
    if then == "multiprocessing":
        child = multiprocessing.get_context("fork").Process(target=note, args=("children", 0))
        child.start()
        child.join()
        assert child.exitcode == 0
    elif then == "preexec":
        subprocess.run([sys.executable, "-c", "pass"], preexec_fn=lambda: note("children", 0), check=True)
    else:
        child = os.fork()
        if child == 0:
            note("children", 0)
            os._exit(3)
        assert os.waitpid(child, 0)[1] == 3 << 8
    return os.getpid()

@mq.job(name="coroutine", max_attempts=1)
async def coroutine(then: str) -> int:
    return run(then)

@mq.job(name="awaits", max_attempts=1)
async def awaits(then: str) -> int:
    pid = run(then)
    await asyncio.sleep(0.2)
    return os.getpid()

@mq.job(name="spawns", max_attempts=1)
async def spawns(then: str) -> int:
    async def child():
        return run(then)
    return await asyncio.create_task(child())

@mq.job(name="plain", max_attempts=1)
def plain(then: str) -> int:
    return run(then)

@mq.job(name="process", max_attempts=1, process=True)
def process(then: str) -> int:
    return run(then)
"""
)
HOOKED = "mq.middleware(Hooks())\n"
ASYNCIO = "import sys; sys.modules['uvloop'] = None\n"
KINDS = ("coroutine", "awaits", "spawns", "plain", "process")


def begun(mq: EchoMQ, tmp_path: Path, server: Server, queue: str, tasks: str) -> Process:
    for name in KINDS:
        mq.job(name=name)(returns)
    return Process(tmp_path, tasks, server, queue, "--grace", "5", "--pool", "1", "--log-level", "error")


def returns(then: str) -> int:
    raise NotImplementedError(then)


@pytest.mark.slow
@pytest.mark.deadline(90)
@pytest.mark.parametrize("before", ["", ASYNCIO, HOOKED], ids=["uvloop", "asyncio", "middleware"])
def test_forked_child_that_returns_from_the_job_exits_without_settling_it(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, before: str
) -> None:
    tasks = before + TASKS if before == ASYNCIO else TASKS + before
    program = begun(mq, tmp_path, server, queue, tasks)
    try:
        for kind in KINDS:
            for then in ("returns", "raises", "exits"):
                answer = mq.jobs[kind].enqueue(then).get()
                assert answer == noted(tmp_path / "parents")[-1][1], "the parent's answer"
        wait_until(lambda: len(noted(tmp_path / "copies")) == 15, what="the copies have begun")
        copies = [pid for _, pid in noted(tmp_path / "copies")]
        wait_until(lambda: not any(map(alive, copies)), what="the copies have ended")
        wait_until(lambda: program.log.count("returned from the job's function") == 15, what="a line for each")
        counts = mq.run(metrics.counts(queue))
        assert (counts.completed, counts.failed, counts.dead) == (15, 0, 0)
        assert len(program.log.splitlines()) == 15, program.log
        assert not set(noted(tmp_path / "after")) & {(0, pid) for pid in copies}, "no hook runs in a copy"
        program.signal(signal.SIGTERM)
        assert program.wait() == 0, "it is not deaf"
    finally:
        for _, pid in noted(tmp_path / "copies"):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        program.close()


SPRINTING = f"""{TASKS}
from echomq.runtime.consumer import claim_ahead, handler_runner, pace, sprints

vars(claim_ahead).update({GREEDY})
pace.exp = lambda _: 1.0
handler_runner.BRIEF_S = sprints.BRIEF_S = sprints.SPRINT_S = 600
forked, sprint = [], sprints._Sprint.run

def noting(*args):
    forked.append(False)
    return sprint(*args)

sprints._Sprint.run = noting

@mq.job(name="brief")
def brief(number: int) -> None:
    note("ran", number)
    if forked and not any(forked):
        forked[-1] = True
        fork("returns")
"""


@pytest.mark.slow
def test_forked_child_does_not_continue_a_sprint(mq: EchoMQ, server: Server, queue: str, tmp_path: Path) -> None:
    mq.enqueue_many(mq.remote("brief").s(number) for number in range(300))
    program = Process(tmp_path, SPRINTING, server, queue, "--log-level", "error")
    try:
        wait_until(lambda: mq.run(metrics.counts(queue)).completed == 300)
        wait_until(lambda: "returned from the job's function" in program.log, what="the copy has ended")
        (_, parent), ran = noted(tmp_path / "parents")[0], noted(tmp_path / "ran")
        assert sorted(ran) == [(number, parent) for number in range(300)]
    finally:
        program.close()


WAKES = """
import asyncio, os, signal, threading, time, uvloop
from echomq.runtime import fork_guard

async def main():
    loop, woken = asyncio.get_running_loop(), asyncio.Event()
    fork_guard.guard(main)
    told, tell = os.pipe()
    await asyncio.sleep(0)  # it has polled
    if (child := os.fork()) == 0:
        os.read(told, 1)
        await asyncio.sleep(60)
    thread = threading.Thread(target=loop.call_soon_threadsafe, args=(int,))
    thread.start()
    thread.join()
    os.write(tell, b"1")
    assert os.waitpid(child, 0)[1] == 1 << 8
    await asyncio.sleep(0)
    signal.alarm(20)  # ends a loop that no thread can wake
    await loop.run_in_executor(None, time.sleep, 0.2)  # the loop sleeps before the thread ends

uvloop.new_event_loop().run_until_complete(main())
"""


@pytest.mark.slow
def test_forked_child_does_not_consume_the_workers_event_loop_wakeup() -> None:
    done = python("-c", WAKES)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("returned from the job's function") == 1


@pytest.mark.slow
@pytest.mark.deadline(60)
def test_forked_child_that_exits_by_itself_triggers_no_warning(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    program = begun(mq, tmp_path, server, queue, TASKS + HOOKED)
    try:
        for kind in KINDS:
            for then in ("multiprocessing", "preexec", "os._exit"):
                mq.jobs[kind].enqueue(then).get()
        assert len(noted(tmp_path / "children")) == 15
        program.signal(signal.SIGTERM)
        assert program.wait() == 0
        assert program.log == ""
    finally:
        program.close()


LOCKED_STREAM = """
import logging, os, signal, sys, threading, warnings, echomq

warnings.simplefilter("ignore")  # Python warns of a fork in a process with threads
name, process = sys.argv[1], os.getpid()
stream, is_locked, has_forked = getattr(sys, name), threading.Event(), threading.Event()
log = logging.getLogger("app")
log.addHandler(logging.StreamHandler(stream))

def write_slowly(data, write=stream.buffer.raw.write):
    if os.getpid() == process:
        is_locked.set()
        has_forked.wait()
    return write(data)

def child():
    signal.alarm(30)  # ends a child that hangs
    print("child prints", file=stream)
    log.warning("child logs")

mq = echomq.EchoMQ()

@mq.job(name="hold")
def hold():
    stream.buffer.raw.write = write_slowly
    print("worker prints", file=stream, flush=True)

@mq.job(name="fork")
def fork():
    is_locked.wait()
    if (pid := os.fork()) == 0:
        child()
        os._exit(0)
    os.waitpid(pid, 0)
    has_forked.set()

hold.enqueue(), fork.enqueue()
echomq.Worker(mq, burst=True, concurrency=2).run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("stream", ["stdout", "stderr"])
def test_forked_child_can_write_to_a_stream_that_another_job_had_locked(server, stream):
    done = python("-c", LOCKED_STREAM, stream, ECHOMQ_URL=server.url, PYTHONUNBUFFERED="")
    lines = [line for line in getattr(done, stream).splitlines() if line.startswith(("child ", "worker "))]
    assert lines == ["child prints", "child logs", "worker prints"], done.stderr
