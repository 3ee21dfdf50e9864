"""Helpers shared by the parts of an audit: batch sizes, and reading sets a page at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, Literal, TypeVar

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import Keys
from echomq.protocol.replies import Pairs, as_bytes, as_int, as_list, as_pairs
from echomq.protocol.scripts import script

_MEMBERS = script("audit_members")

STEP: Final = 24
"""How many jobs or lanes one call checks: about a millisecond of the server's time."""

IN_MEMORY: Final = 50_000
"""The most lanes or parents that an audit holds in the client's memory at once."""

_T = TypeVar("_T")


def batches(items: Iterable[_T], size: int = STEP) -> Iterator[list[_T]]:
    """Split `items` into lists of `size` items. The last list may be shorter."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


def as_text(reply: Reply) -> str:
    """Decode a reply that another client may have written."""
    return as_bytes(reply).decode("utf-8", "backslashreplace")


def _members_page(reply: Reply) -> tuple[int, bytes, Pairs]:
    finished, cursor, pairs = as_list(reply)
    return as_int(finished), as_bytes(cursor), as_pairs(pairs)


def each_member(
    k: Keys, sets: Sequence[bytes], which: Literal["odd", "groups"], note: Callable[[bytes, bytes], object]
) -> Plan[None]:
    """Scan sets of job ids, and call `note(job id, lane id)` for the ids that `which` selects.

    "odd" selects the ids that are malformed, have no row or are in the wrong lane. "groups" selects the jobs that have
    a lane. An id may be reported twice.
    """
    done, cursor = 0, b"0"
    while done < len(sets):
        args = (which, cursor, *sets[done : done + STEP])
        finished, cursor, pairs = yield Call(
            "audit members", (k.pending,), args, _members_page, _MEMBERS, subject=k.queue
        )
        done += finished
        for job_id, group in pairs:
            note(job_id, group)
