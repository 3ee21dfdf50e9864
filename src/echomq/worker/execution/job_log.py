"""Logs one line per job to `echomq.worker.jobs`, once the server has confirmed its outcome.

In the worker's own text format, many quick jobs that complete together share a line, which lists their ids.

For formatters and filters, each record has the attributes `job_id`, `job_name`, `queue`, `attempt`, `outcome`,
`duration_ms` and, when known, `lane`, `lateness_ms`, `retry_in_ms`, `waits_for`, `error` and `traceback`. Arguments are
included only on request. If the log level is above INFO, all the jobs completed in one round trip cost a single level
check.

A record with a `traceback` also has `exc_info` and `exc_text`, which is where other formatters look for one.

`lateness_ms` is the time, by the server's clock, from when the job was due (`due_ms`) to the start of its first run.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from enum import StrEnum
from itertools import batched
from typing import Any, Final

import msgspec

from echomq.app.client.server_clock import QueueClock, host_clock
from echomq.app.errors import split_traceback
from echomq.app.inspect.why_waiting.row_words import hours_wait_words
from echomq.app.jobs.job_context import due_ms
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.json_values import encode_value
from echomq.app.payload.memo_values import words
from echomq.helpers.text import escaped
from echomq.protocol.errors import is_cancellation
from echomq.protocol.replies import Claimed, RetryReply
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer.settlement import BatchReporter
from echomq.runtime.error_text import one_line
from echomq.runtime.outcomes import Bury, Declined, Done, Lapsed, Later, Outcome, OutsideHours, Released, Retry, Waiting
from echomq.times.milliseconds import format_duration
from echomq.worker.execution.repeated_errors import RepeatedErrors
from echomq.worker.logs.log_batch import JobError, log_batch, only_reader
from echomq.worker.logs.own_loggers import enable_loggers

log: Final = logging.getLogger("echomq.worker.jobs")

MAX_ARGUMENTS: Final = 2_000
"""The most characters of a job's arguments that are logged."""
_MANY: Final = 16
_QUICK_MS: Final = 10
"""If a round trip completes `_MANY` jobs, those that took less than this at their first run share lines of text."""
_IDS_IN_LINE: Final = 200
"""So many ids leave a line short enough to be written to a pipe in one piece."""
_HEADING: Final = "Traceback (most recent call last):"


class End(StrEnum):
    """How a run ended."""

    DONE = "done"
    """The job completed."""
    FAILED = "failed"
    """The attempt failed, and the job will be retried."""
    DEAD = "dead"
    """The job is dead."""
    CANCELLED = "cancelled"
    """The job was cancelled."""
    SNOOZED = "snoozed"
    """The job raised `Snooze`."""
    WAITS = "waits"
    """The job waits at a `sleep`, a `receive` or a `gather`."""
    RELEASED = "handed back"
    """The job went back to its queue without a failure."""
    LAPSED = "lapsed"
    """The job stalled."""
    PUT_OFF = "put off"
    """The job did not run, because it was outside its hours."""


_LEVELS: Final = {End.FAILED: logging.WARNING, End.DEAD: logging.ERROR, End.LAPSED: logging.ERROR}


