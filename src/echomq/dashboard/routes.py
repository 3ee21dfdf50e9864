"""Maps URL paths to the dashboard's pages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.pages import (
    backoff,
    clock,
    failures,
    job,
    jobs,
    lanes,
    overview,
    queue,
    schedule,
    schedules,
    server,
    workers,
)

PAGES: Final[dict[str, Callable[[Visit], Page]]] = {
    "": overview.page,
    # This path is not "queue", because the dashboard is often mounted at /queue, and some frameworks leave the mount
    # prefix in the path.
    "queue-info": queue.page,
    "failures": failures.page,
    "jobs": jobs.page,
    "job": job.page,
    "schedules": schedules.page,
    "schedule-info": schedule.page,
    "lanes": lanes.page,
    "workers": workers.page,
    "time": clock.clock,
    "backoff": backoff.backoff,
    "server": server.page,
}
