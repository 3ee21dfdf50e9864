"""Builds the callback jobs (`on_success`, `on_failure`, `on_dead`) that are enqueued when a job is settled."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple, cast

import msgspec

from echomq.app.app import App
from echomq.app.client.planned import Send, new_send
from echomq.app.client.receipts import receipt_of, with_token
from echomq.app.client.send_options import NO_OPTIONS, SendOptions, stored_options
from echomq.app.client.sending import asend
from echomq.app.client.server_clock import QueueClock
from echomq.app.errors import EnvelopeError, JobDefinitionError, ResultError
from echomq.app.jobs.callback_arguments import Failure, Success
from echomq.app.jobs.decorator_options import Callbacks
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope, decode, decode_body, name_in, write_envelope
from echomq.app.payload.return_values import ReturnValue
from echomq.app.payload.value_errors import reason_without_value
from echomq.identity.minter import mint
from echomq.protocol.errors import EchoMQError, InvalidInputError, last_attempt, stems_from_cancellation
from echomq.protocol.replies import Claimed
from echomq.protocol.validation import MAX_PAYLOAD, MAX_PRIORITY, payload_of
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime.error_text import one_line
from echomq.runtime.outcomes import Bury, Done, Forwarded, Later, Outcome, Retry, is_last_attempt

log: Final = logging.getLogger("echomq.worker")

_FORWARD_RETRY_MS: Final = 1_000
_MINTED: Final = {"minted": "1"}
"""The option that gives a callback the next free id if its own is taken."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppCallback(Callback):
    """A callback together with its `Send`, which eager mode needs in order to run it."""

    job: Send


class _CallbackChoice(NamedTuple):
    """A callback's name and options. The options are objects if set in the job's code, or JSON if set by a send."""

    name: str | None
    options: Any = None


