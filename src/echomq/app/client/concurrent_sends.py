"""Batch the jobs that one event loop sends concurrently into a few calls per queue.

Each caller gets its own reply or error. A queue's jobs are enqueued in the order they were sent. A send that is
cancelled before its batch goes out is dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

from echomq.protocol.errors import EchoMQError, UnexpectedReplyError, copy_of
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import jobs

if TYPE_CHECKING:
    from echomq.wire import AsyncConnector

JOBS_PER_CALL: Final = 250
"""The most jobs in one bulk call, which blocks the server while it runs."""
BYTES_PER_CALL: Final = 1024 * 1024
FLUSH_AT: Final = 50
"""Flush once a queue has this many sends, so the server can work on them while more are prepared.

The threshold doubles with each flush in one loop iteration, so that many sends still make few calls.
"""

BufferedSend: TypeAlias = "tuple[str, bytes, asyncio.Future[Admission]]"
"""A send that waits in the buffer: the job's id, its payload, and the future for the server's answer."""
Verdicts: TypeAlias = "Sequence[asyncio.Future[Admission]]"


class ConcurrentSends:
    """Batches the sends of one event loop."""

    def __init__(self, conn: AsyncConnector) -> None:
        self._conn = conn
        self.loop = asyncio.get_running_loop()
        self._buffered: dict[str, list[BufferedSend]] = {}
        self._flush_at = 0
        """The current flush threshold; 0 until the first send of a loop iteration."""

    def send(self, queue: str, job_id: str, payload: bytes) -> asyncio.Future[Admission]:
        """Buffer a job, to be sent by the end of this event loop iteration.

        The returned future gets the same result as a `jobs.enqueue` call would.
        """
        if not self._flush_at:
            self._flush_at = FLUSH_AT
            self.loop.call_soon(self._end_iteration)
        verdict: asyncio.Future[Admission] = self.loop.create_future()
        sends = self._buffered.setdefault(queue, [])
        sends.append((job_id, payload, verdict))
        if len(sends) >= self._flush_at:
            self._flush_at *= 2
            self.flush()
        return verdict

    def flushed(self) -> AsyncConnector:
        """Send the buffered jobs and return the connector, so that the caller's next call cannot overtake them."""
        self.flush()
        return self._conn

    def _end_iteration(self) -> None:
        self._flush_at = 0
        self.flush()

    def flush(self) -> None:
        """Send all buffered jobs now, ahead of any call submitted later."""
        if not self._buffered:
            return
        buffered, self._buffered = self._buffered, {}
        for queue, sends in buffered.items():
            if len(sends) == 1:
                if not sends[0][2].done():
                    self._submit(queue, sends)
                continue
            uncancelled = [sent for sent in sends if not sent[2].done()]
            for start, end in bulk_ranges([payload for _, payload, _ in uncancelled]):
                self._submit(queue, uncancelled[start:end])
        self._conn.flush()

    def _submit(self, queue: str, sends: list[BufferedSend]) -> None:
        try:
            if len(sends) == 1:
                job_id, payload, verdict = sends[0]
                _ = self._conn.submit(jobs.enqueue(queue, job_id, payload), into=verdict)
            else:
                ids, payloads, verdicts = zip(*sends, strict=True)
                call = jobs.enqueue_fresh(queue, ids, payloads)
                _ = self._conn.submit(call, into=_Verdicts(verdicts, loop=self.loop))
        except Exception as error:  # noqa: BLE001  (it goes to these callers; other batches are still sent)
            _fail_all([verdict for _, _, verdict in sends], error)


class _Verdicts(asyncio.Future[tuple[Admission, ...]]):
    """The future of a bulk enqueue call. It passes each job's result, or the call's error, to that job's sender."""

    def __init__(self, verdicts: Verdicts, *, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop=loop)
        self._verdicts = verdicts

    def set_result(self, result: tuple[Admission, ...], /) -> None:
        if len(result) != len(self._verdicts):
            problem = f"the server sent {len(result)} replies for {len(self._verdicts)} jobs"
            self.set_exception(UnexpectedReplyError(f"enqueue_many: {problem}", reply=problem))
            return
        super().set_result(result)
        for verdict, answer in zip(self._verdicts, result, strict=True):
            if not verdict.done():
                verdict.set_result(answer)

    def set_exception(self, exception: type | BaseException, /) -> None:
        super().set_exception(exception)
        error = self.exception()  # marks the exception as retrieved
        if error is not None:
            _fail_all(self._verdicts, error)


def _fail_all(verdicts: Verdicts, error: BaseException) -> None:
    for verdict in verdicts:
        if not verdict.done():
            verdict.set_exception(copy_of(error) if isinstance(error, EchoMQError) else error)


def bulk_ranges(payloads: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) ranges that split payloads into bulk calls."""
    if len(payloads) <= JOBS_PER_CALL and sum(map(len, payloads)) <= BYTES_PER_CALL:
        if payloads:
            yield 0, len(payloads)
        return
    start = size = 0
    for end, payload in enumerate(payloads):
        if end > start and (end - start >= JOBS_PER_CALL or size + len(payload) > BYTES_PER_CALL):
            yield start, end
            start, size = end, 0
        size += len(payload)
    yield start, len(payloads)
