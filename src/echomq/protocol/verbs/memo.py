"""A job's memo: the `<kind>:<name>` entries that record its steps, waits and signals for resuming (protocol §15)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import keys
from echomq.protocol.limits import MAX_MEMO_NAMES
from echomq.protocol.replies import RetryReply, as_bytes, as_flag, as_int, as_list, as_texts, text_of
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job
from echomq.protocol.verbs import jobs
from echomq.protocol.verbs.flows import OnDeath

FIELD_PREFIX: Final = "m:"
"""The prefix of a row's memo fields. The rest of the field name is the entry's name."""
OWN_PREFIX: Final = "sent:"
"""The prefix of EchoMQ's internal entries. Users don't see them, and they don't count towards any limit."""
DIFFERED: Final = OWN_PREFIX + "differed:"
"""The entry of a job that dies because the calls of a gather have other values. A retry of the dead job deletes it."""

_PAGE: Final = 250
_PAGE_BYTES: Final = 256 * 1024
_EXPIRY: Final = re.compile(rb', ?"expires_ms": ?\d+}$')

_LOAD = script("memo_load")
_CHECK = script("memo_check")
_PUT = script("memo_put")
_SUSPEND = script("suspend")
_SIGNAL = script("signal")
_SIGNAL_AGAIN = script("signal_again")
_FIELD_SIZES = script("field_sizes")


class Standing(NamedTuple):
    """The status that a run checks before it starts another step."""

    lease_left_ms: int
    is_stopping: bool
    """Whether the run's worker is shutting down."""
    cancel_reason: str
    """The reason of the job's cancel request, or empty if there is none."""


class LastWrite(NamedTuple):
    """A run's latest write to its memo. A call that names it is refused if the server has lost it, as in a failover.

    `load` identifies the run's load of the memo, and is empty for no check. `entry` is the last entry that the run has
    written since, if any. For a cursor, `at_ms` is the time of that write.
    """

    load: str = ""
    entry: str = ""
    at_ms: str = ""


NO_WRITE: Final = LastWrite()


class Recorded(NamedTuple):
    """The result of `put`. Of two writes, the one with the higher `position` came later."""

    standing: Standing
    was_there: bool
    """Whether the entry existed, and has kept its value."""
    position: int
    at_ms: int


def _standing(reply: Reply) -> Standing:
    left_ms, stopping, reason = as_list(reply)
    return Standing(as_int(left_ms), stopping == 1, text_of(reason))


def _value(stored: Reply) -> bytes:
    return as_bytes(stored).partition(b" ")[2]


def with_type(name: str, value: bytes) -> bytes:
    """Prefix a value with the name of its type, for a value that has no type annotation."""
    return b"=%b %b" % (name.encode(), value)


def split_type(value: bytes) -> tuple[str | None, bytes]:
    """The inverse of `with_type`. The type name is None if the value has no prefix, as most don't."""
    if not value.startswith(b"="):
        return None, value
    name, _, rest = value[1:].partition(b" ")
    return text_of(name), rest


def digest_of(payload: bytes) -> str:
    """Return the hash of a job's payload, which ties a memo to the payload that it was recorded for.

    The job's expiry is not hashed, because recording the first memo entry removes it from the payload.
    """
    expiry = _EXPIRY.search(payload, max(0, len(payload) - 40))
    return sha256(payload if expiry is None else payload[: expiry.start()] + b"}").hexdigest()[:32]


def load(
    queue: str, job_id: str, token: int, payload: bytes, age_ms: int = 0
) -> Plan[tuple[Standing, dict[str, bytes], LastWrite]]:
    """Load a job's memo at the start of a run, and end the job's wait, if any.

    Return the run's status, the memo's values by entry name, and this load as the run's last write. A signal that timed
    out has an empty value. `age_ms` is how long ago the run began.
    """
    row = keys(queue).job(check_job(job_id))
    standing, load_id, *whole = yield Call(
        "memo load", (row,), (job_id, token, digest_of(payload), age_ms), as_list, _LOAD, subject=job_id
    )
    stored = dict(zip(as_texts(whole[0]), whole[1], strict=True)) if whole else (yield from _read(row, FIELD_PREFIX))
    entries = {field.removeprefix(FIELD_PREFIX): _value(value) for field, value in stored.items()}
    return _standing(standing), entries, LastWrite(text_of(load_id))


def check(queue: str, job_id: str, token: int, after: LastWrite = NO_WRITE) -> Call[Standing]:
    """Read a run's remaining lease time, whether its worker is stopping, and any cancel request."""
    row = keys(queue).job(check_job(job_id))
    return Call("memo check", (row,), (job_id, token, *after), _standing, _CHECK, subject=job_id)


def _recorded(reply: Reply) -> Recorded:
    standing, was_there, position, at_ms = as_list(reply)
    return Recorded(_standing(standing), was_there == 1, as_int(position), as_int(at_ms))


