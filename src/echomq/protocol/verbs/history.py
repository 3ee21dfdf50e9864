"""Write and read the totals of a queue's runs, by job name and period (protocol §2, `history`)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_bytes, as_int, as_list, text_of
from echomq.protocol.scanning import scan_pairs
from echomq.protocol.scripts import script

_ADD = script("history_add")
_SUMS: Final = 7
_decode: Final = msgspec.msgpack.Decoder(list[int]).decode


class Totals(NamedTuple):
    """The statistics of the runs in one period. The `max_` fields are maxima, and the others are sums.

    `runs` and `waits` count the run times and waiting times that are summed in `run_us` and `wait_ms`.
    """

    completed: int = 0
    failed: int = 0
    dead: int = 0
    runs: int = 0
    run_us: int = 0
    waits: int = 0
    wait_ms: int = 0
    max_run_us: int = 0
    max_wait_ms: int = 0


_NO_RUNS: Final = Totals()


class Ring(NamedTuple):
    """The layout of a ring buffer in a job name's history hash: `size` fields, each for one period of `period_ms`.

    `history_add.lua` uses the same numbers.
    """

    letter: str
    period_ms: int
    size: int


RINGS: Final = {"hour": Ring("m", 60_000, 60), "day": Ring("h", 3_600_000, 24), "month": Ring("d", 86_400_000, 31)}


def combined(parts: Iterable[Totals]) -> Totals:
    """Return the totals of several periods together."""
    columns = list(zip(*parts, strict=True))
    return Totals(*map(sum, columns[:_SUMS]), *map(max, columns[_SUMS:]))


def add(queue: str, by_name: Sequence[tuple[str, Totals]]) -> Call[int]:
    """Add totals to the current periods and the running totals. Sending it again would count them twice."""
    args = tuple(word for name, totals in by_name for word in (name, *totals))
    return Call("history_add", (keys(queue).history,), args, as_int, _ADD, subject=queue)


def names(queue: str) -> Plan[list[str]]:
    """List the job names that have a history, sorted."""
    found: set[str] = set()
    cursor = None
    while cursor != b"0":
        cursor, items = yield scan_pairs("history", "ZSCAN", keys(queue).history, cursor, 500)
        found.update(text_of(name) for name, _ in items)
    return sorted(found)


def read(queue: str, name: str, ring: Ring, now_ms: int) -> Call[dict[int, Totals]]:
    """Read a ring's periods up to `now_ms`. Return their totals by start time in Unix ms, oldest first."""
    last = now_ms // ring.period_ms
    periods = range(last - ring.size + 1, last + 1)

    def decode(reply: Reply) -> dict[int, Totals]:
        return {n * ring.period_ms: _totals(stored, n) for n, stored in zip(periods, as_list(reply), strict=True)}

    fields = tuple(f"{ring.letter}{n % ring.size}" for n in periods)
    return Call("history", (keys(queue).job_history(name),), fields, decode, command="HMGET", subject=queue)


def running_totals(queue: str, name: str) -> Call[Totals]:
    """Read the all-time totals of the runs of one job name."""
    key = keys(queue).job_history(name)
    return Call("history", (key,), ("all",), lambda reply: _totals(reply, 0), command="HGET", subject=queue)


def _totals(stored: Reply, period: int) -> Totals:
    try:
        numbers = [] if stored is None else _decode(as_bytes(stored))
    except msgspec.DecodeError:
        return _NO_RUNS
    return Totals(*numbers[1 : 1 + len(_NO_RUNS)]) if numbers[:1] == [period] else _NO_RUNS
