"""`JobLogFilter`: names the running job on the records that the job's code writes with `logging`."""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import Final

from echomq.app.jobs.job_context import find_current

_NO_JOB: Final = dict.fromkeys(("job_id", "job_name", "queue", "attempt"))


class JobLogFilter(logging.Filter):
    """A filter for a logging handler, which gives each record `job_id`, `job_name`, `queue` and `attempt`.

    The fields are None outside a job. The filter drops no record, and keeps any field that a record already has.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Add the fields to the record, and return True."""
        for name, value in (fields_for(record) or _NO_JOB).items():
            vars(record).setdefault(name, value)
        return True

    @staticmethod
    def fields() -> dict[str, object]:
        """Return the running job's fields, for structlog or loguru. Outside a job, the dict is empty.

        In a batch function, they describe the call's first job. If the call has several jobs, `batch_size` counts them.
        """
        if not (found := find_current()):
            return {}
        if not isinstance(found, tuple):
            return found.internal_log_fields()
        fields = found[0].internal_log_fields()
        return fields if len(found) == 1 else fields | {"batch_size": len(found)}


def fields_for(record: logging.LogRecord) -> dict[str, object]:
    """Return the running job's fields for a record. EchoMQ's own records get none: they may be about another job."""
    return {} if _is_own_logger(record.name) else JobLogFilter.fields()


@lru_cache(maxsize=256)
def _is_own_logger(name: str | None) -> bool:
    return f"{name}.".startswith("echomq.")
