"""A failure's text has what Python prints, within a bound."""

from __future__ import annotations

import asyncio
import logging
import traceback
from typing import Any

import pytest

from echomq import Discard, EchoMQ, Failure, JobFailed, Snooze, Worker
from echomq.app.errors import split_traceback
from echomq.cli.log_format import JsonFormatter, TextFormatter
from echomq.runtime.error_text import MAX_TEXT, class_path, failure_text, retry_texts
from support.servers import Server
from support.subprocesses import NOTING, Process
from support.task_groups import raise_in_tasks


def raised(error: BaseException, depth: int = 0, cause: BaseException | None = None) -> BaseException:
    def down(left: int) -> None:
        if left:
            across(left)
        raise error from cause

    def across(left: int) -> None:
        down(left - 1)

    with pytest.raises(type(error)):
        down(depth)
    return error


def noted() -> BaseException:
    error = raised(KeyError("a"))
    error.add_note("row 17")
    return error


def handling() -> BaseException:
    error = raised(KeyError("a"))
    error.__context__, error.__suppress_context__ = raised(OSError("first")), False
    return error


@pytest.mark.parametrize(
    "error",
    [
        raised(RuntimeError("two\nlines"), cause=raised(KeyError(1))),
        raised(RuntimeError("its cause was never raised"), cause=KeyError(1)),
        raised(ExceptionGroup("all", [raised(KeyError(1), cause=OSError()), ExceptionGroup("some", [OSError(2)])])),
        noted(),
        handling(),
    ],
)
def test_failure_text_is_the_message_followed_by_the_python_traceback(error: BaseException) -> None:
    message, rest = split_traceback(failure_text(error))
    assert message == f"{type(error).__name__}: {error}"
    assert rest.endswith("".join(traceback.format_exception(error)).rstrip())


def test_a_suppressed_context_and_the_password_in_a_cause_stay_hidden() -> None:
    error = handling()
    error.__suppress_context__ = True
    assert "first" not in failure_text(error)
    password = "sesame"
    text = failure_text(raised(RuntimeError(), cause=OSError(f"postgres://ada:{password}@db")))
    assert "OSError: postgres://***@db" in text


def test_frames_and_long_messages_are_truncated_before_any_exception_is_dropped() -> None:
    parts = [raised(ValueError(f"part {n} " + "é" * 100_000), depth=50) for n in range(8)]
    text = failure_text(raised(ExceptionGroup("all", parts)))
    assert len(text.encode()) <= MAX_TEXT
    assert all(f"ValueError: part {n} é" in text for n in range(8))
    assert "outer calls left out" in text
    assert "é...\n" in text


def test_truncated_exception_chain_keeps_both_ends() -> None:
    error = raised(OSError("the root"))
    for n in range(500):
        error = raised(RuntimeError(n), cause=error)
    text = failure_text(error)
    assert len(text.encode()) <= MAX_TEXT
    assert text.index("OSError: the root") < text.index("the middle is left out") < text.rindex("RuntimeError: 499")


def test_exception_cause_appears_in_job_failed_log_callback_and_search(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    told: list[str] = []
    with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(name="alert")
        def alert(failure: Failure) -> None:
            told.append(failure.error)

        @mq.job(name="load", max_attempts=1, on_dead=alert)
        def load(n: int) -> None:
            parts = [OSError("x" * 2_000), OSError("y" * 2_000), KeyError(n * 1_111)]
            raise RuntimeError("import failed") from ExceptionGroup("parts", parts)

        jobs = [load.enqueue(n) for n in (7, 8)]
        caplog.clear()
        with caplog.at_level(logging.ERROR):
            Worker(mq, burst=True, concurrency=1).run()
        with pytest.raises(JobFailed) as caught:
            jobs[0].get()
        assert caught.value.error == "RuntimeError: import failed"
        logged = [each.format(caplog.records[0]) for each in (TextFormatter(), JsonFormatter())]
        assert all("KeyError: 7777" in text for text in (caught.value.traceback, told[0], *logged))
        assert [job.id for job in mq.inspect.jobs(error="KeyError: 7777")] == [jobs[0].id]
        assert [(each.error, each.count) for each in mq.inspect.failures()] == [(caught.value.error, 2)]
        assert jobs[0].info().failed_attempts[0].error == caught.value.error


def test_a_discard_keeps_its_cause_and_a_timeout_shows_where_the_job_was(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(name="give_up")
        def give_up() -> None:
            raise Discard("no customer") from KeyError(7 * 1_111)

        @mq.job(name="hang", timeout=0.01, max_attempts=1)
        async def hang() -> None:
            await asyncio.Event().wait()

        jobs = [give_up.enqueue(), hang.enqueue()]
        Worker(mq, burst=True).run()
        discarded, late = (split_traceback(job.info().error) for job in jobs)
    assert (discarded[0], late[0]) == ("discarded: no customer", "TimeoutError: not done after 10 ms")
    assert "KeyError: 7777" in discarded[1]
    assert "await asyncio.Event().wait()" in late[1]


TASKS = f"""{NOTING}
@mq.job(process=True, max_attempts=1)
def load() -> None:
    raise RuntimeError("import failed") from KeyError(7 * 1_111)
"""


@pytest.mark.slow
def test_exception_cause_from_a_job_process_is_stored_and_logged(server: Server, queue: str, tmp_path: Any) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        job = mq.job(name="tasks.load")(lambda: None).enqueue()
        worker = Process(tmp_path, TASKS, server, queue, "--burst")
        try:
            assert worker.wait() == 0
        finally:
            worker.close()
        assert "KeyError: 7777" in job.info().error
        assert "KeyError: 7777" in worker.log


def from_task_group(*errors):
    with pytest.raises(ExceptionGroup) as caught:
        asyncio.run(raise_in_tasks(*errors))
    return caught.value


@pytest.mark.parametrize(
    ("errors", "head"),
    [
        ([ConnectionError("refused"), KeyError(1), ConnectionError()], "ConnectionError: refused (and KeyError)"),
        ([Snooze(1), OSError("a\nb"), KeyError(), IndexError()], "OSError: a (and IndexError, KeyError)\nb"),
        ([Discard("no"), Snooze(1)], "Discard: no (and Snooze)"),
        ([ExceptionGroup("bad rows", [KeyError()])], "ExceptionGroup: bad rows (1 sub-exception)"),
    ],
)
def test_error_of_a_task_group_begins_with_its_first_real_error(errors, head):
    group = from_task_group(from_task_group(*errors))
    message, trace = split_traceback(failure_text(group))
    assert message.strip() == head
    assert "unhandled errors in a TaskGroup" in trace
    assert class_path(group).endswith(f".{head.partition(':')[0]}")


def test_short_error_of_a_task_group_keeps_the_frame_that_raised():
    _, (_, short) = retry_texts(from_task_group(Snooze(1), raised(ConnectionError("refused"))))
    assert short.splitlines()[1].endswith("in down")
