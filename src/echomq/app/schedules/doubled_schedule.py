"""Warns of a schedule that was left in its old queue when its job moved to another one."""

from __future__ import annotations

import logging
from typing import Final

from msgspec.structs import replace

from echomq.app.client.client import Client
from echomq.app.payload.encoding import name_in
from echomq.protocol.call import Plan
from echomq.protocol.schedule_records import ScheduleRecords
from echomq.protocol.verbs import cron
from echomq.wire.call_kinds import ADVISORY_READ

log: Final = logging.getLogger("echomq")


def warn_if_doubled(mq: Client, name: str, job_name: str, queue: str) -> Plan[None]:
    """Warn of each other queue of the app in which a schedule of this name sends the same job. This never raises."""
    other_queues = [other for other in mq.scope()[1] if other != queue]
    if not other_queues:
        return
    answers = yield [replace(cron.look(other, name), verb=ADVISORY_READ) for other in other_queues]
    for other, records in zip(other_queues, answers, strict=True):
        if isinstance(records, ScheduleRecords) and mq.internal_main_name(_job_that_runs(records)) == job_name:
            log.warning(
                "schedule %r of job %r exists in both queue %r and queue %r, so it runs twice. If the job has moved, "
                "remove each of its old schedules, as with mq.schedule(%r, queue=%r).cancel(). If you want both, "
                "register each with options(queue=...)",
                *(name, job_name, queue, other, name, other),
            )


def _job_that_runs(records: ScheduleRecords) -> str:
    """Return the name of the schedule's job, or "" if the schedule is absent, paused, over or unreadable."""
    if (entry := records.entry) is None or entry.next_ms is None or entry.definition is None:
        return ""
    return name_in(entry.definition.template, len(entry.definition.template)) or ""
