"""Warns once that a worker's concurrency is too low: jobs are waiting for slots while its CPU is mostly idle."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from time import monotonic
from typing import Final, TypeAlias

from echomq.identity.errors import EchoMQError
from echomq.runtime.consumer.consumer import Consumer
from echomq.worker.concurrency.concurrency_option import advised_max

log: Final = logging.getLogger("echomq.worker")

Consumers: TypeAlias = dict[str, Consumer]
"""Consumers by queue name."""

PATIENCE_S = 60.0
_CHECKS: Final = 12
"""How many checks, spread over `PATIENCE_S`, must all find the slots busy."""
_MOSTLY_IDLE: Final = 0.4
_MAX_FACTOR: Final = 5
"""The suggested concurrency is at most this many times the current one, since a database must handle the load too."""
_MAX_QUEUES_ASKED: Final = 5
_MAY_HANG: Final = "; but no job has finished in that time, so the jobs may be hanging: if so, give them a timeout"


async def watch_slots(full: Callable[[], Consumers], consumers: Sequence[Consumer], concurrency: int) -> None:
    """Keep checking whether the worker's concurrency is too low, and warn if so.

    `full()` returns those of the worker's `consumers` that would claim a job if the worker had another slot.
    """
    while True:
        await asyncio.sleep(PATIENCE_S / _CHECKS)
        if not full():
            continue
        started_at, cpu_at_start, finished_at_start = monotonic(), _processor_s(), _finished(consumers)
        if not (without_slot := await _persistently_full(full)):
            continue
        load = (_processor_s() - cpu_at_start) / (monotonic() - started_at)
        if load < _MOSTLY_IDLE and (queue := await _queue_with_backlog(without_slot)) is not None:
            factor = min(int(2 * _MOSTLY_IDLE / max(load, 0.01)), _MAX_FACTOR)
            most = advised_max(concurrency, concurrency * factor)
            log.warning(
                "jobs in queue %s have waited for over %g s while this worker's slots were all busy and it used only "
                "%.0f%% of a CPU: use --concurrency auto:%d, or try --concurrency %d instead of %d, if the services "
                "that the jobs call can handle that many at once from every worker%s",
                queue,
                PATIENCE_S,
                load * 100,
                most,
                most,
                concurrency,
                _MAY_HANG if _finished(consumers) == finished_at_start else "",
            )
            return


def _finished(consumers: Sequence[Consumer]) -> int:
    """Return how many runs have ended, with any outcome."""
    tallies = (consumer.tally for consumer in consumers)
    return sum(tally.completed + tally.retried + tally.buried + tally.snoozed for tally in tallies)


async def _persistently_full(full: Callable[[], Consumers]) -> Consumers:
    """Return the consumers without a free slot after `PATIENCE_S`, or an empty dict as soon as a check finds none."""
    consumers: Consumers = {}
    for _ in range(_CHECKS):
        await asyncio.sleep(PATIENCE_S / _CHECKS)
        if not (consumers := full()):
            break
    return consumers


async def _queue_with_backlog(consumers: Consumers) -> str | None:
    """Return a queue whose oldest job has waited for at least `PATIENCE_S`, or None.

    This asks the server, because a consumer without a free slot doesn't know whether jobs are waiting.
    """
    from echomq.app.inspect.overview import overview  # lazy import, so that workers start faster

    for queue, consumer in islice(consumers.items(), _MAX_QUEUES_ASKED):
        with suppress(EchoMQError):
            summary = await (await consumer.conn()).run(overview(queue, sample=10))
            if (summary.oldest_age_ms or 0) >= PATIENCE_S * 1_000:
                return queue
    return None


def _processor_s() -> float:
    """Return the CPU time of this process and its finished children. On Linux, add this process's waits for a CPU."""
    waited_ns = 0
    for path in Path("/proc/self/task").glob("*/schedstat"):
        with suppress(OSError):  # the thread has ended
            waited_ns += int(path.read_text().split()[1])
    return sum(os.times()[:4]) + waited_ns / 1e9
