"""The calls that copy a queue's keys by data type, since servers do not accept each other's dumps (protocol §7)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from echomq.protocol.call import Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_bytes, as_int, as_list, text_of
from echomq.protocol.scripts import script

_READ = script("copy_read")
_WRITE = script("copy_write")
_COMPARE = script("copy_compare")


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


def mark_incomplete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying,), ("1",), bool, command="SET", subject=queue)


def mark_complete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying,), (), bool, command="DEL", subject=queue)


def is_incomplete(queue: str) -> Call[bool]:
    return Call("copy mark", (keys(queue).copying,), (), bool, command="EXISTS", subject=queue)
