"""One listener's way through a job's items: those that its runs have stored, and at last those of its result.

A listener only polls. It has no task and no subscription, so it leaves nothing behind wherever it stops, and the other
nodes of a cluster hear nothing of the items. `job_stream.py` runs its steps, blocking or async.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, cast
from zlib import crc32

from echomq.app.client import blocking_wait
from echomq.app.client.client import Client
from echomq.app.client.no_worker_warning import NoWorkerWarning
from echomq.app.errors import ResultError, StreamRestartedError
from echomq.app.payload.json_values import encode_value
from echomq.protocol.call import Plan
from echomq.protocol.errors import EchoMQError
from echomq.protocol.replies import State
from echomq.protocol.verbs import output
from echomq.protocol.verbs.results import JobStatus, statuses
from echomq.wire.outage import is_outage

_SHORTEST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 0.25


class Position(NamedTuple):
    """A number of items and their checksum. It means the same in any run, in the result and in another process."""

    items: int = 0
    checksum: int = 0

    def after(self, json: bytes) -> Position:
        return Position(self.items + 1, crc32(json + b"\n", self.checksum))


class Item(NamedTuple):
    """An item as its annotated type and as JSON, and the position of a listener that has it."""

    value: object
    json: bytes
    position: Position


@dataclass(frozen=True, slots=True)
class Source:
    """What a reader needs of a job's handle."""

    mq: Client
    id: str
    name: str
    queue: str | None
    """None if it has to be searched for."""
    timeout_s: float | None
    result_of: Callable[[str, JobStatus], Plan[object]]
    """Given the job's queue and status, it returns or raises what `Job.get` would."""


class StreamReader:
    """Reads the items after the position `seen`. Run `step` and wait `pause_s`, until `is_done`."""

    def __init__(self, job: Source, seen: Position) -> None:
        self.is_done = False
        self.pause_s = 0.0
        self._job = job
        self._queue = job.queue
        self._seen = seen
        self._token = b""
        self._at = Position()
        """How far it has read the run with that token. After a retry, this has to catch up with `_seen`."""
        self._is_last_step = job.mq.backend.eager is not None
        """In eager mode, and after the timeout, only the result is left to look at."""
        self._is_watched = blocking_wait.is_watched(job.mq, job.timeout_s)
        self._no_worker: NoWorkerWarning | None = None
        self._began = self._last_news = time.monotonic()

    def step(self) -> Plan[list[Item]]:
        """Return the next items, if there are any yet. An outage is no error, as for any wait for a result."""
        try:
            if self._queue is None:
                self._queue = (yield from self._job.mq.queue_of(self._job.id)) or self._job.mq.default_queue
            read = self._read_result if self._is_last_step else self._read_page
            return (yield from read(self._queue))
        except EchoMQError as error:
            if not is_outage(error):
                raise
        if self._left_s() == 0:
            yield from self._job.result_of(self._queue or self._job.mq.default_queue, JobStatus(State.UNKNOWN))
        self._pause()
        return []

    def _read_page(self, queue: str) -> Plan[list[Item]]:
        yield from self._look_for_a_worker(queue)
        page: output.Page = yield output.read(queue, self._job.id, self._token, self._at.items)
        if page.token != self._token:
            self._token, self._at = page.token, Position()
        if page.items:
            self._last_news = time.monotonic()
        elif page.job_has_ended:
            return (yield from self._read_result(queue))
        self._is_last_step = not page.is_full and self._left_s() == 0
        if page.is_full or page.job_has_ended:
            self.pause_s = 0.0
        else:
            self._pause()
        return [item for stored in page.items for item in self._unseen_in(stored)]

    def _read_result(self, queue: str) -> Plan[list[Item]]:
        job, eager = self._job, self._job.mq.backend.eager
        status: JobStatus = eager.ending(job.id) if eager else (yield statuses(queue, (job.id,)))[0]
        if not (status.is_final or self._is_last_step):
            return []  # it was dead, and has just been retried by hand
        if not isinstance((yield from job.result_of(queue, status)), list):
            raise ResultError(f"job {job.id} has no stream, because it doesn't yield: use get() or await result()")
        self._at, self.is_done = Position(), True
        items = self._unseen_in(status.result or b"")
        if self._at != self._seen:
            raise self._restarted()
        return items

    def _look_for_a_worker(self, queue: str) -> Plan[None]:
        """Tell a listener that waits in vain, as a wait for the result does."""
        job = self._job
        if self._is_watched and time.monotonic() - self._began > blocking_wait.PATIENCE_S:
            self._is_watched = False  # one look is enough
            yield from blocking_wait.check_served(queue, job.id, job.timeout_s)
        if job.timeout_s is None:
            self._no_worker = self._no_worker or NoWorkerWarning(queue)
            yield from self._no_worker.check()

    def _unseen_in(self, stored: bytes) -> list[Item]:
        """Go through a stored list of items, and return those that the listener lacks."""
        returns, unseen = self._job.mq.return_value_of(self._job.name), list[Item]()
        for value, plain in zip(cast("list[object]", returns.value(stored)), returns.plain(stored), strict=True):
            json = encode_value(plain)
            self._at = self._at.after(json)
            if self._at.items > self._seen.items:
                self._seen = self._at
                unseen.append(Item(value, json, self._at))
            elif self._at.items == self._seen.items and self._at != self._seen:
                raise self._restarted()
        return unseen

    def _restarted(self) -> StreamRestartedError:
        return StreamRestartedError(f"job {self._job.id} has run again and yielded other items: read it from the start")

    def _pause(self) -> None:
        """Wait a tenth of the time for which the job has been quiet, within limits, and not beyond the timeout."""
        quiet_s, left_s = time.monotonic() - self._last_news, self._left_s()
        self.pause_s = min(max(quiet_s / 10, _SHORTEST_PAUSE_S), _LONGEST_PAUSE_S)
        if left_s is not None:
            self.pause_s = min(self.pause_s, left_s)

    def _left_s(self) -> float | None:
        return blocking_wait.time_left(self._job.timeout_s, self._began)
