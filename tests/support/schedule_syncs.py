"""What a starting worker does with its declared schedules, as one plan that a test can run step by step."""

from __future__ import annotations

from collections.abc import Sequence
from unittest.mock import patch
from weakref import WeakKeyDictionary

from echomq import EchoMQ
from echomq.protocol.call import Plan
from echomq.worker.declared_schedules import schedule_declarations
from echomq.worker.declared_schedules.schedule_declarers import source_digest
from echomq.worker.declared_schedules.schedule_sync import ScheduleSync, SyncReport

SOURCES: WeakKeyDictionary[EchoMQ, str] = WeakKeyDictionary()
"""Stands in for the digests of their source files, for apps that a test defines in one file."""


def sync_of(mq: EchoMQ, queues: Sequence[str], *, prune: bool = False) -> ScheduleSync:
    with patch.object(schedule_declarations, "source_digest", lambda name: SOURCES.get(mq) or source_digest(name)):
        return ScheduleSync(mq, queues, prune=prune)


def sync(mq: EchoMQ, queues: Sequence[str], *, prune: bool = False, search: Sequence[str] = ()) -> Plan[SyncReport]:
    syncing = sync_of(mq, queues, prune=prune)
    while syncing.leftovers is None or syncing.created:
        yield from syncing.search([*queues, *(search or mq.scope()[1])])
    return syncing.report
