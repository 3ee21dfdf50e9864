"""The items that one call of a job yields. In a worker's run, `output_writer.py` also copies them to the server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Self

from echomq.app.errors import SerializationError
from echomq.app.jobs.job_context import JobContext, current_job
from echomq.app.jobs.output_writer import OutputWriter
from echomq.app.jobs.retry_snooze_discard import Discard
from echomq.app.jobs.returned_values import finished
from echomq.app.jobs.yielding_job import YieldingJob, yielding_job
from echomq.app.payload.json_values import encode_value, why_not_as_shown
from echomq.app.payload.memo_values import ItemValue
from echomq.app.payload.return_values import NOT_KEPT, UnusableResult, return_annotation, unset_bytes
from echomq.app.payload.user_codecs import Codecs
from echomq.helpers import interruptions
from echomq.identity.errors import EchoMQError, InvalidInputError

_ITEMS_PER_TURN: Final = 16
"""Yield to the event loop after this many items, so that a generator that never awaits doesn't block it."""


def output_of(function: Callable[..., object]) -> Output:
    """Return a collector for the items of `function`. It streams them only if `function` is the running job."""
    try:
        job = current_job()
    except InvalidInputError:
        return Output()
    run, outer = job.internal_run, yielding_job.get()
    calls_itself = outer is not None and outer.run is run
    if getattr(run, "function", None) is not function or calls_itself:
        return Output()
    return _RunOutput(job, function)


class Output:
    """Collects the items of a generator job that is called directly. Add the items inside `with` or `async with`."""

    def __init__(self) -> None:
        self.items: list[object] = []

    def add(self, item: object) -> None:
        self.items.append(item)

    async def aadd(self, item: object) -> None:
        self.add(item)

    def returned(self, value: object) -> None:
        """Take the generator's return value, which is not part of the result."""

    def result(self) -> object:
        """Return the job's result, once the generator has ended."""
        return self.items

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None: ...

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None: ...


class _RunOutput(Output):
    """Collects and streams a run's items. A plain function's items are written from the app's background loop."""

    def __init__(self, job: JobContext, function: Callable[..., object]) -> None:
        super().__init__()
        self._job = job
        self._mq = mq = job.internal_mq
        annotation = return_annotation(function)
        self._copier = ItemValue("the item", annotation, Codecs(None), mq.max_payload)
        self._encoder = ItemValue("the item", annotation, mq.codecs, mq.max_payload)
        self._yielding = YieldingJob(job.id, job.internal_run, self.items, self._copier, [])
        self._yields_text = annotation == list[str] and mq.codecs.first is None
        self._bytes = 0
        self._writer = OutputWriter(job)

    @interruptions.uninterrupted
    def add(self, item: object) -> None:
        self._keep(item)
        self._writer.wake_from_thread()

    async def aadd(self, item: object) -> None:
        self._keep(item)
        self._writer.wake()
        if len(self.items) % _ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)

    def returned(self, value: object) -> None:
        finished(value)

    def result(self) -> object:
        for why_incomplete in self._yielding.checks:
            if why := why_incomplete():
                return UnusableResult("list", why)
        return self.items

    def _keep(self, item: object) -> None:
        """Store a copy of an item as it will appear in the result, since the generator may mutate the original."""
        if interruptions.thread is None:  # otherwise a cancel is raised inside the generator, where it can be handled
            self._job.raise_if_cancelled()
        data, copy = self._stored(item)
        self._bytes += len(data) - unset_bytes(data)
        if self._bytes > self._mq.max_payload:
            raise Discard(f"it has yielded more than {self._mq.max_payload:,} bytes (max_payload): yield less")
        self.items += copy
        self._writer.items.append(data)

    def _stored(self, item: object) -> tuple[bytes, list[object]]:
        """Return the one-item list `[item]` in two forms: encoded as bytes, and as an independent copy."""
        if self._yields_text and type(item) is str:  # fast path for text, such as an LLM's tokens
            with suppress(UnicodeError):
                return encode_value([item]), [item]
        try:
            copy: list[object] = self._copier.stored([item])[1]
        except SerializationError as error:
            raise Discard(f"item {len(self.items) + 1}: {error}") from None
        if why := why_not_as_shown(item, is_annotated=True):  # with an annotation, the copier checks only the list
            raise Discard(f"item {len(self.items) + 1} cannot be kept: {why}")
        if (data := self._encoder.encoded(copy)).startswith(NOT_KEPT):
            raise Discard(f"item {len(self.items) + 1} cannot be encoded, {data[1:].decode()}")
        return data, copy

    def __enter__(self) -> Self:
        self._mq.wait_for(self._writer.start())
        self._mark = yielding_job.set(self._yielding)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        yielding_job.reset(self._mark)
        with suppress(EchoMQError):  # the app was closed
            self._mq.wait_for(self._writer.finish(has_result=kind is None))

    async def __aenter__(self) -> Self:
        await self._writer.start()
        self._mark = yielding_job.set(self._yielding)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        yielding_job.reset(self._mark)
        await self._writer.finish(has_result=kind is None)
