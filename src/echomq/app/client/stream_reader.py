"""Reads a job's items for one listener: first the items that its runs have stored, and finally those in its result.

The stored list is the source of truth. Pushes are used only if they directly follow the items already read; otherwise
the reader polls. `stream_listener.py` does the waiting and the I/O, blocking or async.
"""

from __future__ import annotations

import time
from array import array
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, cast
from zlib import crc32

from echomq.app.client import blocking_wait, wait_in_job
from echomq.app.client.client import Client
from echomq.app.client.no_worker_warning import NoWorkerWarning
from echomq.app.client.timed_reads import time_left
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
_PAUSE_WITH_PUSHES_S: Final = 2.0
"""The time between polls while items arrive by pub/sub. A poll is then needed only if a push or the worker is lost."""
_PAUSE_AFTER_RUN_S: Final = 0.002
"""The time until the next poll once a run has published its last items. It is short because the result follows soon."""


class Position(NamedTuple):
    """A position in a stream: a number of items, and their checksum.

    It means the same in every run, in the result, and in another process.
    """

    items: int = 0
    checksum: int = 0

    def after(self, json: bytes) -> Position:
        return Position(self.items + 1, crc32(json + b"\n", self.checksum))


class Item(NamedTuple):
    """An item, as its annotated type and as JSON, and the stream position just after it."""

    value: object
    json: bytes
    position: Position


@dataclass(frozen=True, slots=True)
class Source:
    """The parts of a job's handle that a `StreamReader` needs."""

    mq: Client
    id: str
    name: str
    queue: str | None
    """None if the job's queue is not known yet and must be searched for."""
    timeout_s: float | None
    result_of: Callable[[str, JobStatus], Plan[object]]
    """Given the job's queue and status, returns the result or raises, as `Job.get` would."""
    find_queue: Callable[[], Plan[str]]