def put(
    queue: str,
    job_id: str,
    token: int,
    entry: str,
    value: bytes,
    *,
    max_bytes: int,
    children: int = 0,
    took_ms: int | None = None,
    after: LastWrite = NO_WRITE,
) -> Call[Recorded]:
    """Record an entry, unless it exists and is not a cursor. Raises `StateError` if the memo is full."""
    args = (job_id, token, entry, value, max_bytes, children, "" if took_ms is None else took_ms, *after)
    return Call("memo put", (keys(queue).job(check_job(job_id)),), args, _recorded, _PUT, subject=job_id)


def get(queue: str, job_id: str, entry: str) -> Call[bytes | None]:
    """Read the value of one memo entry."""

    def decode(reply: Reply) -> bytes | None:
        return None if reply is None else _value(reply)

    row = keys(queue).job(check_job(job_id))
    return Call("memo get", (row,), (FIELD_PREFIX + entry,), decode, command="HGET", subject=job_id)


def suspend(
    queue: str,
    job_id: str,
    token: int,
    entry: str,
    *,
    at_ms: int | None = None,
    delay_ms: int | None = None,
    after: Sequence[str] = NO_WRITE,
) -> Call[RetryReply | None]:
    """Like `jobs.delay`, but also record that the job is waiting for the memo entry `entry`.

    `after` has the fields of a `LastWrite`. If the server has lost that write, the job is due at once instead.
    """
    delay = jobs.delay(queue, job_id, token, at_ms=at_ms, delay_ms=delay_ms)
    return replace(delay, verb="suspend", script=_SUSPEND, args=(*delay.args, entry, *after))


def signal(queue: str, job_id: str, name: str, value: bytes, *, max_bytes: int) -> Call[bool]:
    """Store a signal, and return whether the job accepted it. Raises `StateError` if the memo is full."""
    args = (job_id, f"signal:{name}", value, max_bytes, MAX_MEMO_NAMES)
    return Call("signal", (keys(queue).job(check_job(job_id)),), args, as_flag, _SIGNAL, subject=job_id)


def timeout_entry(entry: str, number: int) -> str:
    """Return the name of the memo entry that records the `number`th timeout of the signal `entry`.

    Such an entry is written when the job waits for the signal again after a timeout.
    """
    return f"timeout:{entry.partition(':')[2]}:{number}"


def signal_again(
    queue: str, job_id: str, token: int, entry: str, timeout: str, after: LastWrite = NO_WRITE
) -> Call[Standing]:
    """Let a job wait again for a signal that has timed out.

    The timeout is recorded in the signal's memo `entry`, which makes the server refuse the signal. This moves it to the
    separate entry `timeout`.
    """
    row, args = keys(queue).job(check_job(job_id)), (job_id, token, entry, timeout, *after)
    return Call("signal again", (row,), args, _standing, _SIGNAL_AGAIN, subject=job_id)


def link_to(parent: str, parent_queue: str | None, on_death: OnDeath) -> dict[str, str]:
    """Return the options that make a job a gathered child. `parent_queue` is None if the parent is in the same
    queue."""
    link = {"parent": parent, "parent_policy": on_death.value, "parent_queue": parent_queue}
    return {name: text for name, text in link.items() if text}


def of_child(packed: bytes, parent: str, parent_queue: str | None, on_death: OnDeath) -> bytes:
    """Add the options from `link_to` to a job's packed options."""
    return msgspec.json.encode(msgspec.json.decode(packed) | link_to(parent, parent_queue, on_death))


def gathered_ids(queue: str, job_id: str, *, completed: bool = False) -> Plan[set[str]]:
    """Return the children of all the job's gathers. A `completed` job has them only with `keep_info`."""
    key = keys(queue).subkey(job_id, "info") if completed else keys(queue).job(check_job(job_id))
    stored = yield from _read(key, f"{FIELD_PREFIX}gather:")
    return {child for ids in stored.values() for child in _value(ids).decode().split()}


def _read(row: str, prefix: str) -> Plan[dict[str, bytes]]:
    fields = yield Call("memo fields", (row,), (), as_texts, command="HKEYS")
    return (yield from read_in_steps(row, [field for field in fields if field.startswith(prefix)]))


def read_in_steps(key: str, fields: Sequence[str]) -> Plan[dict[str, bytes]]:
    """Read a hash's fields in small batches, skipping missing ones. A batch is large only if a single value is."""
    found: dict[str, bytes] = {}
    for first in range(0, len(fields), _PAGE):
        page = tuple(fields[first : first + _PAGE])
        sizes: list[int] = yield Call("field sizes", (key,), page, as_list, _FIELD_SIZES)
        start = total = 0
        for end, size in enumerate(sizes, 1):
            total += size
            if end == len(page) or total + sizes[end] > _PAGE_BYTES:
                values = yield Call("fields", (key,), page[start:end], as_list, command="HMGET")
                found |= {name: value for name, value in zip(page[start:end], values, strict=True) if value is not None}
                start, total = end, 0
    return found
