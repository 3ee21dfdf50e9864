"""Retries whose stack keeps recurring store and log a short error; everything else gets the whole one."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ, Failure, Worker, telemetry
from echomq.app.errors import split_traceback
from echomq.runtime.error_text import retry_texts
from echomq.runtime.outcomes import Retry
from echomq.worker.execution import repeated_errors
from echomq.worker.execution.repeated_errors import WHOLE_PER_MINUTE, RepeatedErrors
from support.servers import Server
from support.subprocesses import NOTING, Process

HOUR = 3_600
SHORTENED = "... shortened"


@pytest.fixture(autouse=True)
def long_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repeated_errors, "_MINUTE_S", 3_600)


def connect(n: int, kind: type[Exception]) -> None:
    raise kind(f"refused by postgres://ada:{'sesame'}@db for order {n}")


def call_service(n: int, kind: type[Exception] = OSError) -> None:
    try:
        connect(n, kind)
    except Exception as error:
        raise RuntimeError(f"order {n} failed") from error


def retry_of(function: Any, *args: object) -> Retry:
    with pytest.raises(Exception) as caught:
        function(*args)
    text, short = retry_texts(caught.value)
    return Retry(text, internal_short_error=short)


def saturated() -> RepeatedErrors:
    errors = RepeatedErrors()
    for n in range(WHOLE_PER_MINUTE):
        retry = retry_of(call_service, n)
        assert errors.text_for(f"job{n}", retry, is_last=False) == retry.error
    return errors


def test_short_error_has_the_messages_the_frame_that_raised_and_a_logged_job() -> None:
    errors = saturated()
    errors.note_logged("job7", retry_of(call_service, 7))
    message, rest = split_traceback(errors.text_for("late", retry_of(call_service, 555), is_last=False))
    assert message == "RuntimeError: order 555 failed"
    assert rest.count('File "') == 1
    assert "raise RuntimeError(" in rest
    assert "OSError: refused by postgres://***@db for order 555" in rest
    assert rest.endswith("see job job7 in the worker's log")


def test_last_attempt_new_cause_and_next_minute_keep_the_whole_error(monkeypatch: pytest.MonkeyPatch) -> None:
    errors, same, other_cause = saturated(), retry_of(call_service, 1), retry_of(call_service, 1, KeyError)
    assert errors.text_for("last", same, is_last=True) == same.error
    assert errors.text_for("other", other_cause, is_last=False) == other_cause.error
    assert SHORTENED in errors.text_for("same", same, is_last=False)
    monkeypatch.setattr(repeated_errors, "_MINUTE_S", 0)
    assert errors.text_for("later", same, is_last=False) == same.error


def test_error_stays_whole_if_its_short_form_is_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repeated_errors, "WHOLE_PER_MINUTE", 0)
    retry = retry_of(int, "x")
    assert RepeatedErrors().text_for("job", retry, is_last=False) == retry.error


@pytest.mark.table
@pytest.mark.parametrize("kind", ["plain", "async", "batch"])
def test_worker_shortens_the_row_and_the_log_but_not_events_and_callbacks(
    kind: str, server: Server, queue: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repeated_errors, "WHOLE_PER_MINUTE", 2)
    told: list[str] = []
    with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(name="alert", queue=f"{queue}-alerts")
        def alert(failure: Failure) -> None:
            told.append(failure.error)

        def plain(n: int) -> None:
            call_service(n)

        async def coroutine(n: int) -> None:
            call_service(n)

        def batch(numbers: list[int]) -> None:
            call_service(numbers[0])

        options: dict[str, Any] = {"name": "notify", "max_attempts": 2, "backoff": HOUR, "on_failure": alert}
        if kind == "batch":
            notify = mq.batch(queue=queue, size=6, **options)(batch)
        else:
            notify = mq.job(**options)(plain if kind == "plain" else coroutine)
        jobs = [notify.enqueue(n) for n in range(6)]
        end = telemetry.hub.observe(lambda event: isinstance(event, telemetry.Failed) and told.append(event.error))
        try:
            with caplog.at_level(logging.WARNING):
                Worker(mq, burst=True).run()
        finally:
            end()
        stored = {job.id: job.info().error for job in jobs}
        logged = {vars(record)["job_id"]: vars(record) for record in caplog.records if hasattr(record, "traceback")}
        assert stored == {job_id: f"{fields['error']}\n{fields['traceback']}" for job_id, fields in logged.items()}
        short = [error for error in stored.values() if SHORTENED in error]
        assert len(short) == 4
        assert all("in connect" in stored[error.split("see job ")[1].split()[0]] for error in short)
        assert ["in connect" in error for error in told] == [True] * 12
        assert [group.count for group in mq.inspect.failures()] == [6]
        assert mq.inspect.jobs(error="OSError: refused").count() == 6


TASKS = f"""{NOTING}
from echomq import Fixed
from echomq.worker.execution import repeated_errors

repeated_errors.WHOLE_PER_MINUTE, repeated_errors._MINUTE_S = 2, 3_600

@mq.job(process=True, max_attempts=2, backoff=3_600)
def load() -> None:
    import json
    json.loads("x")
"""


@pytest.mark.slow
def test_failures_in_all_job_processes_count_together(server: Server, queue: str, tmp_path: Path) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        load = mq.job(name="tasks.load")(lambda: None)
        jobs = [load.enqueue() for _ in range(6)]
        worker = Process(tmp_path, TASKS, server, queue, "--burst", "--pool", "2")
        try:
            assert worker.wait() == 0
        finally:
            worker.close()
        assert sum(SHORTENED in job.info().error for job in jobs) == worker.log.count(SHORTENED) == 4
