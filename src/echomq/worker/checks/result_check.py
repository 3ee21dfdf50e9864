"""Warns at worker startup about jobs whose results can never be stored."""

from __future__ import annotations

import logging
from typing import Any, Final

from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.annotations import item_result
from echomq.app.payload.return_types import why_never_kept
from echomq.app.payload.return_values import return_annotation

log: Final = logging.getLogger("echomq.worker")


def warn_if_never_kept(job: JobFunction[..., Any]) -> None:
    """Log a warning if the job is configured to keep results, but no value of its return type can be stored."""
    if not job.defaults.result_ttl_ms:
        return
    try:
        returned = return_annotation(job.function)
        why = why_never_kept(returned if job.defaults.batching is None else item_result(returned))
    except Exception:  # noqa: BLE001  (a lazy annotation may raise anything, which must not stop the worker)
        return
    if why is not None:
        log.warning(
            "the results of job %s can never be kept (if nobody needs them, set result_ttl=0): %s", job.name, why
        )
