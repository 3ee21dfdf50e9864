"""Decides when a worker process is replaced: after too many jobs, too much memory or too many stuck threads.

This is a remedy for code that leaks. The process exits between jobs, never during one.
"""

from __future__ import annotations

import asyncio
import os
import resource
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency

_POLL_S: Final = 1.0
STUCK: Final = "all its concurrency is used up by functions that keep running after their timeout"
_STATM: Final = Path("/proc/self/statm")


def rss_bytes() -> int:
    """Return this process's resident memory, or its peak if the system does not report the current size."""
    try:
        return int(_STATM.read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError, IndexError):
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def check_max_rss(max_rss: int) -> None:
    """Raise `InvalidInputError` if this process exceeds `max_rss` bytes before its first job.

    Its replacement would be just as large, so no job would ever run.
    """
    if (size := rss_bytes()) > max_rss:
        raise InvalidInputError(
            f"max_rss is {max_rss:,} bytes, and a worker of this app has {size:,} before its first job: allow more, "
            f"{2 * size / 1e6:,.0f}M say"
        )


async def limit_reached(budget: SharedConcurrency, max_rss: int | None, stuck: Callable[[], bool]) -> str:
    """Wait until the worker has claimed `max_jobs`, exceeds `max_rss` bytes or is `stuck`, and return the reason.

    It must be stuck at two looks in a row, because a function that watches `cancelled` needs a moment to return.
    """
    was_stuck = False
    spent = asyncio.ensure_future(budget.spent.reach(1))
    try:
        while not spent.done():
            if max_rss is not None and (size := rss_bytes()) > max_rss:
                return f"it has {size / 1e6:,.0f} MB of memory, and {max_rss / 1e6:,.0f} MB are allowed"
            if was_stuck and stuck():
                return STUCK
            was_stuck = stuck()
            await asyncio.wait((spent,), timeout=_POLL_S)
        return "it has run as many jobs as it may"
    finally:
        spent.cancel()
