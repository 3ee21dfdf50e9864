"""Recalls the jobs that other workers have declined and that this worker can run (protocol §5).

For the side of the worker that declines a job, see `worker/execution/declining.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from echomq.identity.errors import EchoMQError
from echomq.protocol.replies import Claims, Idle
from echomq.protocol.verbs import declined
from echomq.runtime.heartbeat import DeclaringWorker, WorkerIdentity
from echomq.wire import AsyncConnector

_WATCH_S: Final = 1.1 * declined.NOTICE_MS / 1_000
"""How long an empty list is watched after its notice, because jobs that are added that soon get no notice."""


class Recalls:
    """Tracks a queue's lists of declined jobs. `wake` makes the consumer claim. Times are on the event loop's clock."""

    def __init__(self, queue: str, worker: WorkerIdentity, wake: Callable[[], None]) -> None:
        self._queue = queue
        self._worker = worker
        self._wake = wake
        self.lists: dict[str, float] = {}
        """The lists that may have jobs for this worker, each with the time after which it is dropped if empty."""
        self._were_empty = False
        """Whether the last recall has emptied the lists."""
        self._watched_with: tuple[int, object] | None = None
        """The worker's abilities when it last read the names of the lists, or None if it must read them again."""

    @property
    def is_outdated(self) -> bool:
        """Whether an import or a job process may have made the worker able to run the jobs of more lists."""
        return self._watched_with != self._abilities()

    def watch(self, list_name: str) -> None:
        """Begin to recall a list's jobs, if this worker can run them."""
        if self._can_run(list_name):
            loop = asyncio.get_running_loop()
            self.lists[list_name] = until = loop.time() + _WATCH_S
            self._were_empty = False
            loop.call_at(until, self._wake)
            self._wake()

    def watch_existing(self, conn: AsyncConnector) -> None:
        """Watch the lists that were announced earlier. Call this before the first claim, and when `is_outdated`."""

        def on_reply(reply: asyncio.Future[tuple[str, ...]]) -> None:
            if not reply.cancelled() and reply.exception() is None:
                for list_name in reply.result():
                    self.watch(list_name)

        self._watched_with = self._abilities()
        if isinstance(self._worker, DeclaringWorker):
            with suppress(EchoMQError):  # the jobs still become pending when they are due
                conn.submit(declined.lists(self._queue)).add_done_callback(on_reply)

    def send(self, conn: AsyncConnector, count: int, lane_weight: int, now: float, last_claims: Claims | None) -> None:
        """Submit a recall of `count` jobs, to go just before a claim of as many."""
        has_other_jobs = last_claims is not None and last_claims.idle is None
        if self._were_empty and has_other_jobs and now < min(self.lists.values()):
            # Under a backlog, a recall in each round trip would cost the server as much as the declines. Skip it, but
            # make sure that another round trip follows if this claim falls short.
            self._wake()
            return
        self.lists = {list_name: until for list_name, until in self.lists.items() if self._can_run(list_name)}
        is_held = last_claims is not None and last_claims.idle in (Idle.PAUSED, Idle.CEILING, Idle.RATE)
        with suppress(EchoMQError):  # the claim fails too, and both are sent again
            call = declined.recall(self._queue, self.lists, count, lane_weight)
            reply = conn.submit(call, ordered=False, scheduled=False)
            reply.add_done_callback(partial(self._on_reply, count, now, is_held))

    def _on_reply(self, count: int, sent_at: float, is_held: bool, reply: asyncio.Future[int]) -> None:
        if reply.cancelled() or reply.exception() is not None:
            return
        self._were_empty = reply.result() < count
        if self._were_empty:
            self.lists = {list_name: until for list_name, until in self.lists.items() if until > sent_at}
        elif not is_held:
            self._wake()  # go on even if the claim falls short, as it does when the recalled jobs' lanes are full

    def _abilities(self) -> tuple[int, object] | None:
        """Return a value that changes when the worker imports a job, or when the jobs that it cannot run change."""
        if not isinstance(worker := self._worker, DeclaringWorker):
            return None
        return len(worker.imported()), worker.load_report().get("cannot_run")

    def _can_run(self, list_name: str) -> bool:
        (name, digests), worker = declined.parse_list_name(list_name), self._worker
        if not isinstance(worker, DeclaringWorker):
            return False
        if (lack := worker.lack_for(name)) and self.is_outdated:
            # The lack may be over by the next beat, as when a job process loads at its second try. The abilities would
            # then seem unchanged, and this list would never be watched.
            self._watched_with = None
        return not lack and worker.digest_for(name) not in digests
