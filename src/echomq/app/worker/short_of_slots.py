"""Says, once, that a worker could run more jobs at a time: they wait for its slots while its processor has time."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import islice
from pathlib import Path
from time import monotonic
from typing import Final, TypeAlias

from echomq.app.worker.concurrency_option import AUTO_MAX
from echomq.identity.errors import EchoMQError
from echomq.runtime.consumer.consumer import Consumer

log: Final = logging.getLogger("echomq.worker")

Consumers: TypeAlias = dict[str, Consumer]
"""By queue."""

PATIENCE_S = 60.0
_LOOKS: Final = 12
"""How often in that time the slots must be found busy."""
_MOSTLY_IDLE: Final = 0.4
_MAX_TIMES: Final = 5
"""The number to try is at most this many times the concurrency, since a database must bear it too."""
_MAX_QUEUES_ASKED: Final = 5


@asynccontextmanager
async def watching_slots(full: Callable[[], Consumers], concurrency: int) -> AsyncGenerator[None, None]:
    """Watch in the background. `full()` returns the consumers that would claim if the worker had another slot."""
    task = asyncio.ensure_future(_watch(full, concurrency))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task], timeout=0.5)


async def _watch(full: Callable[[], Consumers], concurrency: int) -> None:
    while True:
        await asyncio.sleep(PATIENCE_S / _LOOKS)
        if not full():
            continue
        began, worked = monotonic(), _processor_s()
        if not (consumers := await _stay_full(full)):
            continue
        load = (_processor_s() - worked) / (monotonic() - began)
        if load < _MOSTLY_IDLE and (queue := await _queue_that_waits(consumers)) is not None:
            times = min(int(2 * _MOSTLY_IDLE / max(load, 0.01)), _MAX_TIMES)
            auto = "auto" if concurrency * times <= AUTO_MAX else f"auto:{concurrency * times}"
            log.warning(
                "jobs of %s have waited for over %g s while this worker's slots were all busy and it used %.0f%% of a "
                "processor: use --concurrency %s, or try --concurrency %d instead of %d, if what the jobs wait for can "
                "take that many at once",
                queue,
                PATIENCE_S,
                load * 100,
                auto,
                concurrency * times,
                concurrency,
            )
            return


async def _stay_full(full: Callable[[], Consumers]) -> Consumers:
    """Return the full consumers after `PATIENCE_S`, or none as soon as a look finds none."""
    consumers: Consumers = {}
    for _ in range(_LOOKS):
        await asyncio.sleep(PATIENCE_S / _LOOKS)
        if not (consumers := full()):
            break
    return consumers


async def _queue_that_waits(consumers: Consumers) -> str | None:
    """Ask the server, because a consumer without a free slot doesn't know whether jobs are left."""
    from echomq.app.inspect.overview import overview  # here, so that workers start faster

    for queue, consumer in islice(consumers.items(), _MAX_QUEUES_ASKED):
        with suppress(EchoMQError):
            seen = await (await consumer.conn()).run(overview(queue, sample=10))
            if (seen.oldest_age_ms or 0) >= PATIENCE_S * 1_000:
                return queue
    return None


def _processor_s() -> float:
    """Return how long this process and the programs that it ran have had a processor, or on Linux waited for one."""
    waited_ns = 0
    for path in Path("/proc/self/task").glob("*/schedstat"):
        with suppress(OSError):  # the thread has ended
            waited_ns += int(path.read_text().split()[1])
    return sum(os.times()[:4]) + waited_ns / 1e9
