"""Enqueue with options: a run-at time, a lane and a deduplication key in one call (protocol §5, §6, §7)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from types import MappingProxyType
from typing import Final, TypeAlias
from uuid import UUID

import msgspec
from msgspec.structs import replace

from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.errors import EchoMQError, InvalidInputError, ServerError, WireError, from_reply
from echomq.protocol.fast_values import Record
from echomq.protocol.keys import keys, keys_for_adding
from echomq.protocol.limits import MAX_KEY, MAX_NAME, MAX_OWN_ID, within
from echomq.protocol.replies import Admission, as_bytes, as_int, as_list, as_text, ignored, unexpected
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job, group_of, integer, moment, new_name, payload_of, priority_of

__all__ = ["Admitted", "Debounce", "Dedup", "Throttle", "admit", "admit_fresh"]

_ADMIT = script("admit")
_CHECK_SEND = script("check_send")
_FIND = script("find_own_id")
_ADMIT_MANY = script("admit_many")

_PUT_OFF: Final = 2
"""The admit script's reply when a job was sent to run now, but is delayed by its deduplication key."""
_VERDICTS: Final = (Admission.DUPLICATE, Admission.ADMITTED, Admission.SCHEDULED)
"""The outcome for each integer that `admit_many` returns for a job."""
_MAX_MINTS: Final = 100
"""Give up after this many fresh ids in a row turn out to be taken, which cannot happen by chance."""

Options: TypeAlias = Mapping[str, str]
"""A job's server-side options, named as in `admit.lua`. Flows, callbacks and schedules pass them on unchanged."""
NO_MAP: Final[Options] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Dedup:
    """A deduplication key. While a live job holds it, enqueuing with the same key returns that job's id.

    It is freed when the job completes, dies or is removed, or `window_ms` after the enqueue. With `replace`, a
    waiting job gets the new payload and the earlier time, and an active job is followed by a new one.
    """

    key: str
    window_ms: int | None = None
    replace: bool = False


@dataclass(frozen=True, slots=True)
class Debounce:
    """Like a `Dedup` with `replace`, but each enqueue resets the due time, up to `max_wait_ms` after the first."""

    key: str
    max_wait_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Throttle:
    """A key that is held for `window_ms`, even after its job has ended.

    With `replace`, a waiting job gets the new payload, even after the window. If no job is waiting, one more job is
    scheduled for the window's end, and waits for any running job to finish.
    """

    key: str
    window_ms: int
    replace: bool = False


def _span_and_way(dedup: Dedup | Debounce | Throttle) -> tuple[int, str]:
    if isinstance(dedup, Throttle):
        return integer("window_ms", dedup.window_ms, least=1), "throttle_replace" if dedup.replace else "throttle"
    if isinstance(dedup, Debounce):
        return 0 if dedup.max_wait_ms is None else integer("max_wait_ms", dedup.max_wait_ms, least=1), "debounce"
    window_ms = 0 if dedup.window_ms is None else integer("window_ms", dedup.window_ms, least=1)
    return window_ms, "replace" if dedup.replace else "keep"


class Admitted(Record, frozen=True, gc=False):
    """The outcome of `admit`. If another job holds the deduplication key, `id` is that job's."""

    verdict: Admission
    id: str
    other_function: str | None = None
    """The name of that job's function, if it holds the own id and its name differs."""


def admit(
    queue: str,
    job_id: str,
    payload: bytes | str,
    *,
    at_ms: int | None = None,
    delay_ms: int | None = None,
    group: str | None = None,
    lane_text: str = "",
    dedup: Dedup | Debounce | Throttle | None = None,
    own_id: str | None = None,
    priority: int = 0,
) -> Call[Admitted]:
    """Enqueue a job with options. `lane_text` is the lane's readable name, stored for display.

    If another job in the queue has the same `own_id`, and still has a row or a result, that job is returned. A
    job that was cancelled or has expired gives up its own id instead.
    """
    if lane_text and group is None:
        raise InvalidInputError(
            f"lane_text {lane_text!r:.200} was passed without group, the id of the lane that it names"
        )
    options = options_of(
        at_ms=at_ms, delay_ms=delay_ms, group=group, lane_text=lane_text, dedup=dedup, own_id=own_id, priority=priority
    )
    return admit_with(queue, job_id, payload, options)