class JobLog(BatchReporter):
    """Logs a worker's jobs, with their arguments as JSON if `arguments` is set."""

    def __init__(self, *, arguments: bool = False, now_ms: QueueClock = host_clock) -> None:
        self._now_ms = now_ms
        self._arguments = arguments
        self._repeated_errors = RepeatedErrors()

    def told(self, queue: str, active: ActiveJob, verdict: object) -> bool:
        """Log a job's outcome, given the server's verdict. Return False to leave the logging to the caller."""
        end = end_of(active, verdict)
        if end is None or not isinstance(active.run, LogEntry):
            return False
        self._write(_LEVELS.get(end, logging.INFO), queue, end, [active])
        if isinstance(active.outcome, Retry) and active.run.stored_error == active.outcome.error:
            self._repeated_errors.note_logged(active.job.id, active.outcome)
        return True

    def error_to_store(self, active: ActiveJob, retry: Retry, *, is_last: bool) -> str:
        """See `BatchReporter`. The log gets the same text, while events and callbacks get the whole error."""
        if not isinstance(run := active.run, LogEntry):
            return retry.error
        if run.stored_error is None:
            run.stored_error = self._repeated_errors.text_for(active.job.id, retry, is_last=is_last)
        return run.stored_error

    def completed(self, queue: str, done: list[ActiveJob]) -> None:
        """See `BatchReporter`."""
        self._write(logging.INFO, queue, End.DONE, done)

    def listens(self) -> bool:
        """Return whether completed jobs are logged at all."""
        return log.isEnabledFor(logging.INFO) or log.disabled

    def _write(self, level: int, queue: str, end: End, ended: list[ActiveJob]) -> None:
        if log.disabled:
            # A job has reconfigured logging, as database migrations do, and that has disabled this logger.
            enable_loggers()
        if not log.isEnabledFor(level):
            return
        now_ms, now, word, is_done = self._now_ms(queue), time.perf_counter(), str(end), end is End.DONE
        entries: list[tuple[str, dict[str, object]]] = []
        handler = only_reader(log, level)
        has_fields = handler is None or handler.own_formatter.writes_fields
        if len(ended) >= _MANY and not has_fields and not self._arguments:
            entries, ended = _shared_lines(ended)
        for active in ended:
            if isinstance(run := active.run, LogEntry):
                late_ms = run.lateness_ms(now_ms, now)
                text, fields = run.describe(word, late_ms), run.fields(queue, word, late_ms) if has_fields else {}
                if not is_done:
                    text += _describe_outcome(fields, end, active.outcome, run.stored_error)
                if self._arguments:
                    fields["arguments"] = sent = run.arguments_text()
                    text += f", called with {escaped(one_line(sent))}"
                entries.append((text, fields))
        if handler is not None:
            handler.write(handler.own_formatter.lines(log.name, level, entries))
            return
        with log_batch:
            for text, fields in entries:
                # Do what `log.log` does, but skip its search of the stack for the caller.
                record = log.makeRecord(log.name, level, __file__, 0, "%s", (text,), None, "write")
                vars(record).update(fields)
                if not is_done and "traceback" in fields:
                    _add_exception(record, str(fields["error"]), str(fields["traceback"]))
                log.handle(record)


def _shared_lines(done: list[ActiveJob]) -> tuple[list[tuple[str, dict[str, object]]], list[ActiveJob]]:
    """Return entries that list the ids of each function's quick jobs, and the jobs that need a line of their own."""
    quick, others = defaultdict[str, list[str]](list), list[ActiveJob]()
    for active in done:
        run = active.run
        if isinstance(run, LogEntry) and (run.took_s or 0.0) * 1_000 < _QUICK_MS and active.job.attempts == 1:
            quick[run.job.name].append(active.job.id)
        else:
            others.append(active)
    return [
        (f"{name} done, each in under {_QUICK_MS} ms: {' '.join(part)}", {})
        for name, ids in quick.items()
        for part in batched(ids, _IDS_IN_LINE, strict=False)
    ], others


def _add_exception(record: logging.LogRecord, error: str, frames: str) -> None:
    """Attach an error to a log record.

    Python's formatters print `exc_text`. Others, such as loguru's and structlog's, read only `exc_info`.
    """
    error, frames = escaped(error), escaped(frames)
    record.exc_info = (JobError, JobError(f"{error}\n{frames}"), None)
    # The stored traceback of an exception without causes has only the frames, so add the heading and the message.
    record.exc_text = frames if _HEADING in frames else f"{_HEADING}\n{frames}\n{error}"


