"""What a job prints appears line by line, but only in a process that exists for the worker."""

from __future__ import annotations

import signal
import sys

import pytest

from echomq.worker.lifecycle.own_process import print_line_by_line
from support.subprocesses import NOTING, python, starting

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("fresh_interpreters")]

TASKS = f"""{NOTING}
def print_and_hang(text):
    print(text)
    time.sleep(600)

mq.job(name="thread")(print_and_hang)
mq.job(name="process", process=True)(print_and_hang)
"""


@pytest.mark.parametrize("flags", [(), pytest.param(("--max-jobs", "9"), marks=pytest.mark.release)])
def test_printed_line_reaches_a_pipe_while_the_job_is_running(mq, server, queue, tmp_path, monkeypatch, flags):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        worker = start("--grace", "0", "--pool", "1", *flags)
        for name in ("thread", "process"):
            mq.remote(name).enqueue(name)
            worker.expect(name)


@pytest.mark.parametrize("prints", ["for number in range(1_000): print(number, 'x' * 200)", "print('last', end='')"])
def test_broken_pipe_fails_no_job_that_prints_and_is_reported_once(mq, server, queue, tmp_path, prints):
    tasks = f"""{NOTING}
reading, writing = os.pipe()
os.close(reading)
os.dup2(writing, 1)

@mq.job(name="chatty", max_attempts=1)
def chatty():
    {prints}
"""
    (tmp_path / "tasks.py").write_text(tasks)
    job = mq.remote("chatty").enqueue()
    environment = {"ECHOMQ_URL": server.url, "QUEUE": queue, "PYTHONUNBUFFERED": ""}
    done = python("-m", "echomq", "worker", "tasks:mq", "--burst", folder=tmp_path, **environment)
    assert (done.returncode, job.state()) == (0, "completed"), done.stderr
    assert done.stderr.count("Broken pipe") == 1


def test_timeout_that_interrupts_a_print_is_not_dropped(tmp_path, monkeypatch):
    errors = [TimeoutError("the job's timeout")]

    def write(data):
        if errors:
            raise errors.pop()
        return len(data)

    with (tmp_path / "output").open("w") as stream, monkeypatch.context() as patch:
        stream.buffer.raw.write = write
        patch.setattr(sys, "stdout", stream)
        patch.setattr(sys, "__stdout__", stream)
        print_line_by_line()
        with pytest.raises(TimeoutError, match="the job's timeout"):
            sys.stdout.write("line\n")


def test_program_that_contains_a_worker_keeps_its_buffering(server):
    program = """
import sys, echomq
mq = echomq.EchoMQ()
mq.job(name="show")(lambda: print(sys.stdout.line_buffering)).enqueue()
echomq.Worker(mq, burst=True).run()
"""
    assert python("-c", program, ECHOMQ_URL=server.url, PYTHONUNBUFFERED="").stdout == "False\n"
