"""The items that one call of a job yields. A worker's run also writes them to the server, where listeners read them.

A task does the writing, so a `yield` never waits for the server. Whatever has gathered meanwhile goes in its next call.
The script that stores the items also pushes them to the listeners that have subscribed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, Self

from echomq.app.errors import SerializationError
from echomq.app.jobs.job_context import JobContext, claim_of, current_job, run_of
from echomq.app.jobs.retry_snooze_discard import Discard
from echomq.app.jobs.yielding_job import yielding_job
from echomq.app.payload.json_values import encode_value
from echomq.app.payload.memo_values import MemoValue
from echomq.app.payload.return_values import NOT_KEPT, return_annotation
from echomq.app.payload.user_codecs import Codecs
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.call import Call
from echomq.protocol.errors import StaleTokenError
from echomq.protocol.verbs import output

_log: Final = logging.getLogger("echomq.worker")

_KEEP_MS: Final = 3_600_000
_KEEP_BESIDE_RESULT_MS: Final = 10_000
_PAUSE_PER_WRITER_S: Final = 0.002
_LONGEST_PAUSE_S: Final = 0.1
"""Without a subscriber, items gather after each write, because a call costs several times as much as an item."""
_ITEMS_PER_TURN: Final = 16
"""After so many items, even a generator that never awaits lets the loop run."""
_RETRY_S: Final = 0.5
_LAST_WRITE_S: Final = 5.0

_writers: Final = set[asyncio.Task[None]]()


def output_of(function: Callable[..., object]) -> Output:
    """Return what takes the items of a call of `function`, which may be the running job or only called by someone."""
    try:
        job = current_job()
    except InvalidInputError:
        return Output()
    run, outer = run_of(job), yielding_job.get()
    calls_itself = outer is not None and run_of(outer) is run
    if getattr(run, "function", None) is not function or calls_itself:
        return Output()
    return _RunOutput(job, function)


class Output:
    """The items of a direct call. Add them inside `with` or `async with`."""

    def __init__(self) -> None:
        self.items: list[object] = []

    def add(self, item: object) -> None:
        self.items.append(item)

    async def aadd(self, item: object) -> None:
        self.add(item)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None: ...

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None: ...


class _RunOutput(Output):
    """The items of a job's run. A plain function has no loop for the writer, so it uses the app's background loop."""

    def __init__(self, job: JobContext, function: Callable[..., object]) -> None:
        super().__init__()
        self._job = job
        self._mq = mq = claim_of(job)[0]
        annotation = return_annotation(function)
        self._copier = MemoValue("the item", annotation, Codecs(None), mq.max_payload)
        self._encoder = MemoValue("the item", annotation, mq.codecs, mq.max_payload)
        self._yields_text = annotation == list[str] and mq.codecs.first is None
        self._bytes = 0
        self._writer = _Writer(job)

    def add(self, item: object) -> None:
        self._keep(item)
        self._writer.wake_from_thread()

    async def aadd(self, item: object) -> None:
        self._keep(item)
        self._writer.news.set()
        if len(self.items) % _ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)

    def _keep(self, item: object) -> None:
        """Keep a copy, since a generator may change what it has yielded. It is stored as it will be in the result."""
        self._job.raise_if_cancelled()
        data, copy = self._stored(item)
        self._bytes += len(data)
        if self._bytes > self._mq.max_payload:
            raise Discard(f"it has yielded more than {self._mq.max_payload:,} bytes (max_payload): yield less")
        self.items += copy
        self._writer.items.append(data)

    def _stored(self, item: object) -> tuple[bytes, list[object]]:
        """Return a list of the item, encoded and as a copy."""
        if self._yields_text and type(item) is str:  # a model's tokens, which need no checks
            with suppress(UnicodeError):
                return encode_value([item]), [item]
        try:
            copy: list[object] = self._copier.stored([item])[1]
        except SerializationError as error:
            raise Discard(f"item {len(self.items) + 1}: {error}") from None
        if (data := self._encoder.encoded(copy)).startswith(NOT_KEPT):
            raise Discard(f"item {len(self.items) + 1} cannot be encoded, {data[1:].decode()}")
        return data, copy

    def __enter__(self) -> Self:
        self._mq.wait_for(self._writer.start())
        self._mark = yielding_job.set(self._job)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        yielding_job.reset(self._mark)
        with suppress(EchoMQError):  # the app was closed
            self._mq.wait_for(self._writer.finish(has_result=kind is None))

    async def __aenter__(self) -> Self:
        await self._writer.start()
        self._mark = yielding_job.set(self._job)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        yielding_job.reset(self._mark)
        await self._writer.finish(has_result=kind is None)


class _Writer:
    """Copies `items` to the server whenever `news` is set."""

    def __init__(self, job: JobContext) -> None:
        self.items: list[bytes] = []
        self.news = asyncio.Event()
        self._job = job
        self._keep_ms = _KEEP_MS
        self._has_warned = False

    async def start(self) -> None:
        self._finishing: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(), name=f"echomq {self._job.id} items")
        _writers.add(self._task)
        self._task.add_done_callback(_writers.discard)

    def wake_from_thread(self) -> None:
        if not self.news.is_set():
            with suppress(RuntimeError):  # the app was closed, and its loop with it
                self._task.get_loop().call_soon_threadsafe(self.news.set)

    async def finish(self, *, has_result: bool) -> None:
        """Give the last items a moment, as a dead job leaves no other trace of them. It must not time the job out."""
        if has_result:
            self._keep_ms = _KEEP_BESIDE_RESULT_MS
        self._finishing.set_result(None)
        self.news.set()
        wait_s = _LAST_WRITE_S
        if (deadline := self._job.deadline) is not None:
            wait_s = min(wait_s, (deadline - datetime.now(UTC)).total_seconds() / 2)
        try:
            await asyncio.wait([self._task], timeout=wait_s)
        finally:
            self._task.cancel()

    async def _run(self) -> None:
        mq = claim_of(self._job)[0]
        stored, was_pushed = 0, False
        while mq.backend.eager is None:
            await self.news.wait()
            self.news.clear()
            is_last, count = self._finishing.done(), len(self.items)
            try:
                stored, was_pushed = await mq.arun(self._put(stored))
            except StaleTokenError:
                return  # the job is gone, or another run has it
            except EchoMQError as error:
                if is_last:
                    return
                self._warn_once(error)
                await asyncio.wait([self._finishing], timeout=_RETRY_S)
            if stored < count:
                self.news.set()
            elif is_last:
                return
            elif not was_pushed:
                await asyncio.wait(
                    [self._finishing], timeout=min(len(_writers) * _PAUSE_PER_WRITER_S, _LONGEST_PAUSE_S)
                )

    def _put(self, first: int) -> Call[output.Written]:
        mq, claimed = claim_of(self._job)
        return output.put(
            self._job.queue,
            claimed,
            self.items,
            first,
            keep_ms=self._keep_ms,
            database=mq.backend.connections.server.database,
            run_has_ended=self._finishing.done(),
        )

    def _warn_once(self, error: EchoMQError) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning("%s %s goes on; its listeners get no items for now: %s", self._job.id, self._job.name, error)
