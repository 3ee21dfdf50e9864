"""One side of one library, in that library's own interpreter: its worker, or a program that sends.

    role.py work ADAPTER CONCURRENCY
    role.py WAY ADAPTER COUNT FIRST [DUE [STEP [DELAY]]]

WAY is a function of `WAYS`: it sends COUNT jobs, numbered from FIRST on. The answer is one line of JSON. What a connect
and the first send cost is in no figure.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from importlib import import_module
from types import ModuleType
from typing import Any

from handler import argument
from processes import worked

AT_ONCE = 100
"""Callers that await a send at the same time."""
FLIGHT = 1_000
"""Jobs in one call, where a library has a call for many."""

Answer = dict[str, Any]


def parts(arguments: Sequence[str], size: int) -> Iterator[Sequence[str]]:
    return (arguments[start : start + size] for start in range(0, len(arguments), size))


async def result(answer: Any) -> Any:
    """What a function of an adapter gave, whether it is a coroutine function or a plain one."""
    return await answer if inspect.isawaitable(answer) else answer


class Watch:
    """The clock on the wall, and the processor time of this process and of the server, from here on."""

    def __init__(self) -> None:
        self._server = int(os.environ["BENCH_SERVER_PID"])
        self._its = worked(self._server)
        self._wall, self._worked = time.perf_counter(), time.process_time()

    def answer(self) -> Answer:
        own = {"seconds": time.perf_counter() - self._wall, "worked": time.process_time() - self._worked}
        return own | {"server": worked(self._server) - self._its}


async def one_by_one(library: ModuleType, arguments: Sequence[str]) -> Answer:
    """One send after another, each awaited or blocking."""
    enqueue = library.enqueue
    await result(enqueue(arguments[0]))
    watch = Watch()
    if inspect.iscoroutinefunction(enqueue):
        for each in arguments[1:]:
            await enqueue(each)
    else:
        for each in arguments[1:]:
            enqueue(each)
    return watch.answer()


async def callers(library: ModuleType, arguments: Sequence[str]) -> Answer:
    """A hundred callers at a time, each awaiting a send of its own."""
    await library.enqueue(arguments[0])
    watch = Watch()
    for part in parts(arguments[1:], AT_ONCE):
        await asyncio.gather(*[library.enqueue(each) for each in part])
    return watch.answer()


async def bulk(library: ModuleType, arguments: Sequence[str]) -> Answer:
    """A thousand jobs a call."""
    await result(library.enqueue(arguments[0]))
    watch = Watch()
    for part in parts(arguments[1:], FLIGHT):
        await result(library.enqueue_many(part))
    return watch.answer()


async def in_view(library: ModuleType, arguments: Sequence[str]) -> Answer:
    """By the adapter's `view`. It runs in a thread, because Django refuses an atomic block on an event loop."""

    def timed() -> Answer:
        library.view(arguments[:1])
        watch = Watch()
        library.view(arguments[1:])
        return watch.answer()

    return await asyncio.to_thread(timed)


async def fill(library: ModuleType, arguments: Sequence[str]) -> Answer:
    """The fastest way that the library has."""
    if hasattr(library, "view"):
        return await in_view(library, arguments)
    if hasattr(library, "enqueue_many"):
        return await bulk(library, arguments)
    if inspect.iscoroutinefunction(library.enqueue):
        return await callers(library, arguments)
    return await one_by_one(library, arguments)


async def due(library: ModuleType, arguments: Sequence[str], due: float) -> Answer:
    """All due at one instant, a thousand a call."""
    for part in parts(arguments, FLIGHT):
        await result(library.enqueue_many_at(part, due))
    return {"ended": time.time()}


async def spread(library: ModuleType, arguments: Sequence[str], due: float, step: float) -> Answer:
    """One due every `step` seconds, from `due` on."""
    for number, each in enumerate(arguments):
        await result(library.enqueue_at(each, due + number * step))
    return {"ended": time.time()}


async def delayed(library: ModuleType, arguments: Sequence[str], due: float, step: float, delay: float) -> Answer:
    """Like `spread`, but each job is sent `delay` seconds before it is due, so the sends are spread too."""
    for number, each in enumerate(arguments):
        await asyncio.sleep(due + number * step - delay - time.time())
        await result(library.enqueue_at(each, due + number * step))
    return {"ended": time.time()}


async def paced(library: ModuleType, arguments: Sequence[str], due: float, step: float) -> Answer:
    """One send every `step` seconds, from `due` on, with the time just before each."""
    sent = []
    for number, each in enumerate(arguments):
        await asyncio.sleep(due + number * step - time.time())
        sent.append(time.time())
        await result(library.enqueue(each))
    return {"sent": sent}


WAYS: dict[str, Callable[..., Coroutine[None, None, Answer]]] = {
    way.__name__: way for way in (one_by_one, callers, bulk, in_view, fill, due, spread, delayed, paced)
}


async def send(library: ModuleType, way: str, count: int, first: int, times: Sequence[float]) -> Answer:
    answer = await WAYS[way](library, [argument(first + number) for number in range(count)], *times)
    if hasattr(library, "close"):
        await result(library.close())
    return answer


def new_loop() -> asyncio.AbstractEventLoop:
    """uvloop where the library's environment has it."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def main() -> None:
    role, name, *numbers = sys.argv[1:]
    library = import_module(f"adapters.{name}")
    if role == "work":
        library.work(int(numbers[0]))
        return
    count, first, *times = numbers
    with asyncio.Runner(loop_factory=new_loop) as runner:
        print(json.dumps(runner.run(send(library, role, int(count), int(first), [float(each) for each in times]))))


if __name__ == "__main__":
    main()
