"""Logs one line per job to `echomq.worker.jobs`, once the server has confirmed its outcome.

For formatters and filters, each record has the attributes `job_id`, `job_name`, `queue`, `attempt`, `outcome`,
`duration_ms` and, when known, `lane`, `lateness_ms`, `retry_in_ms`, `error` and `traceback`. Arguments are included
only on request. Above INFO, a completed job costs just a level check.

`lateness_ms` is the time, by the server's clock, from when the job was due to the start of its first run. A job is due
at its schedule's slot, at the time given to `.at(...)`, or when its id was minted plus any `.after(...)` delay. It is
omitted if the due time is unknown: after an earlier claim, or if the payload may have replaced that of a job due at
another time.
"""

from __future__ import annotations

import logging
import time
from enum import StrEnum
from typing import Any, Final

import msgspec

from echomq.app.client.server_clock import QueueClock, host_clock
from echomq.app.disabled_loggers import enable_loggers
from echomq.app.errors import split_traceback
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.json_values import encode_value
from echomq.identity.id_format import unix_ms
from echomq.identity.text import escaped
from echomq.protocol.errors import is_cancellation
from echomq.protocol.replies import Claimed, RetryReply
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.error_text import one_line
from echomq.runtime.outcomes import Bury, Done, Lapsed, Later, Outcome, Released, Retry

log: Final = logging.getLogger("echomq.worker.jobs")

MAX_ARGUMENTS: Final = 2_000
"""The most characters of a job's arguments that are logged."""


class End(StrEnum):
    """How a run ended."""

    DONE = "done"
    FAILED = "failed"
    DEAD = "dead"
    CANCELLED = "cancelled"
    SNOOZED = "snoozed"
    RELEASED = "handed back"
    LAPSED = "lapsed"


_LEVELS: Final = {End.FAILED: logging.WARNING, End.DEAD: logging.ERROR, End.LAPSED: logging.ERROR}


class JobLog:
    """Logs a worker's jobs, with their arguments as JSON if `arguments` is set."""

    def __init__(self, *, arguments: bool = False, now_ms: QueueClock = host_clock) -> None:
        self._now_ms = now_ms
        self._arguments = arguments

    def told(self, queue: str, active: ActiveJob, verdict: object) -> bool:
        """Log a job's outcome, given the server's verdict. Return False to leave the logging to the caller."""
        run = active.run
        if not isinstance(run, LogEntry):
            return False
        end = end_of(active, verdict)
        if end is None:
            return False
        level = _LEVELS.get(end, logging.INFO)
        if log.disabled:  # a job has configured logging, as database migrations do
            enable_loggers()
        if log.isEnabledFor(level):
            run.write(level, queue, end, active, self._now_ms(queue), arguments=self._arguments)
        return True

    def listens(self) -> bool:
        """Return whether completed jobs are logged at all."""
        return log.isEnabledFor(logging.INFO) or log.disabled


class LogEntry(msgspec.Struct, eq=False):
    """The data for one run's log line."""

    _claimed: Claimed
    _job: JobFunction[..., Any]
    _envelope: Envelope
    _began: float = msgspec.field(default_factory=time.perf_counter)
    _took_s: float | None = None

    def start_timer(self) -> None:
        self._began = time.perf_counter()

    def stop_timer(self) -> None:
        """Record the duration. Only the first call counts."""
        if self._took_s is None:
            self._took_s = time.perf_counter() - self._began

    def write(self, level: int, queue: str, end: End, active: ActiveJob, now_ms: int, *, arguments: bool) -> None:
        claimed, outcome = self._claimed, active.outcome
        self.stop_timer()
        took_ms = (self._took_s or 0.0) * 1_000
        fields: dict[str, object] = {
            "job_id": claimed.id,
            "job_name": self._job.name,
            "queue": queue,
            "attempt": claimed.failures + 1,
            "outcome": end.value,
            "duration_ms": round(took_ms, 3),
        }
        parts = [f"{claimed.id} {self._job.name} attempt {claimed.failures + 1} {end.value}, {took_ms:.1f} ms"]
        if claimed.group is not None:
            fields["lane"] = claimed.group
        if (late_ms := self._lateness_ms(now_ms)) is not None:
            fields["lateness_ms"] = late_ms
            parts.append(f", {late_ms} ms late")
        if isinstance(outcome, Later) or (end is End.FAILED and isinstance(outcome, Retry)):
            fields["retry_in_ms"] = outcome.delay_ms
            parts.append(f", again in {outcome.delay_ms} ms")
        if isinstance(outcome, Retry | Bury | Lapsed):
            error, frames = split_traceback(outcome.error)
            fields["error"] = one_line(error, MAX_ARGUMENTS)
            parts.append(f": {escaped(one_line(error))}")
            if frames:
                fields["traceback"] = frames
        if arguments:
            fields["arguments"] = sent = self._arguments_text()
            parts.append(f", called with {escaped(one_line(sent))}")
        log.log(level, "%s", "".join(parts), extra=fields)

    def _lateness_ms(self, now_ms: int) -> int | None:
        claimed, sent = self._claimed, self._envelope
        if claimed.attempts != 1 or sent.at_ms is False:
            return None
        due_ms = unix_ms(claimed.id)
        if isinstance(sent.slot_ms, int):
            due_ms = sent.slot_ms
        elif isinstance(sent.at_ms, int):
            due_ms = max(due_ms, sent.at_ms)
        elif isinstance(sent.delay_ms, int):
            due_ms += sent.delay_ms
        began_ms = now_ms - round((time.perf_counter() - self._began) * 1_000)
        return max(0, began_ms - due_ms)

    def _arguments_text(self) -> str:
        sent = self._envelope
        text = encode_value({"args": sent.args, "kwargs": sent.kwargs}).decode("utf-8", "replace")
        return one_line(text, MAX_ARGUMENTS)


def end_of(active: ActiveJob, verdict: object) -> End | None:
    """Return how a run ended, or None if the server's verdict does not say."""
    outcome: Outcome | None = active.outcome
    if verdict is RetryReply.DEAD:
        # A timeout sets the cancel token too, but its outcome is a failure.
        if isinstance(outcome, Bury) and (active.reason is not None or is_cancellation(outcome.error)):
            return End.CANCELLED
        return End.DEAD
    if verdict is RetryReply.SCHEDULED:
        return End.FAILED
    match outcome:
        case Done():
            return End.DONE
        case Later():
            return End.SNOOZED
        case Released():
            return End.RELEASED
        case Lapsed():
            return End.LAPSED
        case _:
            return None
