"""The `repeat` registry: schedules that enqueue a fresh job at a fixed period (protocol §9).

`register`, `due` and `advance` use the client's clock; `fire` checks against the server's.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha1

from echomq.protocol.call import Arg, Call, Reply
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.keys import keys, keys_for_adding
from echomq.protocol.replies import as_bytes, as_flag, as_int, as_list, as_text, text_of, unexpected
from echomq.protocol.scripts import script
from echomq.protocol.validation import any_name, check_job, integer, milliseconds, new_name, payload_of, span

__all__ = [
    "Due",
    "Fired",
    "Firing",
    "Registration",
    "advance",
    "cancel",
    "count",
    "due",
    "fire",
    "register",
    "upsert",
]

_REGISTER = script("repeat_register")
_UPSERT = script("repeat_upsert")
_CANCEL = script("repeat_cancel")
_DUE = script("repeat_due")
_ADVANCE = script("repeat_advance")
_FIRE = script("repeat_fire")


class Registration(StrEnum):
    """Whether registering a schedule created it, updated it, or found nothing to change."""

    REGISTERED = "registered"
    UPDATED = "updated"
    UNCHANGED = "unchanged"


class Firing(StrEnum):
    """The outcome of `fire`.

    LOST: another pump fired it first, or the schedule is gone. EARLY: not yet due on the server's clock. DUPLICATE: the
    id was taken, so retry with a new id. UNREADABLE: the record is unreadable; it is kept, but is never due again.
    """

    FIRED = "fired"
    LOST = "lost"
    EARLY = "early"
    DUPLICATE = "duplicate"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class Due:
    """A due schedule. Pass `score` to `fire` unchanged.

    `every_ms` is 0 for an unreadable record, which `fire` drops and reports.
    """

    name: str
    score: str
    every_ms: int
    template: bytes
    first_interval: str = field(default="", compare=False)
    """The raw `first_interval` field of the schedule's record (protocol §9)."""


@dataclass(frozen=True, slots=True)
class Fired:
    """The outcome of `fire`, and the schedule's next run if it has one."""

    verdict: Firing
    next_ms: int | None
    ids: tuple[str, ...] = field(default=(), compare=False)
    """The occurrence's id, if it was enqueued."""


def _record(queue: str, name: str) -> tuple[str, str]:
    """Return a schedule's keys. Accepts any name, so that other clients' schedules can be fired and cancelled."""
    k = keys(queue)
    any_name("schedule name", name)
    return k.repeat, k.repeat_record(name)


def _definition(queue: str, name: str, every_ms: int, template: bytes | str) -> tuple[Arg, ...]:
    keys_for_adding(queue)
    return new_name("schedule name", name), integer("every_ms", every_ms, least=1), payload_of(template)


def register(queue: str, name: str, *, every_ms: int, template: bytes | str, first_run_ms: int) -> Call[bool]:
    """Create a schedule that is first due at `first_run_ms` (Unix ms). Return False if the name exists."""
    args = (*_definition(queue, name, every_ms, template), milliseconds("first_run_ms", first_run_ms))
    return Call("register", _record(queue, name), args, as_flag, _REGISTER, subject=name)


def _registration(reply: Reply) -> Registration:
    return Registration(as_text(reply))


def upsert(
    queue: str,
    name: str,
    *,
    every_ms: int,
    template: bytes | str,
    first_run_ms: int | None = None,
    first_in_ms: int | None = None,
) -> Call[Registration]:
    """Create or update a schedule. Its next run is kept unless the period changes.

    Give exactly one of `first_run_ms` (Unix ms on the caller's clock) and `first_in_ms` (from the server's time).
    """
    if (first_run_ms is None) == (first_in_ms is None):
        raise InvalidInputError(
            "pass exactly one of first_run_ms (Unix time in ms) and first_in_ms (counted from the server's current "
            "time)"
        )
    first = (
        ("at", milliseconds("first_run_ms", first_run_ms))
        if first_run_ms is not None
        else ("in", span("first_in_ms", first_in_ms or 0))
    )
    args = (*_definition(queue, name, every_ms, template), *first)
    return Call("upsert", _record(queue, name), args, _registration, _UPSERT, subject=name)


def cancel(queue: str, name: str) -> Call[bool]:
    """Delete a schedule, but not its occurrences. Return False if there was none."""
    return Call("cancel", _record(queue, name), (name,), as_flag, _CANCEL, subject=name)


def dues_of(reply: Reply) -> tuple[Due, ...]:
    """Decode the due schedules of `repeat`. The script has already skipped names that are not UTF-8."""
    items = as_list(reply)
    if len(items) % 5:
        raise unexpected(reply, "schedules")
    return tuple(
        Due(
            as_text(items[i]),
            as_text(items[i + 1]),
            as_int(items[i + 2]),
            as_bytes(items[i + 3]),
            text_of(items[i + 4]),
        )
        for i in range(0, len(items), 5)
    )


def due(queue: str, *, now_ms: int, limit: int = 100) -> Call[tuple[Due, ...]]:
    """The schedules that are due at `now_ms`, oldest first, with their records."""
    args = (milliseconds("now_ms", now_ms), integer("limit", limit, least=1, most=100_000))
    return Call("due", (keys(queue).repeat,), args, dues_of, _DUE, subject=queue)


def advance(queue: str, name: str, *, next_run_ms: int) -> Call[bool]:
    """Set a schedule's next run. Return False if the record is gone.

    The protocol's original implementation does this after enqueuing an occurrence.
    """
    args = (name, milliseconds("next_run_ms", next_run_ms))
    return Call("advance", _record(queue, name), args, as_flag, _ADVANCE, subject=name)


def fire(
    queue: str, name: str, *, score: str, job_id: str, payload: bytes | None = None, template: bytes = b""
) -> Call[Fired]:
    """Enqueue the occurrence for the slot `score` under a fresh id and advance the schedule, or do neither.

    The payload is the stored template by default. With `payload`, also pass the `template` it was built from: the
    outcome is LOST if the stored one has changed.
    """
    k = keys(queue)
    if not isinstance(score, str) or not score:
        raise InvalidInputError(f"score must be the string that due() returned, not {score!r}")
    made: tuple[Arg, ...] = ()
    if payload is not None:
        made = (payload_of(payload), sha1(template, usedforsecurity=False).hexdigest())

    def decode(reply: Reply) -> Fired:
        word, next_run = as_list(reply)
        verdict, at = Firing(as_text(word)), as_int(next_run)
        return Fired(verdict, at if at >= 0 else None, (job_id,) if verdict is Firing.FIRED else ())

    return Call(
        "fire",
        (*_record(queue, name), k.job(check_job(job_id)), k.pending),
        (name, score, job_id, *made),
        decode,
        _FIRE,
        subject=f"{name} as {job_id}",
    )


def count(queue: str) -> Call[int]:
    """Count the schedules in `repeat`."""
    return Call("count", (keys(queue).repeat,), (), as_int, command="ZCARD", subject=queue)
