"""Acts on what a job's function returns: runs a generator or a coroutine, and raises an instruction such as `Retry`.

Call these functions before the job's dependencies close. Only exact types count, because an object that is merely
iterable or awaitable, such as a file or an ORM's row, is an ordinary result.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Generator
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, cast

from echomq.app.jobs.retry_snooze_discard import Instruction

UNFINISHED: Final = frozenset({CoroutineType, GeneratorType, AsyncGeneratorType})
"""The types whose code has yet to run."""


def finished(value: object) -> Any:
    """Return the result for a returned value, or a coroutine that the caller must pass to `afinished`.

    The result of a generator is the list of its items.
    """
    kind = type(value)  # not isinstance(), which would evaluate a lazy proxy
    if issubclass(cast("type", value) if kind is type else kind, Instruction):
        instruction = cast("Instruction", value)
        raise instruction  # the job has returned it
    if kind is GeneratorType:
        return list(_items(cast("Generator[object, None, object]", value)))
    return _aitems(cast("AsyncGenerator[object]", value)) if kind is AsyncGeneratorType else value


async def afinished(value: object) -> object:
    """Like `finished`, but also await coroutines."""
    result = finished(value)
    return await afinished(await cast("Awaitable[object]", result)) if type(result) is CoroutineType else result


def _items(generator: Generator[object, None, object]) -> Generator[object]:
    finished((yield from generator))


async def _aitems(generator: AsyncGenerator[object]) -> list[object]:
    return [item async for item in generator]