class StreamReader:
    """Reads the items after the position `seen`.

    Until `is_done`, the caller waits up to `pause_s` for pushes and passes them to `take`, or else calls `poll`.
    """

    def __init__(self, job: Source, seen: Position) -> None:
        self.is_done = False
        self._pause_s = 0.0
        self._job = job
        self.queue = job.queue
        self._seen = seen
        self._token = b""
        self._at = Position()
        """How far the items of the job's current run (identified by `_token`) have been read.

        A retry yields its items from the start again, so this is then behind `_seen` until it catches up.
        """
        self._checksums = array("I")
        """The checksum after each item read so far, used to detect the first item that differs in a retry."""
        self._last_push: output.Push | None = None
        self._is_last_poll = job.mq.backend.eager is not None
        """True in eager mode and after the timeout, when only the job's result remains to be read."""
        self._died_after_timeout = False
        self._is_watched = blocking_wait.is_watched(job.mq, job.timeout_s)
        self._no_worker: NoWorkerWarning | None = None
        self._caller = wait_in_job.caller_to_warn(job.timeout_s)
        self._started_at = self._last_item_at = time.monotonic()

    @property
    def pause_s(self) -> float:
        """How long to wait before the next poll. It never goes beyond the timeout."""
        left_s = self._remaining_s()
        return self._pause_s if left_s is None else min(self._pause_s, left_s)

    def take(self, pushes: list[output.Push | None]) -> list[Item] | None:
        """Return the new items in these pushes, or None if a poll is needed instead."""
        if not pushes:
            return None
        self._last_push = pushes[-1]
        if self._last_push is not None:
            self._last_item_at = time.monotonic()
        unread: list[bytes] = []
        for push in pushes:
            if push is None or push.token != self._token:
                return None
            missing = push.total - self._at.items - len(unread)
            if missing > len(push.items):
                return None
            if missing > 0:
                unread += push.items[-missing:]
        items = [item for stored in unread for item in self._unseen_in(stored)]
        self._set_pause()
        return items

    def poll(self) -> Plan[list[Item]]:
        """Return the next items, if there are any yet. As in a wait for a result, an outage is not an error."""
        try:
            if self.queue is None:
                self.queue = yield from self._job.find_queue()
            read = self._read_result if self._is_last_poll else self._read_page
            return (yield from read(self.queue))
        except EchoMQError as error:
            if not is_outage(error):
                raise
        if self._remaining_s() == 0:
            yield from self._job.result_of(self.queue or self._job.mq.default_queue, JobStatus(State.UNKNOWN))
        self._set_pause()
        return []

    def _read_page(self, queue: str) -> Plan[list[Item]]:
        yield from self._check_for_worker(queue)
        page: output.Page = yield output.read(queue, self._job.id, self._token, self._at.items)
        if page.token != self._token:
            self._token, self._at = page.token, Position()
        if page.items:
            self._last_item_at = time.monotonic()
        elif page.job_has_ended:
            return (yield from self._read_result(queue))
        self._is_last_poll = not page.is_full and self._remaining_s() == 0
        items = [item for stored in page.items for item in self._unseen_in(stored)]
        if page.is_full or page.job_has_ended:
            self._pause_s = 0.0
        else:
            self._set_pause()
        return items

    def _read_result(self, queue: str) -> Plan[list[Item]]:
        job, eager = self._job, self._job.mq.backend.eager
        status: JobStatus = eager.ending(job.id) if eager else (yield statuses(queue, (job.id,)))[0]
        if not (status.is_final or self._is_last_poll):
            return []  # the job was dead, but has just been retried by hand
        if status.state is State.DEAD and self._is_last_poll and not (eager or self._died_after_timeout):
            # A dead job has no result, so the items that it yielded since the last page are only in the stored list.
            self._is_last_poll, self._died_after_timeout = False, True
            return []
        if not isinstance((yield from job.result_of(queue, status)), list):
            raise ResultError(f"job {job.id} has no stream, because it doesn't yield: use get() or await result()")
        self._at, self.is_done = Position(), True
        items = self._unseen_in(status.result or b"")
        if self._at != self._seen:
            raise self._restarted_error()
        return items

    def _check_for_worker(self, queue: str) -> Plan[None]:
        """Warn or raise if the listener may be waiting in vain, with the same checks as a wait for a result."""
        job = self._job
        if self._is_watched and time.monotonic() - self._started_at > blocking_wait.PATIENCE_S:
            self._is_watched = False  # check only once
            yield from blocking_wait.check_served(queue, job.id, job.timeout_s)
        if self._caller and time.monotonic() - self._last_item_at > wait_in_job.AFTER_S:
            wait_in_job.warn(self._caller, job.id)
        if job.timeout_s is None:
            self._no_worker = self._no_worker or NoWorkerWarning(queue)
            yield from self._no_worker.check()

    def _unseen_in(self, stored: bytes) -> list[Item]:
        """Decode a stored list of items, and return those that the listener has not seen yet.

        A difference can show only at a position whose checksum is known. So a browser that reconnects during a retry
        restarts only when the new run reaches its position, and a run with fewer items is noticed only at its end.
        """
        returns, unseen = self._job.mq.return_value_of(self._job.name), list[Item]()
        for value, plain in zip(cast("list[object]", returns.value(stored)), returns.plain(stored), strict=True):
            json = encode_value(plain)
            self._at = self._at.after(json)
            if self._at.items > len(self._checksums):
                self._checksums.append(self._at.checksum)
            elif self._at.checksum != self._checksums[self._at.items - 1]:
                raise self._restarted_error()
            if self._at.items > self._seen.items:
                self._seen = self._at
                unseen.append(Item(value, json, self._at))
            elif self._at.items == self._seen.items and self._at != self._seen:
                raise self._restarted_error()
        return unseen

    def _restarted_error(self) -> StreamRestartedError:
        return StreamRestartedError(
            f"job {self._job.id} ran again and yielded different items: read its stream again from the start"
        )

    def _set_pause(self) -> None:
        """Set the time until the next poll.

        Unless items are arriving by pub/sub, it is a tenth of the time since the job's last item, within fixed bounds.
        """
        quiet_s = time.monotonic() - self._last_item_at
        self._pause_s = min(max(quiet_s / 10, _SHORTEST_PAUSE_S), _LONGEST_PAUSE_S)
        push = self._last_push
        # If the latest published message ends exactly at the read position, pub/sub is keeping up. Then poll rarely,
        # unless the run has ended and its result is about to be stored.
        if push is not None and push.token == self._token and push.total == self._at.items:
            after_run_s = min(max(quiet_s, _PAUSE_AFTER_RUN_S), self._pause_s)
            self._pause_s = after_run_s if push.run_has_ended else _PAUSE_WITH_PUSHES_S

    def _remaining_s(self) -> float | None:
        return time_left(self._job.timeout_s, self._started_at)
