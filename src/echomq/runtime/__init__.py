"""The runtime: loops that claim, run and settle jobs, extend leases, fire schedules and recover lapsed jobs."""

from __future__ import annotations

from echomq.protocol.errors import JobCancelledError
from echomq.protocol.replies import Claimed
from echomq.runtime.cancellation import CancelToken, current_token
from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.consumer.consumer import Consumer
from echomq.runtime.consumer.handler_runner import Handler, InThread, Router
from echomq.runtime.consumer.settlement import JobCounts
from echomq.runtime.consumer.shared_concurrency import SharedConcurrency
from echomq.runtime.events.observers import Step, Telemetry, hub
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.maintenance.heartbeat import WorkerIdentity, identity
from echomq.runtime.outcomes import Bury, Done, Lapsed, Later, Outcome, Retry
from echomq.runtime.periodic_loop import EventCounter
from echomq.runtime.standalone.metronome import Metronome
from echomq.runtime.standalone.pump import Pump
from echomq.runtime.standalone.stalled_sweep import StalledSweep

__all__ = [
    "Budget",
    "Bury",
    "CancelToken",
    "Claimed",
    "ConnectionFactory",
    "Consumer",
    "Dial",
    "Done",
    "EventCounter",
    "Handler",
    "Identity",
    "InThread",
    "JobCancelledError",
    "JobCounts",
    "Lapsed",
    "Later",
    "LeaseKeeper",
    "Metronome",
    "Outcome",
    "Pump",
    "Retry",
    "Router",
    "SharedConcurrency",
    "Signal",
    "StalledSweep",
    "Step",
    "Tally",
    "Telemetry",
    "WorkerIdentity",
    "current_token",
    "hub",
    "identity",
]


# Former names, kept for the programs that use them.
Budget = SharedConcurrency
Identity = WorkerIdentity
Dial = ConnectionFactory
Tally = JobCounts
Signal = EventCounter
