"""Sends job history and run info with a consumer's round trips. A failed write is dropped, and never delays a job."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Protocol

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.error_text import one_line
from echomq.runtime.maintenance.chores import SIGN_OFF_S
from echomq.runtime.periodic_loop import log


class Recorder(Protocol):
    """Decides what is recorded about the runs of one queue."""

    kept: Collection[object]
    """The names of the jobs with `keep_info`. If there are none, `notes` need not be called for completed jobs."""

    def notes(self, ended: list[ActiveJob]) -> list[Call[int]]:
        """Return the calls that record these jobs' run info. They must be sent before the jobs are settled."""
        ...

    def completed(self, done: list[ActiveJob]) -> None:
        """Count completions that the server has confirmed."""
        ...

    def settled(self, active: ActiveJob, verdict: object) -> None:
        """Count an outcome other than completion that the server has confirmed."""
        ...

    def has_counts(self) -> bool:
        """Return whether `take_counts` has anything to send."""
        ...

    def take_counts(self) -> list[Call[int]]:
        """Return the calls that store the counts, and start again from zero."""
        ...


class Recording:
    """Sends a `Recorder`'s calls on a consumer's connection."""

    def __init__(self, queue: str, recorder: Recorder, submit: Callable[[Call[int]], asyncio.Future[int]]) -> None:
        self.recorder = recorder
        self._queue = queue
        self._submit = submit
        self._in_flight: set[asyncio.Future[int]] = set()

    def note(self, ended: list[ActiveJob]) -> None:
        self._send(self.recorder.notes(ended))

    def flush(self) -> None:
        self._send(self.recorder.take_counts())

    async def finish(self) -> None:
        """Send the last counts, and wait briefly for the replies."""
        self.flush()
        if self._in_flight:
            await asyncio.wait(self._in_flight, timeout=SIGN_OFF_S)

    def _send(self, calls: list[Call[int]]) -> None:
        for call in calls:
            try:
                reply = self._submit(call)
            except EchoMQError as error:
                self._dropped(error)
            else:
                self._in_flight.add(reply)
                reply.add_done_callback(self._answered)

    def _answered(self, reply: asyncio.Future[int]) -> None:
        self._in_flight.discard(reply)
        if not reply.cancelled() and (error := reply.exception()) is not None:
            self._dropped(error)

    def _dropped(self, error: BaseException) -> None:
        log.info("queue %s: some history or job info was not recorded: %s", self._queue, one_line(error))
