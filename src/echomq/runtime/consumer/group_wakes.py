"""Waits for the wakes of several queues with one BLPOP (protocol §12.2).

A BLPOP under way cannot be given another list, so a queue that starts to listen meanwhile is polled until the next one.
All queues are polled where the BLPOP is refused: by a sharded server, or if one of the lists cannot be read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import ServerError
from echomq.protocol.many_queues import take_wakes
from echomq.protocol.replies import as_texts
from echomq.runtime.consumer.group_calls import GroupCalls
from echomq.runtime.consumer.wake_listener import BLOCK_S
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

POLL_S: Final = 0.02
POLL_FEW_S: Final = 0.005
POLL_ALL_S: Final = 0.075
"""The time between polls while the BLPOP is refused."""

_POLL_EACH_S: Final = 0.002
"""The least time between polls, per queue, where each takes a call of its own."""

_SHORT_BLOCK_S: Final = 1.0
_SHORT_BLOCK_FEW_S: Final = 0.05
"""The BLPOP timeout while some queues are left out of it."""

_RETRY_S: Final = 0.5


async def next_tick(period_s: float) -> None:
    """Sleep until a multiple of `period_s`, so that all groups wake the process at the same moment."""
    now = asyncio.get_running_loop().time()
    await asyncio.sleep((round(now / period_s) + 1) * period_s - now)


class GroupWakes:
    """Reports the wakes of `queues`, given by wake list. `block` and `poll` must each run as a task.

    `on_wake(queue)` returns whether a claim follows. If the queues `are_few`, one is left out of the BLPOP only after a
    wake that it had no room for, and is then polled more often and taken back in sooner.
    """

    def __init__(self, queues: dict[str, str], on_wake: Callable[[str], bool], *, are_few: bool = False) -> None:
        self._are_few = are_few
        self._poll_s, self._short_block_s = (POLL_FEW_S, _SHORT_BLOCK_FEW_S) if are_few else (POLL_S, _SHORT_BLOCK_S)
        self._queues = queues
        self._on_wake = on_wake
        self._wanted: set[str] = set()
        self._next_block: dict[str, None] = {}
        """The wanted lists, and those whose consumer is claiming after a wake and will probably listen again."""
        self._blocked: frozenset[str] = frozenset()
        self._can_block = asyncio.Event()
        self._must_poll = asyncio.Event()
        self._is_refused = False

    def listen_once(self, key: str) -> None:
        self._wanted.add(key)
        self._next_block[key] = None
        if key not in self._blocked:
            self._can_block.set()
            self._must_poll.set()

    def forget(self, key: str) -> None:
        self._wanted.discard(key)
        self._next_block.pop(key, None)

    async def block(self, conn: AsyncConnector) -> None:
        """Keep a BLPOP waiting on `conn`. Wakes lost with the connection are made up for by the group's beat."""
        while True:
            while not self._next_block:
                self._blocked = frozenset()
                self._can_block.clear()
                await self._can_block.wait()
            lists = tuple(self._next_block)
            self._blocked = frozenset(lists)
            seconds = BLOCK_S if len(lists) == len(self._queues) else self._short_block_s
            try:
                wait = Call("blpop", lists, (str(seconds),), self._on_reply, command="BLPOP")
                await conn.block(wait, seconds=seconds)
                self._is_refused = False
            except EchoMQError as error:
                was_refused, self._is_refused = self._is_refused, isinstance(error, ServerError)
                if self._is_refused and not was_refused:
                    log.info("%d queues are polled, since one wait for all fails: %s", len(lists), one_line(error))
                self._blocked = frozenset()
                self._must_poll.set()
                await asyncio.sleep(BLOCK_S if self._is_refused else _RETRY_S)  # polling covers this pause

    async def poll(self, conn: AsyncConnector) -> None:
        """Poll the wanted lists that the BLPOP does not cover."""
        calls = GroupCalls(conn, self._on_polled)
        while True:
            await self._must_poll.wait()
            least_s = _POLL_EACH_S * len(self._queues) if calls.are_separate else 0
            await next_tick(max(POLL_ALL_S if self._is_refused else self._poll_s, least_s))
            if not (lists := self._wanted - self._blocked):
                self._must_poll.clear()
                continue
            try:
                await calls.run(take_wakes, list(lists))
            except EchoMQError:  # the group's beat logs outages
                await asyncio.sleep(_RETRY_S)  # do not spin during one

    def _on_polled(self, _lists: Sequence[str], woken: tuple[str, ...] | None) -> None:
        for key in woken or ():
            self._report(key)

    def _on_reply(self, reply: Reply) -> None:
        if isinstance(reply, list):
            self._report(*as_texts(reply[:1]))

    def _report(self, key: str) -> None:
        was_wanted = key in self._wanted
        self.forget(key)
        if self._on_wake(self._queues[key]) and (was_wanted or self._are_few):
            self._next_block[key] = None  # at the end, because BLPOP serves the first list that has a wake
