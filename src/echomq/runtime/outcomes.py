"""The values that a handler can return to choose how its job is settled."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.fast_values import Record
from echomq.protocol.validation import MAX_MS, MAX_PAYLOAD, integer, milliseconds, payload_of, span
from echomq.protocol.verbs.callbacks import Callback
from echomq.protocol.verbs.memo import NO_WRITE
from echomq.runtime.error_text import ShortError


class Outcome:
    """How a job is settled. If a handler returns anything else, the job is completed."""

    __slots__ = ()


class Done(Record, Outcome, frozen=True):
    """The job is complete, and its row is deleted.

    `result` is passed to the job's parent in a flow, and stored for `result_ttl_ms` (0: not stored). The callback
    `then` is enqueued atomically.
    """

    result: bytes | str = b""
    result_ttl_ms: int = 0
    then: Callback | None = None

    def __post_init__(self) -> None:
        result, ttl_ms = self.result, self.result_ttl_ms
        if not (type(result) is bytes and len(result) <= MAX_PAYLOAD and type(ttl_ms) is int and 0 <= ttl_ms <= MAX_MS):
            payload_of(result)
            milliseconds("Done result_ttl_ms", ttl_ms)


class Forwarded(Done, frozen=True):
    """The job is a callback that was forwarded to another queue, not run, so it doesn't count towards a rate limit."""


@dataclass(frozen=True, slots=True)
class Retry(Outcome):
    """The attempt failed. `delay_ms` and `max_attempts` override the consumer's settings.

    The callback `then` is enqueued atomically, and so is `at_death` if this was the last attempt.
    """

    error: str
    delay_ms: int | None = None
    max_attempts: int | None = None
    then: Callback | None = None
    at_death: Callback | None = None
    error_class: str = field(default="", compare=False, repr=False)
    internal_step: tuple[str, int, int] | None = field(default=None, compare=False, repr=False)
    """The step in which the attempt failed, as the fields of a `FailedStep`."""
    internal_short_error: ShortError | None = field(default=None, compare=False, repr=False)

    def __post_init__(self) -> None:
        _check_error_text("Retry", self.error)
        if self.delay_ms is not None:
            span("Retry delay_ms", self.delay_ms)
        if self.max_attempts is not None:
            integer("Retry max_attempts", self.max_attempts, least=1)


@dataclass(frozen=True, slots=True)
class Later(Outcome):
    """Run the job again after `delay_ms`, without using up an attempt.

    With `yield_time` this consumer leaves due jobs to other consumers until its next beat. Use it for a job that this
    consumer cannot run, as in a rolling deploy; otherwise it would be the first to claim the job again.
    """

    delay_ms: int
    yield_time: bool = False

    def __post_init__(self) -> None:
        span("Later delay_ms", self.delay_ms)


@dataclass(frozen=True, slots=True)
class Waiting(Later):
    """The job waits for an `entry` of its memo, such as `signal:paid` (protocol §15), for at most `delay_ms`.

    With `at_ms` it waits until that instant, and `delay_ms` is an estimate.
    """

    entry: str = ""
    at_ms: int | None = None
    after: Sequence[str] = field(default=NO_WRITE, compare=False, repr=False)
    """The run's last write to the memo, as the fields of a `LastWrite`."""


@dataclass(frozen=True, slots=True)
class OutsideHours(Later):
    """The job has not run, and waits for its allowed hours, which begin at `at_ms`, in about `delay_ms`.

    `hours` describes the allowed hours in words. The job is scheduled for the exact time `at_ms`, not after a delay, so
    that jobs which wait for the same time keep their order.
    """

    hours: str = ""
    at_ms: int = 0


@dataclass(frozen=True, slots=True)
class Declined(Later):
    """This worker cannot run the job `name`. A worker that can may end its delay early (protocol §5)."""

    name: str = ""
    digest: str = ""
    """The digest to record in the job, by which other workers know that this version cannot run it."""
    spacing_ms: int = 0
    """If another live worker can run the job, how much each job that already waits for it adds to the delay."""
    first_due_ms: int | None = None
    is_spaced: bool = False
    """Whether no worker can run the job, and `delay_ms` makes such jobs come back at a limited rate."""


@dataclass(frozen=True, slots=True)
class Bury(Outcome):
    """The job can never succeed: it becomes a dead job with this error, even if it has attempts left.

    The callback `at_death` is enqueued atomically.
    """

    error: str
    at_death: Callback | None = None
    error_class: str = field(default="", compare=False, repr=False)
    internal_step: tuple[str, int, int] | None = field(default=None, compare=False, repr=False)

    def __post_init__(self) -> None:
        _check_error_text("Bury", self.error)


@dataclass(frozen=True, slots=True)
class Mismatched(Bury):
    """A job process has found that the job's name, codec or arguments don't fit its code.

    The worker may then postpone the job instead of letting it die, in case a worker with other code can run it.
    """


@dataclass(frozen=True, slots=True)
class Released(Outcome):
    """The job becomes pending again at once, without using up an attempt. Consumers use this at shutdown."""


@dataclass(frozen=True, slots=True)
class Lapsed(Outcome):
    """The job process has died: the lease ends now, and the job counts as stalled.

    As with any job, too many stalls make it a dead job (protocol §5). `error` goes into the job's log.
    """

    error: str

    def __post_init__(self) -> None:
        _check_error_text("Lapsed", self.error)


DONE: Final = Done()
RELEASED: Final = Released()


def is_last_attempt(earlier_failures: int, max_attempts: int | None) -> bool:
    """Return whether a job is dead if its current attempt fails. Without `max_attempts`, it has one attempt."""
    return earlier_failures + 1 >= (max_attempts or 1)


def _check_error_text(outcome_name: str, error: object) -> None:
    if not isinstance(error, str):
        raise InvalidInputError(f"{outcome_name} error must be str, not {type(error).__name__}: {error!r}")