class CallbackFactory:
    """Creates the callbacks for an app's jobs."""

    def __init__(self, mq: App, now_ms: QueueClock, *, forwards: bool) -> None:
        self._mq = mq
        self._jobs = mq.names
        self._now_ms = now_ms
        self._forwards = forwards
        """Whether a callback for another queue is first added to its job's queue, and forwarded from there.

        That is needed whenever the jobs are stored on a server.
        """

    def attach(
        self, outcome: Outcome, job: JobFunction[..., Any], queue: str, claimed: Claimed, envelope: Envelope
    ) -> Outcome:
        """Return the outcome with its callbacks attached."""
        own = job.defaults.callbacks
        on_success, on_failure = (
            _choose_callback("on_success", envelope, own),
            _choose_callback("on_failure", envelope, own),
        )
        attempt = claimed.failures + 1
        if isinstance(outcome, Done):
            if on_success.name is None:
                return outcome
            result, why = _result_or_error(job, payload_of(outcome.result))
            success = Success(claimed.id, job.name, queue, attempt, result, *_args_and_meta(job, envelope), why)
            return replace(outcome, then=self._try_build_callback(on_success, success))
        if not isinstance(outcome, Retry | Bury):
            return outcome
        error, call = _escaped(outcome.error), _args_and_meta(job, envelope)
        if isinstance(outcome, Retry) and not is_last_attempt(
            claimed.failures, outcome.max_attempts or job.defaults.max_attempts
        ):
            failure = Failure(claimed.id, job.name, queue, attempt, error, False, outcome.delay_ms, *call)
            return replace(outcome, then=self._try_build_callback(on_failure, failure))
        failure = Failure(claimed.id, job.name, queue, attempt, error, True, None, *call)
        if isinstance(outcome, Retry):
            outcome = replace(outcome, then=self._try_build_callback(on_failure, failure))
        if stems_from_cancellation(outcome.error):
            return outcome
        return replace(outcome, at_death=self._try_build_callback(_choose_callback("on_dead", envelope, own), failure))

    def for_owed(self, queue: str, owed: OwedCallback) -> Callback | None:
        """Return the `on_dead` callback for a job that died without enqueuing it, or None if none is configured."""
        try:
            envelope = decode(owed.payload)
        except EnvelopeError:
            if (name := name_in(owed.payload, len(owed.payload))) is None:
                return None
            envelope = Envelope(1, name)
        job = self._jobs.get(envelope.job)
        own = Callbacks(on_dead=self._mq.internal_on_dead) if job is None else job.defaults.callbacks
        chosen = _choose_callback("on_dead", envelope, own)
        if isinstance(envelope.on_dead, str) and envelope.on_dead != chosen.name:
            # The sender's code named a different `on_dead` callback than this worker's code. Use the sender's.
            chosen = _CallbackChoice(envelope.on_dead)
        if chosen.name is None or (job is None and chosen.name == envelope.job):
            return None
        name, call = envelope.job if job is None else job.name, _args_and_meta(job, envelope)
        # An attempt that ended with an expired lease is not counted in `failures`.
        attempt = last_attempt(owed.error, failures=owed.failures, stalled=owed.stalled)
        return self._try_build_callback(
            chosen, Failure(owed.id, name, queue, attempt, _escaped(owed.error), True, None, *call)
        )

    async def forward(self, claimed: Claimed, envelope: Envelope) -> Outcome:
        """Forward a callback to its target queue. Its receipt ensures that forwarding it twice creates one job."""
        members = msgspec.json.decode(claimed.payload, type=dict[str, msgspec.Raw])
        del members["forward"]
        try:
            # After the first claim, a missing receipt proves nothing, because releases before 0.6 stored none.
            receipt = receipt_of(members, claimed.id, None if claimed.attempts == 1 else 0)
            options = msgspec.structs.replace(stored_options({**envelope.forward}), id=claimed.id, receipt=receipt)
            queue = self._mq.checked_queue(self._mq.full_queue_name(options.queue or ""))
            # Build the call only to check the options. An `InvalidInputError` from sending may be that of a reconnect.
            options.admit(queue, claimed.id, claimed.payload)
        except (msgspec.ValidationError, InvalidInputError, TypeError) as error:
            return Bury(f"the options of this callback cannot be read: {error}")
        try:
            await asend(self._mq, new_send(envelope.job, queue, options, 0), msgspec.json.encode(members))
        except EchoMQError as error:
            log.warning(
                "could not forward the callback job %s to its queue, and will try again: %s",
                claimed.id,
                one_line(error),
            )
            return Later(_FORWARD_RETRY_MS, yield_time=True)
        return Forwarded()

    def _try_build_callback(self, chosen: _CallbackChoice, record: Success | Failure) -> Callback | None:
        """Build the callback job whose argument is `record`. If that fails, log the error and return None."""
        if (name := chosen.name) is None:
            return None
        if self._current_name(name) in map(self._current_name, _earlier_jobs(record)):
            log.error(
                "job %s: its callback %s has led to this job, so it does not run again", record.id, one_line(name)
            )
            return None
        try:
            return self._build_callback(name, chosen.options, record)
        except JobDefinitionError as error:
            log.error("%s: %s", record.id, one_line(error))
            return None
        except Exception as error:  # noqa: BLE001  (a codec may raise anything)
            # Leave out the error's own text, which may quote the arguments.
            why = reason_without_value(error.__cause__ if isinstance(error.__cause__, Exception) else error)
            log.error("job %s: could not enqueue its callback %s: %s", record.id, one_line(name), why)
            return None

    def _current_name(self, name: str) -> str:
        return name if (job := self._jobs.get(name)) is None else job.name

    def _build_callback(self, name: str, given: Any, record: Success | Failure) -> Callback:
        # `job` is None if this app lacks the callback's function. Another worker may have it, as in a rolling deploy.
        mq, job = self._mq, self._jobs.get(name)
        if given is None:
            given = NO_OPTIONS if job is None else job.defaults.sends
        options = given if isinstance(given, SendOptions) else stored_options(given)
        defined = job or mq.internal_remotes.get(name)
        if options.queue is None and defined is not None and defined.defaults.names_queue:
            options = msgspec.structs.replace(options, queue=defined.defaults.queue)
        name, queue = name if job is None else job.name, mq.full_queue_name(options.queue or record.queue)
        if options.lane_by is not None:
            # A sender without the callback's code could not refuse `lane_by`. No argument names a lane here, so the
            # callback's name takes the argument's place.
            lane = name if options.lane is None else f"{options.lane}:{name}"
            options = msgspec.structs.replace(options, lane=lane, lane_by=None)
        options.check_callback("its callback", name)
        if mq.send_hooks:
            options = options.with_hook_meta(mq.send_hooks, name, queue, (record,))
        # One atomic server operation cannot write to two queues, so a callback for another queue is forwarded later.
        forwards = self._forwards and options.queue is not None and queue != record.queue
        more = {**options.envelope_fields, "forward": options.stored} if forwards else options.envelope_fields
        argument = msgspec.to_builtins(record)
        if isinstance(record, Success):  # so that a callback that takes a dict finds no None for a missing result
            del argument["result_error" if record.result_error is None else "result"]
        # Nothing is checked here, since a refusal would lose the callback. The job's arguments and its result have each
        # passed `max_payload`, and a callback that cannot take its argument becomes a dead job that can be retried.
        payload = write_envelope(name, (argument,), {}, more, codec=mq.codecs.first, max_bytes=MAX_PAYLOAD)
        if forwards:
            return Callback(mint(), with_token(payload), {"priority": str(MAX_PRIORITY), **_MINTED})
        payload = options.with_expiry(payload, self._now_ms(record.queue))
        return AppCallback(mint(), payload, {**options.for_server, **_MINTED}, job=Send(name, queue, options, 0))


