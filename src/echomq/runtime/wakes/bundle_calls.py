"""Runs a script for many queues: in one call, or in a call per queue if a call may name only one hash slot."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

from echomq.protocol.call import Call
from echomq.protocol.errors import DENIED, Refusal, ServerError, refusal_of
from echomq.wire import AsyncConnector

T = TypeVar("T")


class BundleCalls(Generic[T]):
    """Makes one call for many queues, or a call per queue.

    `on_result` gets the names that a call was built from and its result, or None if the server refuses the call
    permanently.
    """

    def __init__(self, conn: AsyncConnector, on_result: Callable[[Sequence[str], T | None], None]) -> None:
        self._conn = conn
        self._on_result = on_result
        self.under_way: set[str] = set()
        """The queues or wake lists whose separate call has not been answered yet."""
        self._failure: BaseException | None = None
        self.are_separate = conn.is_cluster

    async def run(self, build: Callable[[Sequence[str]], Call[T]], names: Sequence[str]) -> None:
        """Make the call or calls for these names.

        Separate calls are not awaited, so a primary that is down delays only its own queues. The next run skips the
        names whose calls are still unanswered, and raises the error of any call that failed.
        """
        if names and not self.are_separate:
            await self._run_together(build(names), names)
        if self.are_separate:
            for name in names:
                if name not in self.under_way:
                    self._conn.submit(build((name,)), ordered=False).add_done_callback(partial(self._on_done, name))
                    self.under_way.add(name)
            failure, self._failure = self._failure, None
            if failure is not None:
                raise failure

    async def _run_together(self, call: Call[T], names: Sequence[str]) -> None:
        try:
            self._on_result(names, await self._conn.run(call))
        except ServerError as error:
            # Switch to a call per queue if the server refuses one call for all. A sharded service may look like a
            # single server, and a user may be denied access to just one of the queues.
            self.are_separate = refusal_of(error) in {Refusal.CROSS_SLOT, *DENIED}
            if not self.are_separate:
                if not error.passes:
                    self._on_result(names, None)
                raise

    def _on_done(self, name: str, reply: asyncio.Future[T]) -> None:
        self.under_way.discard(name)
        if reply.cancelled():
            return
        if (error := reply.exception()) is None:
            self._on_result((name,), reply.result())
        elif isinstance(error, ServerError) and not error.passes:
            self._on_result((name,), None)
        else:
            self._failure = error
