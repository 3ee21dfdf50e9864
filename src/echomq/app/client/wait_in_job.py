"""Warns once per function when a job waits long for another job. If such jobs fill all slots, they deadlock."""

from __future__ import annotations

import logging
import sys
from typing import Final

from echomq.app.payload.encoding import name_in

log: Final = logging.getLogger("echomq.worker")

AFTER_S = 10.0

_warned: Final[set[str]] = set()


def caller_to_warn(timeout_s: float | None) -> str | None:
    """Describe the running job, if there is one, its wait can outlast `AFTER_S`, and it has not had a warning."""
    if "echomq.runtime.active_jobs" not in sys.modules or (timeout_s is not None and timeout_s <= AFTER_S):
        return None
    from echomq.runtime.active_jobs import ActiveJob  # here: a program that only sends needs no runtime
    from echomq.runtime.cancellation import current

    if (token := current.get(None)) is None:
        return None
    caller = "a batch function"
    if isinstance(token, ActiveJob):
        caller = name_in(token.job.payload, len(token.job.payload)) or "a handler"
    return None if caller in _warned else caller


def warn(caller: str, awaited_id: str) -> None:
    if caller not in _warned:
        _warned.add(caller)
        log.warning(
            "%s has waited %g s for job %s, and holds a slot meanwhile. If such jobs fill every slot, they deadlock: "
            "use current_job().gather() or a flow, which wait without a slot",
            caller,
            AFTER_S,
            awaited_id,
        )
