"""The server's timestamps of a worker's claims. Unlike a job's start time, they don't lag on a busy machine."""

from __future__ import annotations

from functools import partial
from typing import Any

from echomq import current_job
from echomq.protocol import replies


class ClaimTimes:
    """Records the timestamp of each claim reply that this process decodes from now on."""

    def __init__(self) -> None:
        self._times: dict[tuple[str, int, bytes], int] = {}

        def noting(make: type[replies.Claims], *fields: Any) -> replies.Claims:
            claims = make(*fields)
            for job in claims.jobs:
                self._times[job.id, job.attempts, job.payload] = claims.now_ms
            return claims

        replies.Claims, replies.RatedClaims = partial(noting, replies.Claims), partial(noting, replies.RatedClaims)

    def of_current_job_ms(self) -> int:
        """Return the current job's claim time. Call this only once per run."""
        return self.of_ms(current_job()._claimed)

    def of_ms(self, claimed: replies.Claimed) -> int:
        """Return a claim's time. Call this only once per claim."""
        return self._times.pop((claimed.id, claimed.attempts, claimed.payload))
