"""Find the keys of some queues that no set lists, such as results: all of them, or a bounded sample (protocol §2)."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.cluster_nodes import primaries, repeat_if_moved
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int
from echomq.protocol.scanning import by_queue, escaped, scan_page

_PAGE_SIZE: Final = 1_000
_MAX_PAGES: Final = 1_000
"""How many pages of a primary's keyspace a sample covers at most, including the keys of other programs."""
_ENOUGH_KEYS: Final = 100_000
"""The number of matching keys at which a sample ends. It is large because a few huge results may outweigh the rest."""
_RANDOM_PAGES: Final = 20


class Sample(NamedTuple):
    """Some of a primary's keys, by queue. Each stands for `weight` keys, which is 1 if all keys were seen."""

    keys: dict[str, list[bytes]]
    weight: float


def find(queues: Collection[str], pattern: str) -> Plan[dict[str, list[bytes]]]:
    """Return, by queue, all keys whose name after the queue's base matches `pattern`. Scans each primary once."""

    def scan(home: str) -> Plan[set[bytes]]:
        found, cursor = set[bytes](), None
        while cursor != b"0":
            cursor, names = yield scan_page("scan", cursor, match, home=home)
            found.update(names)
        return found

    match, found = _any_base(queues) + pattern, set[bytes]()
    for home in (yield from primaries()) if queues else ():
        found |= yield from repeat_if_moved(home, partial(scan, home))
    # The wildcard for the queue's name can also match a part of another key, such as an own id that contains `}:`.
    start = pattern.partition("*")[0]
    return {
        queue: [name for name in names if name.startswith((keys(queue).base + start).encode())]
        for queue, names in _of_queues(queues, found).items()
    }


def sample(queues: Collection[str], home: str, *, is_cluster: bool) -> Plan[Sample]:
    """Sample the queues' keys on the primary that has the key `home`."""
    match, found, cursor, pages = _any_base(queues) + "*", set[bytes](), None, 0
    while cursor != b"0" and pages < _MAX_PAGES and len(found) < _ENOUGH_KEYS:
        cursor, names = yield scan_page("survey memory", cursor, match, home=home, count=_PAGE_SIZE)
        found.update(names)
        pages += 1
    if cursor == b"0":
        return Sample(_of_queues(queues, found), 1)
    total: int = yield Call("survey memory", (), (), as_int, command="DBSIZE", home=home)
    if not is_cluster:
        return Sample(_of_queues(queues, found), max(total / (pages * _PAGE_SIZE), 1))
    # A cluster's node may scan slot by slot, so an unfinished scan would miss whole queues. Draw random keys instead.
    draw: Call[Reply] = Call("survey memory", (), (), lambda reply: reply, command="RANDOMKEY", home=home)
    drawn = [(yield draw)]  # alone, because a list of calls would not raise the server's refusal
    for _ in range(_RANDOM_PAGES):
        drawn += yield [draw] * _PAGE_SIZE
    return Sample(_of_queues(queues, [name for name in drawn if isinstance(name, bytes)]), total / len(drawn))


def _any_base(queues: Collection[str]) -> str:
    """Return a pattern that matches the base of each of the queues, and as few others as possible."""
    bases = [keys(queue).base for queue in queues]
    common = takewhile(lambda characters: len(set(characters)) == 1, zip(*bases, strict=False))
    prefix = escaped("".join(characters[0] for characters in common))
    return prefix if len(bases) == 1 else prefix + "*}:"


def _of_queues(queues: Collection[str], names: Collection[bytes]) -> dict[str, list[bytes]]:
    found = by_queue(names)
    return {queue: found[queue] for queue in queues if queue in found}
