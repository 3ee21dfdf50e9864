"""A worker in a thread acts on a `stop()` that comes just after the thread has started, but not on an earlier one."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from echomq import Worker
from echomq.worker import stopping
from echomq.worker.lifecycle import own_process
from support.manual import DOCS
from support.subprocesses import python


@pytest.fixture
def job(mq):
    return mq.job(name="work")(lambda: "done").enqueue()


@contextmanager
def in_a_thread(worker, target):
    """Call `target` in a thread, and expect it to return by the end of the block."""
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(target)
        try:
            yield
            running.result(timeout=40)
        finally:
            worker.stop_soon()


def test_stop_while_run_creates_its_loop_is_kept_for_that_run_only(mq, job, monkeypatch):
    worker, new_runner = Worker(mq), own_process.new_runner
    in_run, was_stopped = threading.Event(), threading.Event()

    def slow_runner():
        in_run.set()
        was_stopped.wait()
        return new_runner()

    monkeypatch.setattr(own_process, "new_runner", slow_runner)
    for _ in range(2):  # the second time, the worker still knows the closed loop of its first run
        in_run.clear()
        was_stopped.clear()
        with in_a_thread(worker, worker.run):
            in_run.wait()
            worker.stop()
            was_stopped.set()
    assert job.state() == "pending"
    with in_a_thread(worker, worker.run):
        assert job.get() == "done"
        worker.stop()


@pytest.mark.parametrize("run", [Worker.run, lambda worker: asyncio.run(worker.serve())], ids=["run", "serve"])
def test_stop_waits_for_a_thread_that_has_not_reached_the_worker_yet(mq, job, monkeypatch, run):
    monkeypatch.setattr(stopping, "_THREAD_START_MS", 3_600_000)
    worker, is_stopping = Worker(mq), threading.Event()
    with in_a_thread(worker, lambda: is_stopping.wait() and run(worker)):
        is_stopping.set()
        worker.stop()


def test_stop_before_run_does_nothing(mq, job):
    worker = Worker(mq, burst=True)
    worker.stop()
    worker.run()
    assert job.get(0) == "done"


async def test_stop_after_a_refused_run_does_not_stop_a_later_serve(mq, job):
    worker = Worker(mq, burst=True)
    with pytest.raises(RuntimeError, match="event loop"):
        worker.run()
    worker.stop()
    await worker.serve()
    assert await job.result(0) == "done"


INTERRUPTED_TASKS = """
import asyncio, signal, sys, threading
from echomq import EchoMQ

mq = EchoMQ(max_attempts=1)
signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell may have started the tests with SIGINT ignored
is_waiting, aending = threading.Event(), mq.aending

async def note_and_wait(*arguments):
    is_waiting.set()
    return await aending(*arguments)

mq.aending = note_and_wait

@mq.job
async def send(to):
    while not is_waiting.is_set():  # an earlier Ctrl-C would leave the coroutine of get() unstarted, and Python warns
        await asyncio.sleep(0.001)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    await sys.modules["__main__"].worker._stopping.requested.wait()
    print(await asyncio.to_thread(str.upper, to))
"""


@pytest.mark.slow
def test_manuals_recipe_lets_a_job_use_a_thread_pool_after_ctrl_c(server, tmp_path):
    page = (DOCS / "worker-in-python.md").read_text(encoding="utf-8")
    (tmp_path / "program.py").write_text(page.partition("```python\n")[2].partition("```")[0])
    (tmp_path / "tasks.py").write_text(INTERRUPTED_TASKS)
    done = python("program.py", folder=tmp_path, ECHOMQ_URL=server.url)
    assert done.stdout == "ADA@EXAMPLE.ORG\n"
    assert done.stderr.endswith("KeyboardInterrupt\n")