def options_of(
    *,
    at_ms: int | None = None,
    delay_ms: int | None = None,
    group: str | None = None,
    lane_text: str = "",
    dedup: Dedup | Debounce | Throttle | None = None,
    own_id: str | None = None,
    priority: int = 0,
    lane_rule: str | None = None,
) -> dict[str, str]:
    """Validate the options of `admit`, and return them in the form that the scripts expect."""
    options: dict[str, str] = {}
    if at_ms is not None or delay_ms is not None:
        mode, value = moment(at_ms, delay_ms)
        options[mode] = str(value)
    if priority != 0:
        options["priority"] = str(priority_of("priority", priority))
    if own_id is not None:
        if dedup is not None:
            raise InvalidInputError("a job cannot have both an own id and a deduplication key: remove one of them")
        options["own_id"] = check_own_id("own_id", own_id)
    if dedup is not None:
        key = new_name("deduplication key", dedup.key, MAX_KEY)
        span_ms, way = _span_and_way(dedup)
        options.update(dedup=key, dedup_ms=str(span_ms), dedup_way=way)
    if group is not None:
        options.update(group=group_of(group), lane=within("lane", lane_text, MAX_NAME))
    if lane_rule:
        options["lane_rule"] = lane_rule
    return options


def admit_with(queue: str, job_id: str, payload: bytes | str, options: Options) -> Call[Admitted]:
    """Like `admit`, given its options as a map."""
    has_time = "at" in options or "in" in options

    def decode(reply: Reply) -> Admitted:
        added_as, other = job_id, None
        if isinstance(reply, list):
            added_as, other = as_text(reply[2]) if len(reply) > 2 else job_id, function_name(as_bytes(reply[1]))
            reply = reply[0]
        if isinstance(reply, bytes):
            return Admitted(Admission.DUPLICATE, as_text(reply), other)
        if as_int(reply) == 0:
            return Admitted(Admission.DUPLICATE, job_id)
        return Admitted(Admission.SCHEDULED if has_time or reply == _PUT_OFF else Admission.ADMITTED, added_as)

    names = (keys_for_adding(queue).job(check_job(job_id)),)
    args: tuple[Arg, ...] = (job_id, payload_of(payload), *chain.from_iterable(options.items()))
    return Call("admit", names, args, decode, _ADMIT, subject=job_id)


def check_send(queue: str) -> Call[None]:
    """Change nothing, but fail as sending a job to this queue would, for example if the server is full."""
    return Call("check send", (keys_for_adding(queue).pending,), (), ignored, _CHECK_SEND, subject=queue)


def with_lane_rule(call: Call[Admitted], rule: str) -> Call[Admitted]:
    """Add a lane rule from `lane_rules.rule_of` to an `admit` call, to be applied to the job's lane."""
    return replace(call, args=(*call.args, "lane_rule", rule))


def replacing(aliases: Sequence[str] = ()) -> Options:
    """Return the option with which a job takes its own id from a job of its function, which may have these aliases."""
    return {"replace": msgspec.json.encode(aliases).decode()}


def check_own_id(what: str, text: str | UUID) -> str:
    """Return an own id as text. Raises `InvalidInputError` unless it is a UUID, or printable text within the limit."""
    return new_name(what, str(text) if isinstance(text, UUID) else text, MAX_OWN_ID)


def holder_of(queue: str, own_id: str) -> Call[str | None]:
    """Return the id of the job with this own id, while it exists or has a result."""
    names = (keys(queue).own_id(check_own_id("own_id", own_id)),)
    return Call("own id", names, (), lambda reply: None if reply is None else as_text(reply), _FIND, subject=own_id)


