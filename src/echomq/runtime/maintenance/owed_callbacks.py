"""Enqueues the callbacks of jobs that died while no worker was running them (docs/protocol.md).

Such a job leaves an entry in the queue's `owed` key. One atomic step removes the entry and enqueues the callback, so
workers can process entries concurrently and crash at any point.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.verbs import callbacks
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime.error_text import one_line
from echomq.runtime.periodic_loop import log
from echomq.wire import AsyncConnector

BATCH: Final = 100
"""How many dead jobs' callbacks are read and enqueued at a time."""

CallbackMaker = Callable[[OwedCallback], Callback | None]
"""Builds a dead job's callback, or returns None if it has none."""


async def admit_owed(queue: str, make_callback: CallbackMaker, conn: AsyncConnector, *, batch: int = BATCH) -> int:
    """Enqueue the outstanding callbacks of `queue`, `batch` per round, and return how many. Server errors propagate."""
    admitted = 0
    while True:
        entries = await conn.run(callbacks.owed_callbacks(queue, limit=batch))
        made = [await _callback_for(queue, entry, make_callback, conn) for entry in entries]
        answers = await conn.run_many(
            [callbacks.admit_callback(queue, *pair) for pair in zip(entries, made, strict=True)]
        )
        for then, answer in zip(made, answers, strict=True):
            if isinstance(answer, EchoMQError):
                raise answer
            admitted += answer and then is not None
        if len(entries) < batch:
            return admitted


async def _callback_for(
    queue: str, entry: bytes, make_callback: CallbackMaker, conn: AsyncConnector
) -> Callback | None:
    try:
        owed = OwedCallback.of(entry)
        callback = make_callback(owed)
        # The entry in `owed` may hold only the job's name. If it doesn't include the job's `on_dead` callback, read the
        # whole payload from the dead job's row.
        if callback is not None and b'"on_dead":' not in owed.payload:
            return make_callback(replace(owed, payload=await conn.run(callbacks.dead_payload(queue, owed))))
        return callback
    except InvalidInputError as error:
        log.error("queue %s: dropped a dead job's callback: %s", queue, one_line(error))
        return None
