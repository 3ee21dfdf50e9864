"""Warns a job whose send is a duplicate of that job itself. If it meant to send its successor, the series has ended."""

from __future__ import annotations

import logging
import sys
from typing import Final

from echomq.helpers.text import cut

log: Final = logging.getLogger("echomq")

_warned: Final = set[str]()


def warn_if_running_job(name: str, holder: str) -> None:
    """Log the warning, once for each function, if the job `holder` is the caller."""
    if name in _warned or "echomq.runtime.active_jobs" not in sys.modules:
        return
    from echomq.runtime.active_jobs import ActiveJob  # imported lazily: a program that only sends needs no runtime
    from echomq.runtime.cancellation import current

    if isinstance(token := current.get(None), ActiveJob) and token.job.id == holder:
        _warned.add(name)
        log.warning(
            "job %r was not sent: its id or key belongs to %s, the running job that sent it; to run that job again, "
            "raise Snooze(...) in it, or send its successor with dedup=Dedup(key, replace=True)",
            cut(name),
            holder,
        )
