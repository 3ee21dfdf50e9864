"""Shortens the errors of retries whose stack keeps recurring, so that an outage fills neither server nor log."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Final

from echomq.runtime.outcomes import Retry

WHOLE_PER_MINUTE: Final = 100
"""How many failures with the same stack keep their whole traceback, in each minute."""

_MINUTE_S: Final = 60
_MAX_STACKS: Final = 1_000


@dataclass(slots=True)
class _Count:
    """The failures with one stack since `began`, in monotonic seconds. The job `example` kept its whole traceback."""

    began: float
    example: str
    failures: int = 0


class RepeatedErrors:
    """Counts one worker's failures by stack, including those in its job processes. Only the event loop uses it."""

    def __init__(self) -> None:
        self._counts: dict[str, _Count] = {}

    def text_for(self, job_id: str, retry: Retry, *, is_last: bool) -> str:
        """Count a failure, and return the error to store and log."""
        if (short_error := retry.internal_short_error) is None:
            return retry.error
        stack, short_text = short_error
        count, now = self._counts.get(stack), time.monotonic()
        if count is None or now >= count.began + _MINUTE_S:
            self._counts.pop(stack, None)
            if len(self._counts) >= _MAX_STACKS:
                del self._counts[next(iter(self._counts))]  # the count that began first
            count = self._counts[stack] = _Count(now, job_id)
        count.failures += 1
        if is_last or count.failures <= WHOLE_PER_MINUTE:
            return retry.error
        text = f"{short_text}\n  ... shortened; for the whole traceback, see job {count.example} in the worker's log"
        return min(retry.error, text, key=len)

    def note_logged(self, job_id: str, retry: Retry) -> None:
        """Refer to this job from now on, because its whole traceback was logged.

        Until then, errors refer to the first job with their stack, which is not logged if it has lost its lease.
        """
        if (short_error := retry.internal_short_error) and (count := self._counts.get(short_error[0])):
            count.example = job_id
