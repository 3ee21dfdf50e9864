"""Builds the callback jobs (`on_success`, `on_failure`, `on_dead`) that are enqueued when a job is settled."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from echomq.app.client.send_options import NO_OPTIONS
from echomq.app.client.server_clock import QueueClock, host_clock
from echomq.app.errors import EnvelopeError, JobDefinitionError
from echomq.app.jobs.callback_arguments import Failure, Success
from echomq.app.jobs.job_function import JobFunction, check_needs_no_lane
from echomq.app.payload.encoding import Envelope, decode, decode_body, write_envelope
from echomq.app.payload.value_errors import reason_without_value
from echomq.identity.minter import mint
from echomq.protocol.errors import PayloadTooLargeError, last_attempt
from echomq.protocol.replies import Claimed
from echomq.protocol.validation import payload_of
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime.error_text import one_line
from echomq.runtime.outcomes import Bury, Done, Outcome, Retry

log: Final = logging.getLogger("echomq.worker")


class CallbackFactory:
    """Creates the callbacks for an app's jobs."""

    def __init__(self, jobs: Mapping[str, JobFunction[..., Any]], now_ms: QueueClock = host_clock) -> None:
        self._now_ms = now_ms
        self._jobs = jobs

    def attach(
        self, outcome: Outcome, job: JobFunction[..., Any], queue: str, claimed: Claimed, envelope: Envelope
    ) -> Outcome:
        """Return the outcome with its callbacks attached."""
        own = job.defaults.callbacks
        on_success, on_failure = envelope.on_success or own.on_success, envelope.on_failure or own.on_failure
        attempt = claimed.failures + 1
        if isinstance(outcome, Done):
            if on_success is None:
                return outcome
            result = job.returns.plain(payload_of(outcome.result))
            success = Success(claimed.id, job.name, queue, attempt, result, *_args_and_meta(job, envelope))
            return replace(outcome, then=self._job(on_success, success))
        if not isinstance(outcome, Retry | Bury):
            return outcome
        error, call = _escaped(outcome.error), _args_and_meta(job, envelope)
        if isinstance(outcome, Retry) and attempt < (outcome.max_attempts or job.defaults.max_attempts):
            failure = Failure(claimed.id, job.name, queue, attempt, error, False, outcome.delay_ms, *call)
            return replace(outcome, then=self._job(on_failure, failure))
        failure = Failure(claimed.id, job.name, queue, attempt, error, True, None, *call)
        if isinstance(outcome, Retry):
            outcome = replace(outcome, then=self._job(on_failure, failure))
        return replace(outcome, at_death=self._job(envelope.send_on_dead or own.on_dead, failure))

    def for_owed(self, queue: str, owed: OwedCallback) -> Callback | None:
        """Return the `on_dead` callback of a job that died outside a worker, or None if its envelope names none."""
        try:
            envelope = decode(owed.payload)
        except EnvelopeError:
            return None
        if not isinstance(envelope.on_dead, str):
            return None
        job = self._jobs.get(envelope.job)
        name, call = envelope.job if job is None else job.name, _args_and_meta(job, envelope)
        # An attempt that ended with a lapsed lease is not counted in `failures`.
        attempt = last_attempt(owed.error, failures=owed.failures, stalled=owed.stalled)
        failure = Failure(owed.id, name, queue, attempt, _escaped(owed.error), True, None, *call)
        return self._job(envelope.on_dead, failure)

    def _job(self, name: str | None, record: Success | Failure) -> Callback | None:
        """Build a callback that takes `record`. If that is too large, leave out the arguments and the result."""
        if name is None:
            return None
        try:
            try:
                return Callback(mint(), self._payload(name, record))
            except PayloadTooLargeError:
                omitted = {"args": None, "kwargs": None} | ({"result": None} if isinstance(record, Success) else {})
                short = msgspec.structs.replace(record, **omitted)
                return Callback(mint(), self._payload(name, short))
        except JobDefinitionError as error:
            log.error("%s: %s", record.id, one_line(error))
            return None
        except Exception as error:  # noqa: BLE001  (a codec may raise anything)
            # Leave out the error's own text, which may quote the arguments.
            why = reason_without_value(error.__cause__ if isinstance(error.__cause__, Exception) else error)
            log.error("%s: %s cannot be enqueued as its callback: %s", record.id, one_line(name), why)
            return None

    def _payload(self, name: str, record: Success | Failure) -> bytes:
        job = self._jobs.get(name)
        args = (msgspec.to_builtins(record),)
        if job is not None:
            options = job.defaults.sends
            check_needs_no_lane("its callback", job.name, options)
            if hooks := job.mq.send_hooks:
                options = options.with_hook_meta(hooks, job.name, record.queue, (record,))
            return options.with_expiry(job.encoded(args, {}, options), self._now_ms(job.queue))
        # Another worker may know this job, as in a rolling deploy. Any of our jobs leads to the app.
        mq = next(iter(self._jobs.values())).mq
        meta = NO_OPTIONS.with_hook_meta(mq.send_hooks, name, record.queue, (record,)).meta
        more = {} if meta is None else {"meta": msgspec.json.decode(meta)}
        return write_envelope(name, args, {}, more, codec=mq.codecs.first, max_bytes=mq.max_payload)


def _args_and_meta(
    job: JobFunction[..., Any] | None, envelope: Envelope
) -> tuple[list[Any] | None, dict[str, Any] | None, dict[str, Any] | None]:
    """Return the fields that `Success` and `Failure` end with. Arguments that cannot be decoded here are None."""
    if envelope.codec is None:
        return envelope.args, envelope.kwargs, envelope.meta
    if job is not None and (codec := job.mq.codecs.get(envelope.codec)) is not None:
        with suppress(EnvelopeError):
            call = decode_body(envelope, codec)
            return call.args, call.kwargs, envelope.meta
    return None, None, envelope.meta


def _escaped(error: str) -> str:
    """Escape an error as the job's row does: it may quote invalid Unicode, such as a file name."""
    return error.encode("utf-8", "backslashreplace").decode()