def _earlier_jobs(record: Success | Failure) -> Iterator[str]:
    """If the job of `record` is a callback, yield the names of the jobs that have led to it, from its argument."""
    args: object = record.args
    while True:
        match args:
            case [{"type": "success" | "failure", "id": str(), "attempt": int(), "name": str(name)}]:
                yield name
                args = cast("list[dict[str, object]]", args)[0].get("args")
            case _:
                return


def _choose_callback(keyword: str, envelope: Envelope, own: Callbacks) -> _CallbackChoice:
    """Choose the callback for `keyword`. A callback given with the send overrides the one in the job's code."""
    if name := getattr(envelope, "send_on_dead" if keyword == "on_dead" else keyword):
        given: Any = envelope.callbacks
        return _CallbackChoice(name, given.get(keyword) if isinstance(envelope.callbacks, dict) else None)
    return _CallbackChoice(getattr(own, keyword), dict(own.options).get(keyword) if own.options else None)


def _result_or_error(job: JobFunction[..., Any], stored: bytes) -> tuple[object, str | None]:
    """Return `result` and `result_error` for a `Success`."""
    try:
        return ReturnValue(job.name, None, job.mq.codecs, 0).value(stored), None
    except (ResultError, MemoryError) as error:
        return None, str(error) or "it is done, but the worker had too little memory to read its result"


def _args_and_meta(
    job: JobFunction[..., Any] | None, envelope: Envelope
) -> tuple[list[Any] | None, dict[str, Any] | None, dict[str, Any] | None]:
    """Return `args`, `kwargs` and `meta` for a `Success` or `Failure`. Arguments that cannot be decoded are None."""
    if envelope.codec is None:
        return envelope.args, envelope.kwargs, envelope.meta
    if job is not None and (codec := job.mq.codecs.get(envelope.codec)) is not None:
        with suppress(EnvelopeError, MemoryError):
            call = decode_body(envelope, codec)
            return call.args, call.kwargs, envelope.meta
    return None, None, envelope.meta


def _escaped(error: str) -> str:
    """Escape invalid Unicode in an error message (from a file name, for example), to match the job's row."""
    return error.encode("utf-8", "backslashreplace").decode()