def _describe_outcome(fields: dict[str, object], end: End, outcome: Outcome | None, stored_error: str | None) -> str:
    """Add the delay and the error to a record's fields, and return them as text."""
    text = ""
    if end is End.WAITS and isinstance(outcome, Waiting):
        fields["waits_for"] = outcome.entry
        return f", for {words(outcome.entry)}"
    if isinstance(outcome, Later) or (end is End.FAILED and isinstance(outcome, Retry)):
        fields["retry_in_ms"] = outcome.delay_ms
        text = f", again in {format_duration(outcome.delay_ms)}"
    if isinstance(outcome, OutsideHours):
        text += f": {hours_wait_words(escaped(outcome.hours))}"
    if isinstance(outcome, Retry | Bury | Lapsed):
        error, frames = split_traceback(stored_error if stored_error and end is End.FAILED else outcome.error)
        fields["error"] = one_line(error, MAX_ARGUMENTS)
        text += f": {escaped(one_line(error))}"
        if frames:
            fields["traceback"] = frames
    return text


class LogEntry(msgspec.Struct, eq=False):
    """The data for one run's log line."""

    claimed: Claimed
    job: JobFunction[..., Any]
    envelope: Envelope
    began: float = msgspec.field(default_factory=time.perf_counter)
    took_s: float | None = None
    stored_error: str | None = None
    """The error that was sent to the server, which is shortened if its stack keeps recurring."""

    def start_timer(self) -> None:
        self.began = time.perf_counter()

    def stop_timer(self) -> None:
        """Record the duration. Only the first call counts."""
        if self.took_s is None:
            self.took_s = time.perf_counter() - self.began

    def describe(self, end: str, late_ms: int | None) -> str:
        """Return the text that all log lines have in common."""
        if self.took_s is None:
            self.stop_timer()
        claimed, took_ms = self.claimed, (self.took_s or 0.0) * 1_000
        late = "" if late_ms is None else f", {late_ms} ms late"
        return f"{claimed.id} {self.job.name} attempt {claimed.failures + 1} {end}, {took_ms:.1f} ms{late}"

    def fields(self, queue: str, end: str, late_ms: int | None) -> dict[str, object]:
        """Return the same facts as a record's fields. Call `describe` first."""
        claimed, took_ms = self.claimed, (self.took_s or 0.0) * 1_000
        fields: dict[str, object] = {
            "job_id": claimed.id,
            "job_name": self.job.name,
            "queue": queue,
            "attempt": claimed.failures + 1,
            "outcome": end,
            "duration_ms": (took_ms * 1_000 + 0.5) // 1 / 1_000,  # much faster than `round`
        }
        if claimed.group is not None:
            fields["lane"] = claimed.group
        if late_ms is not None:
            fields["lateness_ms"] = late_ms
        return fields

    def lateness_ms(self, now_ms: int, now: float) -> int | None:
        """Return how late the run started, given the server's time (`now_ms`) and `perf_counter()` (`now`)."""
        due = due_ms(self.claimed, self.envelope)
        return None if due is None else max(0, now_ms - round((now - self.began) * 1_000) - due)

    def arguments_text(self) -> str:
        sent = self.envelope
        text = encode_value({"args": sent.args, "kwargs": sent.kwargs}).decode("utf-8", "replace")
        return one_line(text, MAX_ARGUMENTS)


def end_of(active: ActiveJob, verdict: object) -> End | None:
    """Return how a run ended, or None if the outcome and the server's verdict don't determine that."""
    outcome: Outcome | None = active.outcome
    if verdict is RetryReply.DEAD:
        # A timeout also sets the cancel token's `reason`, but does not end in `Bury`, so it is not a cancellation.
        if isinstance(outcome, Bury) and (active.reason is not None or is_cancellation(outcome.error)):
            return End.CANCELLED
        return End.DEAD
    if verdict is RetryReply.SCHEDULED:
        return End.FAILED
    match outcome:
        case Done():
            return End.DONE
        case Waiting():
            return End.WAITS
        case OutsideHours():
            return End.PUT_OFF
        case Later() if not isinstance(outcome, Declined):  # declined jobs have their own log lines, which are limited
            return End.SNOOZED
        case Released():
            return End.RELEASED
        case Lapsed():
            return End.LAPSED
        case _:
            return None
