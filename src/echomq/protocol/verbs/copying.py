"""The calls that copy a queue's keys by data type, since servers do not accept each other's dumps (protocol §7)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_bytes, as_int, as_list, text_of
from echomq.protocol.scripts import script

_READ = script("copy_read")
_WRITE = script("copy_write")
_COMPARE = script("copy_compare")

_JOB_OR_SCHEDULE: Final = re.compile(rb"job:[^:]+|(?:cron|repeat|plans):.+", re.DOTALL)
_RECORD_MS: Final = 30 * 86_400_000
"""The record expires, because whoever accepts an incomplete copy deletes only its marker."""


class Chunk(NamedTuple):
    """The result of one `read`: the `data` to pass to `write` or `compare`, and the position at which to continue.

    `finished` is the number of keys that were read completely, and `cursor` is the position within the next key.
    """

    finished: int
    cursor: bytes
    data: bytes


def _chunk(reply: Reply) -> Chunk:
    finished, cursor, data = as_list(reply)
    return Chunk(as_int(finished), as_bytes(cursor), as_bytes(data))


def read(queue: str, full_keys: Sequence[bytes], cursor: bytes) -> Call[Chunk]:
    """Read a bounded amount from these keys, beginning at `cursor` of the first."""
    base = keys(queue).base.encode()
    names = (key.removeprefix(base) for key in full_keys)
    return Call("copy read", (keys(queue).copying,), (cursor, *names), _chunk, _READ, subject=queue)


def write(queue: str, chunk: Chunk) -> Call[int]:
    """Store a chunk. It must not be sent twice, since it may append to a list."""
    return Call("copy write", (keys(queue).copying,), (chunk.data,), as_int, _WRITE, subject=queue)


def compare(queue: str, chunk: Chunk) -> Call[str]:
    """Return the first key of a chunk that differs on this server, or an empty string."""
    return Call("copy compare", (keys(queue).copying,), (chunk.data,), text_of, _COMPARE, subject=queue)


def delete(queue: str, full_keys: Sequence[bytes]) -> Call[int]:
    return Call("copy delete", (), tuple(full_keys), as_int, command="UNLINK", subject=queue, home=keys(queue).base)


def _jobs_and_schedules(queue: str, full_keys: Sequence[bytes]) -> tuple[bytes, ...]:
    base = keys(queue).base.encode()
    return tuple(name for key in full_keys if _JOB_OR_SCHEDULE.fullmatch(name := key.removeprefix(base)))


def record(queue: str, full_keys: Sequence[bytes]) -> list[Call[int]]:
    """Note the jobs and schedules among these keys as the copy's own. Do so before writing them."""
    names, key = _jobs_and_schedules(queue, full_keys), (keys(queue).copied,)
    add = Call("copy record", key, names, as_int, command="SADD", subject=queue)
    return [add, Call("copy record", key, (_RECORD_MS,), as_int, command="PEXPIRE", subject=queue)] if names else []


def unrecorded(queue: str, full_keys: Sequence[bytes]) -> Plan[list[bytes]]:
    """Return the jobs and schedules among these keys that the copy has not noted as its own, without their base."""
    if not (names := _jobs_and_schedules(queue, full_keys)):
        return []
    found = yield Call("copy record", (keys(queue).copied,), names, as_list, command="SMISMEMBER", subject=queue)
    return [name for name, is_recorded in zip(names, found, strict=True) if not is_recorded]


def exists(queue: str, name: bytes) -> Call[bool]:
    base = keys(queue).base
    return Call("copy look", (), (base.encode() + name,), bool, command="EXISTS", subject=queue, home=base)


def mark_incomplete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying,), ("1",), bool, command="SET", subject=queue)


def mark_complete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying, keys(queue).copied), (), bool, command="UNLINK", subject=queue)


def is_incomplete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying,), (), bool, command="EXISTS", subject=queue)
