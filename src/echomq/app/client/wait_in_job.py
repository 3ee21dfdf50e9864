"""Warns once per function when a job waits long for another job. If such jobs fill all slots, they deadlock."""

from __future__ import annotations

import logging
import sys
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from echomq.app.payload.encoding import name_in

T = TypeVar("T")

log: Final = logging.getLogger("echomq.worker")

AFTER_S = 10.0

_warned: Final[set[str]] = set()


def caller_to_warn(timeout_s: float | None) -> str | None:
    """Return the name of the running job, or None if it needs no warning.

    It needs none if the timeout is at most `AFTER_S`, or if it has already been warned about. Outside a job, return
    None.
    """
    if "echomq.runtime.active_jobs" not in sys.modules or (timeout_s is not None and timeout_s <= AFTER_S):
        return None
    from echomq.runtime.active_jobs import ActiveJob  # imported lazily: a program that only sends needs no runtime
    from echomq.runtime.cancellation import current

    if (token := current.get(None)) is None:
        return None
    caller = "a batch function"
    if isinstance(token, ActiveJob):
        caller = name_in(token.job.payload, len(token.job.payload)) or "a handler"
    return None if caller in _warned else caller


def warning_if_long(wait: Coroutine[Any, Any, T], awaited_id: str, timeout_s: float | None) -> Coroutine[Any, Any, T]:
    """Wrap the coroutine `wait` so that it warns if the running job waits long for another job.

    Call this in the job's context. The returned coroutine may run on another thread's loop.
    """
    if (caller := caller_to_warn(timeout_s)) is None:
        return wait
    import asyncio  # imported lazily: a blocking sender starts faster without it

    async def timed() -> T:
        timer = asyncio.get_running_loop().call_later(AFTER_S, warn, caller, awaited_id)
        try:
            return await wait
        finally:
            timer.cancel()

    return timed()


def warn(caller: str, awaited_id: str) -> None:
    if caller not in _warned:
        _warned.add(caller)
        log.warning(
            "%s has waited %g s for job %s while occupying a worker slot. If such jobs fill every slot, they will "
            "deadlock: use current_job().gather() or a flow, which wait without a slot",
            caller,
            AFTER_S,
            awaited_id,
        )
