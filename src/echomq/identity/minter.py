"""Generates unique, increasing ids, even across clock changes, threads and forks (protocol §1)."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from itertools import islice, repeat
from operator import add, getitem
from time import time_ns
from typing import Final

from echomq.helpers.forks import notice_fork, on_fork
from echomq.identity import base62
from echomq.identity.base62 import PAIR, PAIRS
from echomq.identity.errors import IdError
from echomq.identity.id_format import JOB, check_namespace
from echomq.identity.snowflake import (
    EPOCH_MS,
    MAX_NODE,
    MAX_SEQUENCE,
    SEQUENCE_BITS,
    TIME_SHIFT,
    check_node,
)

_TICK_LIMIT: Final = 1 << 53
"""The exclusive upper bound of a tick: an id's 41-bit timestamp and 12-bit sequence number, as one integer."""


def wall_clock_ms() -> int:
    return time_ns() // 1_000_000


def _random_node(other_than: int | None = None) -> int:
    # Avoid `random`: a fork copies its state, and users seed it.
    node = int.from_bytes(os.urandom(2)) & MAX_NODE
    return (node + 1) & MAX_NODE if node == other_than else node


class Minter:
    """A thread-safe source of strictly increasing ids for one process.

    `node` tells processes apart, and is random until a connector sets it to a leased number. `clock_ms` returns Unix
    milliseconds, and may safely stall or go backwards.
    """

    def __init__(self, node: int | None = None, clock_ms: Callable[[], int] = wall_clock_ms) -> None:
        self._node = _random_node() if node is None else check_node(node)
        self._is_random = node is None
        self._clock_ms = clock_ms
        # Reentrant: a signal handler or a finalizer may mint while this thread is minting.
        self._lock = threading.RLock()
        # Ids are reserved in blocks, called runs. A run is a lazy sequence of consecutive encoded ids that share one
        # millisecond. Ids are taken from the current run until the clock passes that millisecond, so a run stays in use
        # for longer if the clock stalls or goes backwards.
        self._run: Iterator[str] = iter(())
        self._run_ms = EPOCH_MS - 1
        # The timestamp and sequence number of the first id that is not reserved yet, as one integer (a tick). The
        # sequence number is in the low bits, so when it overflows, the timestamp moves on to the next millisecond.
        self._next_tick = 0
        on_fork(self, Minter.after_fork_in_child)

    @property
    def node(self) -> int:
        """The node that the next ids carry, 0 .. 1023; it may be set at any time."""
        notice_fork()
        return self._node

    @node.setter
    def node(self, node: int) -> None:
        check_node(node)
        notice_fork()
        with self._lock:
            # Even a leased node may be shared, so the process's minter keeps its random sequence numbers.
            self._is_random = self is minter
            if node != self._node:
                self._move_to(node)

    def mint(self, namespace: str = JOB) -> str:
        """Return a new id, greater than all earlier ones from this minter."""
        if namespace != JOB:
            check_namespace(namespace)
        notice_fork()
        with self._lock:
            clock_ms = self._clock_ms
            now_ms = time_ns() // 1_000_000 if clock_ms is wall_clock_ms else clock_ms()
            if now_ms <= self._run_ms and (text := next(self._run, "")):
                return namespace + text
            return namespace + self._begin_run(now_ms)

    def mint_many(self, n: int, namespace: str = JOB) -> list[str]:
        """Return `n` new ids in increasing order, as if minted at the same instant."""
        check_namespace(namespace)
        if not isinstance(n, int) or isinstance(n, bool) or n < 0:
            raise IdError(f"the number of ids must be an int of 0 or more, not {n!r}")
        out: list[str] = []
        notice_fork()
        with self._lock:
            now_ms = self._clock_ms()
            if n and now_ms > self._run_ms:
                out.append(self._begin_run(now_ms))
            while len(out) < n:
                out += islice(self._run, n - len(out))
                if len(out) < n:
                    out.append(self._begin_run(now_ms))
        return [namespace + text for text in out]

    def _begin_run(self, now_ms: int) -> str:
        """Reserve the next block (run) of consecutive ids, and return its first id without the namespace.

        The block starts at the time `now_ms`, or right after the previous block if that is later.
        """
        floor = (now_ms - EPOCH_MS) << SEQUENCE_BITS
        if floor >= self._next_tick:  # only once in a millisecond, so that ids that are minted together are consecutive
            floor += self._first_sequence()
        # No function is called between reading `_next_tick` and updating it, so a signal handler cannot mint in
        # between.
        tick = self._next_tick
        if floor > tick:
            tick = floor
        sequence = tick & MAX_SEQUENCE
        number = tick >> SEQUENCE_BITS << TIME_SHIFT | self._node << SEQUENCE_BITS | sequence
        # Limit the run of ids so that it stays within one millisecond, and its ids differ only in the last two
        # characters.
        low = number % PAIR
        size = MAX_SEQUENCE + 1 - sequence
        if size > PAIR - low:
            size = PAIR - low
        end = self._next_tick = tick + size
        if end > _TICK_LIMIT:
            raise IdError(
                "cannot generate an id: the clock is past the year 2093, the limit of an id's 41-bit timestamp"
            )
        head = base62.encode(number)[:-2]
        run: Iterator[str] = map(add, repeat(head), map(getitem, repeat(PAIRS), range(low, low + size)))
        text = next(run)
        if self._next_tick == end:
            self._run = run
            self._run_ms = (tick >> SEQUENCE_BITS) + EPOCH_MS
        return text

    def _first_sequence(self) -> int:
        """Return the sequence number to start a millisecond at. It is random if another process may share the node."""
        return int.from_bytes(os.urandom(2)) & MAX_SEQUENCE >> 1 if self._is_random else 0

    def _move_to(self, node: int) -> None:
        # When the node number changes, continue in the next millisecond. Within the same millisecond, ids with a lower
        # node number would sort before the ids that were already minted.
        self._next_tick = self._first_sequence() + ((self._next_tick + MAX_SEQUENCE) & ~MAX_SEQUENCE)
        self._run = iter(())
        self._node = node

    def after_fork_in_child(self) -> None:
        """Switch to a different node than the parent's. Called automatically in every forked child."""
        # Another thread may have held the lock during the fork, and that thread does not exist in the child.
        self._lock = threading.RLock()
        self._is_random = True
        self._move_to(_random_node(other_than=self._node))


minter: Final = Minter()
"""The process-wide minter. Connectors set its node to the one they have leased."""

mint: Final = minter.mint
"""Return a new job id, without contacting the server: `send.options(id=mint())`."""
