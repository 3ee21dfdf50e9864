"""Decides whether a job that raised is retried, and after what delay, or is snoozed, discarded or cancelled.

The backoff policies, which compute the delays, are in protocol/backoff.py.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from echomq.app.jobs.backoff_option import default_backoff
from echomq.app.jobs.deciding_error import deciding_error, reported_error
from echomq.app.jobs.decorator_options import attempts_allowed
from echomq.app.jobs.job_function import JobFunction
from echomq.app.jobs.retry_snooze_discard import Cancelled, Discard, Snooze, retry_in
from echomq.app.jobs.retry_snooze_discard import Retry as RetryRequest
from echomq.app.payload.encoding import Envelope
from echomq.protocol.backoff import delay_ms
from echomq.protocol.errors import DISCARDED, JobCancelledError, as_cancellation
from echomq.protocol.replies import Claimed
from echomq.runtime.cancellation import LOST, current
from echomq.runtime.error_text import class_path, retry_texts, traceback_of, with_traceback
from echomq.runtime.outcomes import RELEASED, Bury, Later, Outcome, Retry, is_last_attempt

log: Final = logging.getLogger("echomq.worker")


def outcome_of_error(error: BaseException, job: JobFunction[..., Any], claimed: Claimed, envelope: Envelope) -> Outcome:
    """Return the outcome of an attempt that raised `error`.

    The last failure is a `Retry` too: the server counts it, and marks the job dead once it reaches `max_attempts`.
    """
    deciding = deciding_error(error, job.defaults)
    try:
        requested = _requested_outcome(deciding)
    except BaseException:  # noqa: BLE001  (inspecting a user's exception may raise anything)
        requested = None
    if requested is not None:
        return requested
    failures = claimed.failures + 1
    max_attempts = attempts_allowed(job.defaults, envelope.max_attempts, deciding, failures)
    if (trace := traceback_of(error)) is not None:
        BaseException.with_traceback(error, trace.tb_next)  # hide our own frame
    retry = retry_in(deciding)
    wait_ms = None if retry is None else retry.delay_ms
    if wait_ms is None:
        wait_ms = 0 if is_last_attempt(claimed.failures, max_attempts) else _backoff_ms(job, failures)
    cause = reported_error(error, deciding)
    text, short = retry_texts(cause)
    return Retry(
        text, delay_ms=wait_ms, max_attempts=max_attempts, error_class=class_path(cause), internal_short_error=short
    )


def outcome_of_shortage(
    error: MemoryError, job: JobFunction[..., Any], claimed: Claimed, envelope: Envelope
) -> Outcome:
    """Fail one attempt of a job that the worker had no memory to decode.

    The job has not run, so `retry_on` and `discard_on` don't apply, as for an explicit `Retry`.
    """
    request = RetryRequest()
    request.__cause__ = error
    return outcome_of_error(request, job, claimed, envelope)


def _requested_outcome(error: BaseException) -> Outcome | None:
    if isinstance(error, Snooze):
        return Later(error.delay_ms)
    if isinstance(error, Discard):
        return _dead_outcome(f"{DISCARDED}{error.reason}", error)
    if isinstance(error, Cancelled | JobCancelledError):
        return _cancelled(error)
    return None


def _cancelled(error: Exception) -> Outcome:
    token = current.get(None)
    if token is not None and token.reason == LOST:
        # The lease was lost; this is not a cancel request. The server will reject this outcome, and the job's new owner
        # settles it.
        return RELEASED
    return _dead_outcome(as_cancellation(str(error)), error)


def _dead_outcome(reason: str, error: Exception) -> Bury:
    """Return the outcome that makes a job dead after it has discarded or cancelled itself.

    The stored error includes a traceback only if `error` was raised `from` another exception.
    """
    return Bury(reason if error.__cause__ is None else with_traceback(reason, error), error_class=class_path(error))


def _backoff_ms(job: JobFunction[..., Any], failures: int) -> int:
    try:
        return delay_ms(job.defaults.backoff, failures)
    except BaseException:
        # The policy may be a user's function. Whatever it raises, the job must still be settled.
        log.exception("the backoff of job %s did not return a valid delay; using the default backoff", job.name)
        return default_backoff(failures)
