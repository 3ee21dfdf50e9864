"""A replica that falls behind and then takes over. A crash that loses the end of the append-only file is the same."""

from __future__ import annotations

import math

from support.faults.records import Command, Fault, Injection
from support.faults.simulation import scheduler
from support.faults.simulation.commands import is_routine
from support.raw import RawClient
from support.snapshots import Snapshot

LAG_S = 1.5
"""The longest time for which the replica is behind. It outlasts one `WAIT`."""

_WRITES_TO_MISS = {Fault.FALL_BACK_1: 1, Fault.FALL_BACK_2: 2}


class LaggingReplica:
    """Holds the data as it was before one command. With `fall_back_queue`, that is one queue's, as on a cluster."""

    def __init__(self, client: RawClient, injection: Injection) -> None:
        self.behind_since = scheduler.now()
        self.took_over_at = math.inf
        self.missed: list[Command] = []
        """The writes that the replica lacks, apart from routine ones."""
        self._client = client
        self._queue = injection.command.queue if injection.fault is Fault.FALL_BACK_QUEUE else None
        self._data = Snapshot(client, self._queue)
        self._writes_to_miss = _WRITES_TO_MISS.get(injection.fault, math.inf)

    @property
    def is_behind(self) -> bool:
        return self.took_over_at == math.inf

    @property
    def has_missed_enough(self) -> bool:
        return len(self.missed) >= self._writes_to_miss

    def would_miss(self, command: Command) -> bool:
        return self.is_behind and self._queue in (None, command.queue)

    def miss(self, write: Command) -> None:
        if not is_routine(write):
            self.missed.append(write)

    def take_over(self) -> None:
        self._data.restore(self._client)
        self.took_over_at = scheduler.now()
