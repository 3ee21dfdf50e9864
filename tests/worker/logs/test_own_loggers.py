"""A log handler or filter that raises disturbs no worker, job process or supervisor."""

from __future__ import annotations

import asyncio
import io
import logging
import signal

import pytest

from echomq import State, Worker
from echomq.worker.logs.own_loggers import protect_loggers
from support.subprocesses import NOTING, Process, cli


class ChatHandler(logging.Handler):
    def emit(self, record):
        raise ConnectionError("the chat service is down")


def request_filter(record):
    raise LookupError("there is no request")


@pytest.fixture(autouse=True)
def loggers_of_a_new_process(monkeypatch):
    """Undo the protection that the workers of earlier tests have left."""
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("echomq"):
            monkeypatch.delitem(vars(logger), "handle", raising=False)


@pytest.fixture
def chat_handler(mq):
    mq.connection()  # the warnings at a sender's first connect would raise
    logging.root.addHandler(handler := ChatHandler())
    yield
    logging.root.removeHandler(handler)


class User:
    """A result that can't be stored, of which a starting worker warns."""


async def run_good_and_failing_jobs(mq):
    @mq.job(max_attempts=1)
    async def charge(number: int):
        if number % 5 == 2:
            raise ValueError("the card was declined")

    jobs = await mq.aenqueue_many(charge.s(number) for number in range(20))
    await Worker(mq, burst=True).serve()
    states = await asyncio.gather(*(job.astate() for job in jobs))
    assert states == [State.DEAD if number % 5 == 2 else State.COMPLETED for number in range(20)]


async def test_raising_handler_stalls_no_job_and_is_reported_on_stderr(mq, chat_handler, capsys):
    await run_good_and_failing_jobs(mq)
    stderr = capsys.readouterr().err
    assert "--- Logging error ---" in stderr
    assert "ConnectionError: the chat service is down" in stderr
    assert "the card was declined" in stderr


async def test_raising_filter_stalls_no_job(mq, monkeypatch, capsys):
    monkeypatch.setattr(logging.getLogger("echomq.worker.jobs"), "filters", [request_filter])
    await run_good_and_failing_jobs(mq)
    assert "LookupError: there is no request" in capsys.readouterr().err


async def test_raising_handler_stalls_no_job_if_stderr_is_closed(mq, chat_handler, monkeypatch):
    monkeypatch.setattr("sys.stderr", stderr := io.StringIO())
    stderr.close()
    await run_good_and_failing_jobs(mq)


async def test_serve_survives_a_raising_handler_during_its_first_checks(mq, chat_handler, caplog, capsys):
    caplog.set_level(logging.INFO, "echomq")

    @mq.job
    async def returns_an_object() -> User:
        pass

    job = await returns_an_object.aenqueue()
    await Worker(mq, burst=True).serve()
    assert "returns_an_object" in capsys.readouterr().err
    assert await job.astate() is State.COMPLETED


def test_loggers_of_the_app_still_raise(chat_handler):
    protect_loggers()
    with pytest.raises(ConnectionError, match="chat service"):
        logging.getLogger("echomq_shop").error("the card was declined")


RAISING = (
    NOTING
    + """
import logging
from echomq import Supervisor

class ChatHandler(logging.Handler):
    def emit(self, record):
        raise ConnectionError("the chat service is down")

logging.basicConfig(level="INFO", handlers=[logging.StreamHandler(), ChatHandler()])

@mq.job(name="logs", process=True, max_attempts=1)
def logs() -> str:
    logging.getLogger("echomq.worker").warning("a line of EchoMQ's in a job process")
    return "logged"

if __name__ == "__main__":
    Supervisor(mq, processes=1).run()
"""
)


@pytest.mark.slow
def test_supervisor_and_job_process_survive_a_raising_handler(mq, server, queue, tmp_path):
    logs = mq.job(name="logs")(lambda: None)
    program = Process(tmp_path, RAISING, server, queue, command=("tasks.py",))
    try:
        assert logs.enqueue().get(timeout=50) == "logged"
        program.signal(signal.SIGTERM)
        assert program.wait() == 0, program.log
    finally:
        program.close()
    assert "the chat service is down" in program.log


CLOSING = (
    NOTING
    + """
import logging

@mq.job(name="closes", process=PROCESS, max_attempts=1)
def closes() -> None:
    sys.stderr.close()
    logging.getLogger("shop").warning("the job's own line")

@mq.job(name="fails", process=PROCESS, max_attempts=1)
def fails() -> None:
    raise ValueError("the card was declined")
"""
)


@pytest.mark.slow
@pytest.mark.parametrize("process", [False, True])
def test_worker_continues_after_a_job_has_closed_stderr(mq, server, queue, tmp_path, process):
    closes, fails = (mq.job(name=name)(lambda: None) for name in ("closes", "fails"))
    jobs = [closes.enqueue(), fails.enqueue(), closes.enqueue()]
    (tmp_path / "tasks.py").write_text(CLOSING.replace("PROCESS", str(process)))
    done = cli("worker", "tasks:mq", "--burst", "--concurrency=1", folder=tmp_path, ECHOMQ_URL=server.url, QUEUE=queue)
    assert done.returncode == 0, done.stderr
    assert [job.state() for job in jobs] == [State.COMPLETED, State.DEAD, State.COMPLETED]
