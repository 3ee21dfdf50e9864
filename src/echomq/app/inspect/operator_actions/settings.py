"""Change a queue's settings, and count beforehand how many dead jobs the change would delete."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from echomq.protocol.call import Call, Plan
from echomq.protocol.verbs import admin
from echomq.protocol.views import job_walk, queue_view
from echomq.protocol.views.job_view import Cut
from echomq.protocol.views.queue_view import QueueSettings, QueueView

DEFAULT_RETENTION: Final = {"keep_dead_for_ms": None, "keep_cancelled_for_ms": queue_view.KEEP_WITHDRAWN_MS}
"""The changes that `keep_dead_for="default"` stands for."""


def change_settings(queue: str, changes: Mapping[str, int | None]) -> Plan[None]:
    """Set fields of `QueueSettings`; None lifts a limit. If one is invalid, none is changed.

    A change of either limit on dead jobs replaces their default, unless `keep_cancelled_for_ms` is given too.
    """
    calls: list[Call[None]] = []
    if "ceiling" in changes:
        calls.append(admin.set_ceiling(queue, changes["ceiling"]))
    if "rate" in changes:
        calls.append(admin.set_rate(queue, changes["rate"], period_ms=changes["rate_period_ms"]))
    if "keep_completed" in changes:
        calls.append(admin.set_completed_max(queue, changes["keep_completed"]))
    if "keep_dead" in changes or "keep_dead_for_ms" in changes:
        seen: QueueView = yield queue_view.queue(queue)
        new = replace(seen.settings, **changes)
        default = "keep_cancelled_for_ms" in changes
        calls.append(
            admin.set_retention(queue, dead_max=new.keep_dead, dead_age_ms=new.keep_dead_for_ms, default=default)
        )
    if calls:  # they share a script, so one call makes all the changes, and waits for replicas once
        yield admin.at_once(calls)


def dead_to_delete(queue: str, seen: QueueView, new: QueueSettings, scan: int = sys.maxsize) -> Plan[int]:
    """Count the dead jobs that `trim_dead.lua` would delete under the `new` settings; 0 if the limits are unchanged.

    It reads the age of about `scan` jobs, and assumes that the remaining jobs are too old.
    """
    max_dead, age_ms = new.keep_dead, new.keep_dead_for_ms
    if (max_dead, age_ms) == (seen.settings.keep_dead, seen.settings.keep_dead_for_ms):
        return 0
    over = 0 if max_dead is None else max(seen.dead - max_dead, 0)
    if age_ms is None:
        return over
    scanned = too_old = 0
    after: job_walk.Mark | None = job_walk.START
    while after and scanned < scan:
        batch = yield from job_walk.read(queue, "dead", after, count=100, cut=Cut(20, 0))
        for _, job in batch.jobs:
            scanned += 1
            too_old += job.died_ms is not None and job.died_ms <= job.now_ms - age_ms
        after = batch.next
    # Both limits delete the earliest deaths, so the stricter limit decides.
    return max(over, too_old + (max(seen.dead - scanned, 0) if after else 0))
