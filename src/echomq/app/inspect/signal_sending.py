"""Send a signal whose value a person has typed as JSON, from the terminal or the dashboard.

A signal's value can't be replaced, and one of the wrong type makes all the job's attempts fail. So if a value can't be
checked, the user is warned first. In Python, signals are sent with `Job.signal`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import msgspec.inspect

from echomq.app.inspect.overview import envelope_of
from echomq.app.inspect.why_waiting.row_words import wait_words
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.exact_decimals import with_all_digits
from echomq.app.payload.memo_values import SignalValue, defined_signal
from echomq.app.payload.return_types import converter_for
from echomq.app.payload.user_codecs import Codecs
from echomq.app.payload.value_errors import reason_without_value
from echomq.protocol.call import Plan
from echomq.protocol.errors import EchoMQError, InvalidInputError
from echomq.protocol.limits import MAX_MEMO_PAYLOADS, MAX_STEP_NAME
from echomq.protocol.replies import State
from echomq.protocol.validation import new_name
from echomq.protocol.verbs import memo
from echomq.protocol.views.job_details import JobDetails, details
from echomq.protocol.views.job_view import JobView


class NotTakenError(EchoMQError):
    """The job already has this signal, has continued without it, or is gone."""

    def __init__(self, job_id: str, name: str, why: str) -> None:
        super().__init__(f"job {job_id} cannot receive the signal {name!r}: {why}")


@dataclass(frozen=True, slots=True)
class Sending:
    """A signal that is ready to be sent, and the job that can accept it."""

    job: JobView
    name: str
    kind: Any
    is_checked: bool
    """Whether the signal's type is known."""
    codecs: Codecs
    max_bytes: int

    @property
    def type_words(self) -> str:
        """A human-readable name of the signal's type: `int`, or `Payment (an object with cents, card)`."""
        kind: object = self.kind
        name = kind.__name__ if isinstance(kind, type) else str(kind)
        with suppress(Exception):  # an annotation may be unusable
            fields = getattr(msgspec.inspect.type_info(kind), "fields", ())
            name += f" (an object with {', '.join(field.encode_name for field in fields)})" if fields else ""
        return name

    @property
    def unchecked(self) -> str | None:
        """The warning for a value that can't be checked."""
        if self.is_checked:
            return None
        return (
            f"The value is not checked, because the type of signal {self.name!r} is not defined in this process. "
            "A value of the wrong type fails every attempt of the job, and cannot be replaced."
        )

    @property
    def not_awaited(self) -> str | None:
        """A note for when the job is not currently waiting for this signal, perhaps because the name is misspelt."""
        if self.job.waits == f"signal:{self.name}":
            return None
        now = wait_words(self.job.waits) if self.job.waits else f"it is {self.job.state.value.replace('_', ' ')}"
        return f"The job is not waiting for this signal: {now}. The value will be kept until the job asks for it."

    def encoded(self, text: str) -> bytes:
        """Check a value and encode it. Raises `InvalidInputError`, which does not quote the value."""
        try:
            plain = msgspec.json.decode(text)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            why = reason_without_value(error)
            raise InvalidInputError(f'the value is not valid JSON: {why}; put text in quotes, as in "yes"') from None
        if plain is None:
            raise InvalidInputError(
                "the value cannot be null, because that is what the job receives after a timeout: send true instead"
            )
        try:
            converter, _ = converter_for(self.kind)
            value = with_all_digits(converter, text, converter.decode(plain))
        except Exception as error:  # noqa: BLE001  (a model's own checks may raise anything)
            raise InvalidInputError(f"the value must be {self.type_words}: {reason_without_value(error)}") from None
        return SignalValue(f"signal {self.name!r}", self.kind, self.codecs, self.max_bytes).stored(value)[0]

    def send(self, value: bytes) -> Plan[None]:
        """Send an `encoded` value. Raises `NotTakenError`, or `StateError` if the job's memo would get too large."""
        queue, job_id, name = self.job.queue, self.job.id, self.name
        if not (yield memo.signal(queue, job_id, name, value, max_bytes=MAX_MEMO_PAYLOADS * self.max_bytes)):
            yield from _receiver(queue, job_id, name)
            raise NotTakenError(job_id, name, "its wait has just timed out")


def sending(queue: str, job_id: str, name: str, codecs: Codecs, max_bytes: int) -> Plan[Sending]:
    """Prepare a signal. Raises `NotTakenError`, or `InvalidInputError` if the job uses a codec and none is given."""
    new_name("the name of a signal", name, MAX_STEP_NAME)
    signal = defined_signal(name)
    job = yield from _receiver(queue, job_id, name)
    if isinstance(call := envelope_of(job.payload), Envelope) and call.codec and codecs.first is None:
        raise InvalidInputError(
            f"job {job_id} uses the codec {call.codec!r:.60}, and without it the value would be stored unencoded: pass "
            "the app with --app"
        )
    return Sending(job, name, Any if signal is None else signal.kind, signal is not None, codecs, max_bytes)


def _receiver(queue: str, job_id: str, name: str) -> Plan[JobView]:
    seen: JobDetails = yield details(queue, job_id, logs=1, children=1, whole=True)
    if seen.job.state in (State.ABSENT, State.COMPLETED):
        raise NotTakenError(job_id, name, "it has completed or no longer exists")
    if (stored := (yield memo.get(queue, job_id, f"signal:{name}"))) is not None:
        why = (
            "it has already received that signal, and only the first value counts"
            if stored
            else "its wait has timed out"
        )
        raise NotTakenError(job_id, name, why)
    return seen.job