def with_key(packed: bytes, dedup: Dedup) -> bytes:
    """Append a deduplication key to a job's packed options, without validation. `replace` is not supported."""
    if dedup.window_ms is not None:
        packed = msgspec.json.encode(msgspec.json.decode(packed) | {"dedup_ms": str(dedup.window_ms)})
    return b"%b\n%b" % (packed, dedup.key.encode())


def admit_many(
    queue: str, ids: Sequence[str], payloads: Sequence[bytes], options: Sequence[bytes]
) -> Call[tuple[Admission | Admitted | ServerError, ...]]:
    """Enqueue up to 1,000 jobs, each with its `options_of` as JSON. A job's refusal is returned, not raised.

    A job whose deduplication key is in use gets an `Admitted` with the id of the key's holder.

    Nothing is validated: it is for ids and payloads that the caller has just built.
    """
    args: list[Arg] = [""] * (3 * len(ids))
    args[::3], args[1::3], args[2::3] = ids, payloads, options

    def decode(reply: Reply) -> tuple[Admission | Admitted | ServerError, ...]:
        items = as_list(reply)
        if len(items) != len(ids):
            raise unexpected(reply, f"{len(ids)} answers")
        return tuple(
            _VERDICTS[item] if type(item) is int else _decode_refusal_or_duplicate(item, job_id)
            for item, job_id in zip(items, ids, strict=True)
        )

    return Call("admit", (keys_for_adding(queue).job(ids[0]),), tuple(args), decode, _ADMIT_MANY, subject=queue)


def _decode_refusal_or_duplicate(item: Reply, job_id: str) -> Admission | Admitted | ServerError:
    """Decode the answer of `admit_many` for a job that was refused, or whose key was in use."""
    if not isinstance(item, list):
        return from_reply(as_text(item), verb="admit", subject=job_id)
    return _VERDICTS[item[0]] if isinstance(item[0], int) else Admitted(Admission.DUPLICATE, as_text(item[0]))


def function_name(json: bytes) -> str | None:
    """Decode the function name in a reply, which is empty unless a job of a different function holds the own id."""
    try:
        return msgspec.json.decode(json, type=str) if json else None
    # The existing job's payload looked like an app's envelope, but its function name is not valid JSON.
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def name_id(error: WireError, what: str, job_id: str) -> None:
    """Add a note with the job's id to the error of an unanswered enqueue, so that the user can look the job up."""
    error.add_note(f"{what} has the id {job_id}: look up that id to see whether the server received it")


def fresh_ids(what: str, mint: Callable[[], str]) -> Iterator[str]:
    """Yield new ids to try for the job described by `what`. Raises `EchoMQError` after too many tries."""
    for _ in range(_MAX_MINTS):
        yield mint()
    raise EchoMQError(
        f"{what}: {_MAX_MINTS} newly generated ids in a row were already taken; another process is probably "
        "generating the same ids, so try again"
    )


def accepted(answer: object, job_id: str) -> Admitted | None:
    """Return the answer to an enqueue as an `Admitted`, or None if it is an error or says that the id is taken."""
    if isinstance(answer, Admitted):
        return None if answer.verdict is Admission.DUPLICATE and answer.id == job_id else answer
    return Admitted(answer, job_id) if isinstance(answer, Admission) and answer is not Admission.DUPLICATE else None


def admit_fresh(
    what: str, mint: Callable[[], str], admit: Callable[[str], Call[Admission] | Call[Admitted]]
) -> Plan[Admitted]:
    """Enqueue a job under an id from `mint`, trying a new id whenever one is taken (protocol §1).

    `admit` builds the call for an id, and `what` names the job in errors. After a `WireError` the job may or may not
    exist, so the call is not repeated and the error names the id. Raises `EchoMQError` if every id is taken.
    """
    ids, admitted = fresh_ids(what, mint), None
    while admitted is None:
        job_id = next(ids)
        try:
            admitted = accepted((yield admit(job_id)), job_id)
        except WireError as error:
            name_id(error, what, job_id)
            raise
    return admitted
