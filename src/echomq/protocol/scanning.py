"""Work through large data in bounded steps: draining until empty, and scanning the keyspace."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.keys import Keys, queue_of
from echomq.protocol.replies import Pairs, as_blobs, as_bytes, as_list, as_pairs

_STEP = 1_000

SHORT_SCAN = 300
"""The smaller page size for scans in which most keys match, since matches cost the server more."""

DELETE_STEP = 30
"""How many jobs one call deletes. A flow's child takes the server up to 100 µs, and a call should stay below 5 ms."""

Page: TypeAlias = tuple[bytes, tuple[bytes, ...]]
"""One page of a scan: the next cursor, which is `b"0"` at the end, and the keys found."""


def repeat_until_empty(step: Call[int], budget: int) -> Plan[int]:
    """Repeat `step` until it handles fewer than `budget` items, and return the total."""
    total: int = yield step
    count = total
    while count == budget:
        total += (count := (yield step))
    return total


def by_queue(found: Iterable[bytes]) -> dict[str, list[bytes]]:
    """Group keys by their queue, skipping keys that belong to no queue."""
    out: dict[str, list[bytes]] = {}
    for key in found:
        if (queue := queue_of(key)) is not None:
            out.setdefault(queue, []).append(key)
    return out


def escaped(text: str) -> str:
    """Escape text for use in a glob."""
    return "".join(f"\\{char}" if char in "*?[]\\^-" else char for char in text)


def scan_page(
    verb: str, cursor: bytes | None, pattern: str, *, home: str, kind: str = "", count: int = _STEP
) -> Call[Page]:
    """Scan about `count` keys for those that match `pattern` and, if given, have the type `kind`.

    The cursor None begins a scan. In a cluster, the node that owns the key `home` is asked.
    """
    args: tuple[Arg, ...] = (cursor or b"0", "MATCH", pattern, "COUNT", count, *(("TYPE", kind) if kind else ()))
    return Call(verb, (), args, _page, command="SCAN", home=home)


def _page(reply: Reply) -> Page:
    next_cursor, found = as_list(reply)
    return as_bytes(next_cursor), as_blobs(found)


def scan_pairs(
    verb: str, command: str, key: str, cursor: bytes | None, count: int, subject: str = ""
) -> Call[tuple[bytes, Pairs]]:
    """Read a page of a hash (`HSCAN`) or of a sorted set (`ZSCAN`), and the next cursor."""

    def decode(reply: Reply) -> tuple[bytes, Pairs]:
        next_cursor, items = as_list(reply)
        return as_bytes(next_cursor), as_pairs(items)

    return Call(verb, (key,), (cursor or b"0", "COUNT", count), decode, command=command, subject=subject)


def scan(k: Keys, pattern: str, cursor: bytes | None) -> Call[Page]:
    """Scan one page of a queue's keys. `pattern` may omit the queue's base; the returned keys include it."""
    return scan_page("scan", cursor, escaped(k.base) + k.name_of(pattern), home=k.base, count=SHORT_SCAN)
