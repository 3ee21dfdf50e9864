"""Lets the consumers of several queues share two connections, one wait and one call per beat.

A consumer in a group has no beats of its own. The group asks the server which queues need something and tells only
those, so an idle queue costs the worker next to nothing. On a cluster, no call can name two queues: see
`GroupCalls`, `SeparateWakes` and `ClusterWakes`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import keys
from echomq.protocol.long_calls import MAX_ITEMS
from echomq.protocol.many_queues import QueueNeed, check_queues, take_wakes
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.consumer.cluster_wakes import ClusterWakes
from echomq.runtime.consumer.group_calls import GroupCalls
from echomq.runtime.consumer.group_wakes import GroupWakes, next_tick
from echomq.runtime.consumer.separate_wakes import SeparateWakes
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency
from echomq.runtime.consumer.thread_pool import SharedThreads
from echomq.runtime.consumer.wake_listener import log_no_events, pass_wake_on
from echomq.runtime.maintenance.dead_retention import RETAIN_BEATS
from echomq.runtime.maintenance.heartbeat import HEARTBEAT_S
from echomq.runtime.periodic_loop import BEAT_MS, log_failed_beat
from echomq.wire import AsyncConnector
from echomq.wire.outage import is_outage
from echomq.wire.subscriptions import AsyncSubscription

MAX_FEW: Final = 8
"""For up to this many queues, a job's prompt start is worth more calls, or a connection for each where it takes one."""

GROUP_SIZE: Final = 128
"""Every wake costs a new BLPOP on all lists of its group, so groups grow beyond this only at `MAX_GROUPS`."""

MAX_GROUPS: Final = 32

_EVENT_BUFFER: Final = 10_000


def group_queues(dial: ConnectionFactory, queues: Sequence[str], worker: str, threads: int) -> dict[str, QueueGroup]:
    """Return the group of each queue; nothing for a single queue. All groups share `threads` threads."""
    if len(queues) == 1:
        return {}
    size = min(max(GROUP_SIZE, math.ceil(len(queues) / MAX_GROUPS)), MAX_ITEMS)
    shared = SharedThreads[ActiveJob](threads, "echomq queues")
    groups: dict[str, QueueGroup] = {}
    for start in range(0, len(queues), size):
        names = queues[start : start + size]
        groups |= dict.fromkeys(names, QueueGroup(dial, names, worker, shared, are_few=len(queues) <= MAX_FEW))
    return groups


@dataclass(frozen=True, slots=True)
class GroupMember:
    """Replaces the `WakeListener` of a consumer in a group."""

    group: QueueGroup
    queue: str
    on_wake: Callable[[], bool]
    on_event: Callable[[bytes], None]
    on_need: Callable[[QueueNeed], None]
    on_beat: Callable[[], None]
    """Called at each of the group's beats, for the needs that the server cannot see."""
    on_silence: Callable[[], None]
    """Called if the queue's primary has not answered the previous beat."""

    async def open(self) -> None:
        self.group.members[self.queue] = self

    def listen_once(self) -> None:
        self.group.wakes.listen_once(keys(self.queue).wake)

    def stop_listening(self) -> None:
        self.group.wakes.forget(keys(self.queue).wake)

    async def close(self) -> bool:
        """Stop listening, and return whether to wake another worker, which then takes over the timer before its beat.

        The group passes on any wake that still arrives.
        """
        self.group.members.pop(self.queue, None)
        self.stop_listening()
        return self.group.are_few


