"""Verbs for tests only: make jobs and schedules due sooner, and delete whole queues."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from echomq.protocol.call import Arg, Call, Plan, Reply
from echomq.protocol.cluster_nodes import primaries
from echomq.protocol.keys import QUEUE_PREFIX, VERSION, keys
from echomq.protocol.long_calls import fitted
from echomq.protocol.replies import as_int, as_list
from echomq.protocol.scanning import by_queue, escaped, scan, scan_page
from echomq.protocol.scripts import script
from echomq.protocol.validation import integer

MAX_SHIFT_MS: Final = 20 * 366 * 86_400_000
"""The most that due times can be moved at once: twenty years, which keeps every job's score well above zero."""

_MAKE_DUE_FOR_TESTS = script("make_due_for_tests")


@dataclass(frozen=True, slots=True)
class MovedTimes:
    """How many jobs and schedules `mq.clock.advance()` has moved earlier."""

    jobs: int
    """The number of scheduled jobs."""
    recurrences: int
    """The number of schedules."""


def _moved_times(reply: Reply) -> MovedTimes:
    schedule, *registries = as_list(reply)
    return MovedTimes(as_int(schedule), sum(map(as_int, registries)))


def keys_with_windows(queue: str) -> Plan[set[bytes]]:
    """Return the full names of a queue's deduplication keys."""
    k, names, cursor = keys(queue), set[bytes](), None
    while cursor != b"0":
        cursor, found = yield scan(k, k.dedup("*"), cursor)
        names.update(found)
    return names


def make_due(queue: str, span_ms: int, held_keys: Iterable[bytes] = ()) -> Call[MovedTimes]:
    """Atomically move a queue's due times `span_ms` earlier.

    This moves scheduled jobs, schedules, the times at which resting lanes reopen, the lanes' rate limit windows, and
    the deduplication windows in `held_keys` (from `keys_with_windows`).
    """
    k = keys(queue)
    args: tuple[Arg, ...] = (integer("span_ms", span_ms, least=1, most=MAX_SHIFT_MS), *held_keys)
    return fitted(
        Call("hasten", (k.schedule, k.repeat, k.cron), args, _moved_times, _MAKE_DUE_FOR_TESTS, subject=queue)
    )


def delete_queues(beginning: str = "") -> Plan[int]:
    """Delete all keys of the queues whose names start with `beginning`, and return how many."""
    gone, pattern = 0, f"{QUEUE_PREFIX}{escaped(beginning)}*"
    for home in (yield from primaries()):
        cursor = None
        while cursor != b"0":
            cursor, found = yield scan_page("wipe", cursor, pattern, home=home)
            for queue, members in by_queue(found).items():
                if queue.startswith(beginning):
                    gone += yield Call("wipe", (), tuple(members), as_int, command="UNLINK", home=keys(queue).base)
    return gone


def unfence() -> Call[int]:
    """Delete the server's protocol version, so that the next client sets its own (protocol §11)."""
    return Call("unfence", (VERSION,), (), as_int, command="DEL")
