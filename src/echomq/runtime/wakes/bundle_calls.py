"""Runs a script for many queues: in one call, or in a call for each where the server takes one slot at a time."""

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
    """`on_result` gets the names that a call was built from, and its result, or None if it is refused for good."""

    def __init__(self, conn: AsyncConnector, on_result: Callable[[Sequence[str], T | None], None]) -> None:
        self._conn = conn
        self._on_result = on_result
        self.under_way: set[str] = set()
        """The names whose separate calls are unanswered."""
        self._failure: BaseException | None = None
        self.are_separate = conn.is_cluster

    async def run(self, build: Callable[[Sequence[str]], Call[T]], names: Sequence[str]) -> None:
        """Make the call or calls for these names.

        Separate calls are not waited for, so a primary that is away holds up only its own queues. The next run leaves
        out those that are still unanswered, and raises the error of any that failed.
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
            # A sharded service may pass for one server, and a user may be denied just one of the queues.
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