class QueueGroup:
    """What the consumers of `queues` share. The first to start opens it, and the last to stop closes it."""

    def __init__(
        self,
        dial: ConnectionFactory,
        queues: Sequence[str],
        worker: str,
        threads: SharedThreads[ActiveJob],
        *,
        are_few: bool = False,
    ) -> None:
        self._connections = dial
        self.are_few = are_few
        self._name = f"{queues[0]}+{len(queues) - 1}"
        self._worker = worker
        self._slots: SharedConcurrency | None = None
        self._bases = {queue: keys(queue).base for queue in queues}
        self._channels = {keys(queue).events: queue for queue in queues}
        self.threads = threads
        self.members: dict[str, GroupMember] = {}
        self._wake_lists = {keys(queue).wake: queue for queue in queues}
        self.wakes: GroupWakes | SeparateWakes | ClusterWakes
        self._conn: AsyncConnector | None = None
        self._users = 0
        self._cleanup = AsyncExitStack()

    async def acquire(self, slots: SharedConcurrency | None = None) -> AsyncConnector:
        """Return the shared connector. Consumers must start one after another, and share the same `slots`."""
        self._slots = slots
        if self._conn is None:
            async with AsyncExitStack() as stack:
                self._conn = await self._open(stack)
                self._cleanup = stack.pop_all()
        self._users += 1
        return self._conn

    async def release(self) -> None:
        self._users -= 1
        if not self._users:
            await self._cleanup.aclose()
            self._conn = None

    async def _open(self, stack: AsyncExitStack) -> AsyncConnector:
        conn = await self._connections.aconnect(f"{self._name}:consumer", lease_node=True)
        stack.push_async_callback(conn.close)
        parked = await self._connections.aconnect(f"{self._name}:park")
        stack.push_async_callback(parked.close)
        events = None
        try:
            events = await parked.subscribe(*self._channels, buffer=_EVENT_BUFFER).__aenter__()
        except ServerError as error:
            log_no_events(self._name, error)
        work = [*await self._open_wakes(conn, parked, stack), self._run_beats(conn)]
        if events is not None:
            work.append(self._read_events(events))
        stack.push_async_callback(_cancel, [asyncio.create_task(each, name=f"echomq {self._name}") for each in work])
        return conn

    async def _open_wakes(
        self, conn: AsyncConnector, parked: AsyncConnector, stack: AsyncExitStack
    ) -> list[Coroutine[Any, Any, None]]:
        """Choose how to wait for wakes, and return what must run for that."""
        if self.are_few and not await self._can_wait_together(conn):
            self.wakes = SeparateWakes(self._connections, self._wake_lists, self._on_wake)
            stack.push_async_callback(self.wakes.close)
            await self.wakes.open()
            return []
        if conn.is_cluster:
            with suppress(ServerError):  # a user without channels has to poll
                notices = await parked.subscribe(*self._wake_lists, buffer=_EVENT_BUFFER).__aenter__()
                self.wakes = ClusterWakes(conn, self._wake_lists, self._on_wake)
                return [self.wakes.listen(notices), self.wakes.keep_alive(parked)]
        self.wakes = GroupWakes(self._wake_lists, self._on_wake, are_few=self.are_few)
        return [self.wakes.block(parked), self.wakes.poll(conn)]

    async def _can_wait_together(self, conn: AsyncConnector) -> bool:
        """Return whether one call may name all the wake lists. A sharded service may pass for one server."""
        if conn.is_cluster:
            return False
        try:
            await conn.run(take_wakes(self._wake_lists))  # no wake is missed: each consumer begins with a claim
        except ServerError as error:
            if is_outage(error):
                raise
            return False
        return True

    def _on_wake(self, queue: str) -> bool:
        if (member := self.members.get(queue)) is not None:
            return member.on_wake()
        if self._conn is not None:
            pass_wake_on(self._conn, queue)
        return False

    async def _read_events(self, messages: AsyncSubscription) -> None:
        try:
            while (message := await messages.get()) is not None:
                if (member := self.members.get(self._channels[message.channel])) is not None:
                    member.on_event(message.data)
        except EchoMQError as error:
            log_no_events(self._name, error)

    async def _run_beats(self, conn: AsyncConnector) -> None:
        loop = asyncio.get_running_loop()
        beats, failures, heartbeat_at = 1, 0, 0.0
        checks = GroupCalls(conn, self._on_checked)
        while True:
            await next_tick(BEAT_MS / 1_000)
            if self._slots is not None and self._slots.is_contended:
                await asyncio.sleep(BEAT_MS / 4_000)  # jobs that are due together start first
            heartbeat = loop.time() >= heartbeat_at
            try:
                for member in list(self.members.values()):
                    member.on_beat()
                    if member.queue in checks.under_way:
                        member.on_silence()
                check = partial(self._check, heartbeat=heartbeat, retention=beats % RETAIN_BEATS == 0)
                await checks.run(check, list(self.members))
            except Exception as error:  # noqa: BLE001  (it is logged, and the loop must survive)
                failures += 1
                if failures.bit_count() == 1:  # ever more rarely
                    log_failed_beat(f"{self._name}:consumer", error, failures, BEAT_MS)
            else:
                beats, failures = beats + 1, 0
                if heartbeat:
                    heartbeat_at = loop.time() + HEARTBEAT_S - BEAT_MS / 2_000

    def _check(self, queues: Sequence[str], *, heartbeat: bool, retention: bool) -> Call[list[tuple[int, QueueNeed]]]:
        return check_queues(
            map(self._bases.__getitem__, queues), self._worker, heartbeat=heartbeat, retention=retention
        )

    def _on_checked(self, queues: Sequence[str], needs: list[tuple[int, QueueNeed]] | None) -> None:
        if needs is None:  # this server does not run the check, so each consumer must look for itself
            needs = [(index, QueueNeed.BEAT) for index in range(len(queues))]
        for index, need in needs:
            if (member := self.members.get(queues[index])) is not None:
                member.on_need(need)
                if isinstance(self.wakes, ClusterWakes):  # after a lost notice, none follows until the list is empty
                    self.wakes.check(keys(member.queue).wake)


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
