"""Tracks the running generator job, in order to warn if it also loops with a cursor."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from typing import Final, NamedTuple

from echomq.identity.once import Once

_log: Final = logging.getLogger("echomq.worker")
_warned: Final = Once()


class YieldingJob(NamedTuple):
    """A running generator job, and its run."""

    id: str
    name: str
    run: object


yielding_job: Final = ContextVar[YieldingJob | None]("echomq yielding job", default=None)


def warn_if_yielding(job_id: str) -> None:
    """Warn if the job is a generator. Called when a job saves the same cursor more than once in a run.

    If such a job runs again, it continues at the cursor, so its result lacks the items that it yielded before.
    """
    if (job := yielding_job.get()) is not None and job.id == job_id and _warned.is_first(job.name):
        _log.warning(
            "job %s yields and advances a cursor: if it runs again, its result and stream will be missing the items "
            "from before the cursor. Yield the values of steps instead, or store the items yourself",
            job.name,
        )
