"""Checks the annotations of the jobs that a worker serves, before it claims any."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from echomq.app.errors import JobDefinitionError
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.annotations import IMPORT_ADVICE
from echomq.app.payload.return_types import converter_for, why_never_kept
from echomq.app.payload.return_values import return_annotation

log: Final = logging.getLogger("echomq.worker")


def check_annotations(jobs: Sequence[JobFunction[..., Any]]) -> None:
    """Raise `JobDefinitionError` for the jobs that could never run, and warn of results that nobody could get."""
    if unknown := [found for job in jobs for found in job.arguments.unknown_required_types()]:
        listed = "".join(f"\n  {found}" for found in unknown)
        raise JobDefinitionError(
            f"a worker needs these annotations, but cannot evaluate them; {IMPORT_ADVICE}:{listed}"
        )
    for job in jobs:
        if job.defaults.result_ttl_ms:
            with suppress(Exception):  # nobody may read the results, so a faulty type must not stop the worker
                _warn_of_results(job)


def _warn_of_results(job: JobFunction[..., Any]) -> None:
    returned = return_annotation(job.function, of_item=job.defaults.batching is not None)
    why_not = why_never_kept(returned)  # first, since it raises for an alias of itself, on which a converter would hang
    message = "the results of job %s %s (if nobody needs them, set result_ttl=0): %s"
    if why := converter_for(returned)[0].why_unresolved:
        log.warning(message, job.name, "cannot be read, because their annotation cannot be evaluated", why)
    elif why_not:
        log.warning(message, job.name, "can never be kept", why_not)
