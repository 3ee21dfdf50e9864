"""The three ways to wait for the wakes of a bundle's queues (protocol §12.2). `QueueBundle` chooses one."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from echomq.helpers.text import counted
from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import ServerError
from echomq.protocol.many_queues import take_wakes
from echomq.protocol.replies import as_texts
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import BEAT_MS, log
from echomq.runtime.wakes.bundle_calls import BundleCalls
from echomq.runtime.wakes.listener import BLOCK_S, WakeListener
from echomq.wire import AsyncConnector
from echomq.wire.connectors.async_connection import ignore_outcome
from echomq.wire.subscriptions import AsyncSubscription

POLL_S: Final = 0.02
POLL_FEW_S: Final = 0.005
POLL_ALL_S: Final = 0.075
"""The time between polls while the server refuses the BLPOP."""

_POLL_EACH_S: Final = 0.002
"""The minimum time between polls, per queue, when each queue needs a separate call."""

_SHORT_BLOCK_S: Final = 1.0
_SHORT_BLOCK_FEW_S: Final = 0.05
"""The BLPOP timeout while the BLPOP doesn't cover all of the bundle's queues.

It is short, because the missing queues can be added only to the next BLPOP.
"""

_RETRY_S: Final = 0.5


async def next_tick(period_s: float, *, least: float = 0.5) -> None:
    """Sleep until the next multiple of `period_s` that is at least `least` periods away.

    This makes all bundles wake at the same moment.
    """
    now = asyncio.get_running_loop().time()
    await asyncio.sleep((int(now / period_s + least) + 1) * period_s - now)


class BundleWait(ABC):
    """Reports the wakes of `queues`, which maps wake lists to queue names.

    `on_wake(queue)` returns whether a claim follows.
    """

    def __init__(self, queues: dict[str, str], on_wake: Callable[[str], bool]) -> None:
        self._queues = queues
        self._on_wake = on_wake
        self._wanted: set[str] = set()

    @abstractmethod
    def listen_once(self, key: str) -> None:
        """Start waiting on the wake list `key`, and call `on_wake` once, for its next wake."""

    def forget(self, key: str) -> None:
        """Stop waiting on the wake list `key`. A BLPOP in flight cannot be cancelled, so it may still report a wake."""
        self._wanted.discard(key)

    def check(self, key: str) -> None:  # noqa: B027  (a BLPOP misses nothing)
        """Check the wake list `key` for a wake whose notification may have been lost."""


class JointWait(BundleWait):
    """One BLPOP for all the queues. `block` and `poll` must each run as a task.

    A list cannot be added to a BLPOP in flight, so a queue that starts to listen meanwhile is polled until the next
    BLPOP. All queues are polled if the server refuses the BLPOP, because it is sharded or one of the lists cannot be
    read.

    With `are_few`, a queue is left out of the BLPOP only after a wake for which it had no free slot. It is then polled
    more often, and added back sooner.
    """

    def __init__(self, queues: dict[str, str], on_wake: Callable[[str], bool], *, are_few: bool = False) -> None:
        super().__init__(queues, on_wake)
        self._are_few = are_few
        self._poll_s, self._short_block_s = (POLL_FEW_S, _SHORT_BLOCK_FEW_S) if are_few else (POLL_S, _SHORT_BLOCK_S)
        self._next_block: dict[str, None] = {}
        """The wake lists that the next BLPOP will wait on, in order.

        These are the lists whose consumers are listening, and also those whose consumers are claiming after a wake and
        so will probably listen again soon.
        """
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
        """Keep a BLPOP waiting on `conn`. If wakes are lost with the connection, the bundle's beat finds the work."""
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
                    queues = counted(len(lists), "queue is", "queues are")
                    log.info(
                        "%s being polled instead, because the server refused a blocking wait for new jobs: %s",
                        queues,
                        one_line(error),
                    )
                self._blocked = frozenset()
                self._must_poll.set()
                await asyncio.sleep(BLOCK_S if self._is_refused else _RETRY_S)  # polling covers this pause

    async def poll(self, conn: AsyncConnector) -> None:
        """Poll the wake lists whose consumers are listening, but which the current BLPOP does not cover."""
        calls = BundleCalls(conn, self._on_polled)
        while True:
            await self._must_poll.wait()
            least_s = _POLL_EACH_S * len(self._queues) if calls.are_separate else 0
            await next_tick(max(POLL_ALL_S if self._is_refused else self._poll_s, least_s))
            if not (lists := self._wanted - self._blocked):
                self._must_poll.clear()
                continue
            try:
                await calls.run(take_wakes, list(lists))
            except EchoMQError:  # the bundle's beat logs outages
                await asyncio.sleep(_RETRY_S)  # don't spin during an outage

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
            # Put this list last, so that it can't starve the others: BLPOP serves the first list that has a wake.
            self._next_block[key] = None


class SeparateWaits(BundleWait):
    """One connection per queue, for a few queues on a server where a BLPOP cannot name two queues.

    This is better than polling, and needs no pub/sub channels.
    """

    def __init__(self, queues: dict[str, str], on_wake: Callable[[str], bool], dial: ConnectionFactory) -> None:
        super().__init__(queues, on_wake)
        self.listeners = {
            key: WakeListener(dial, queue, partial(on_wake, queue), beat_ms=BEAT_MS) for key, queue in queues.items()
        }
        """The listeners by wake list. The code that creates this object must open and close them."""

    def listen_once(self, key: str) -> None:
        self.listeners[key].listen_once()


class NoticeWait(BundleWait):
    """Waits through pub/sub instead of BLPOP, for many queues on a cluster. Run `listen` and `keep_alive` as tasks.

    On a cluster, a client that pushes to an empty wake list also publishes a notification on the channel of the same
    name. So a list is checked once when its consumer starts to listen, and then at each notification. The bundle's beat
    makes up for lost notifications.
    """

    def __init__(self, queues: dict[str, str], on_wake: Callable[[str], bool], conn: AsyncConnector) -> None:
        super().__init__(queues, on_wake)
        self._conn = conn

    def listen_once(self, key: str) -> None:
        if key not in self._wanted:
            self._wanted.add(key)
            self.check(key)

    def check(self, key: str) -> None:
        if key in self._wanted:
            with suppress(EchoMQError):  # the bundle's beat logs outages
                call = Call("take wake", (key,), (), partial(self._on_reply, key), command="LPOP")
                self._conn.submit(call, ordered=False).add_done_callback(ignore_outcome)

    async def listen(self, notices: AsyncSubscription) -> None:
        with suppress(EchoMQError):  # the bundle's event subscription ends too, and that is logged
            while (notice := await notices.get()) is not None:
                self.check(notice.channel)

    async def keep_alive(self, subscriber: AsyncConnector) -> None:
        """Make sure that the subscriber notices a dead connection."""
        while True:
            await asyncio.sleep(BLOCK_S)  # between pings
            with suppress(EchoMQError):
                await subscriber.execute("PING")

    def _on_reply(self, key: str, wake: Reply) -> None:
        if wake is not None:
            self.forget(key)
            self._on_wake(self._queues[key])
