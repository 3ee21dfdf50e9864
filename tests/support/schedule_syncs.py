"""What a starting worker does with its declared schedules, as one plan that a test can run step by step."""

from __future__ import annotations

from collections.abc import Sequence

from echomq import EchoMQ
from echomq.app.worker.declared_schedules.schedule_sync import ScheduleSync, SyncReport
from echomq.protocol.call import Plan


def sync(mq: EchoMQ, queues: Sequence[str], *, prune: bool = False, search: Sequence[str] = ()) -> Plan[SyncReport]:
    syncing = ScheduleSync(mq, queues, prune=prune)
    while syncing.leftovers is None or syncing.created:
        yield from syncing.search([*queues, *(search or mq.scope()[1])])
    return syncing.report
