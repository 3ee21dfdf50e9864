"""With `replicas=n`: how long a write waits while fewer than n replicas confirm it. Times are monotonic seconds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.outage import Outage
from echomq.wire.url import Service, Target


class Floor:
    """What a process knows about the replicas that `replicas=n` requires. Behind Sentinel, it outlasts a failover."""

    def __init__(self) -> None:
        self.may_have_replicas = False
        """Whether the server may ever have had a replica. If not, waiting would only delay the error."""
        self._outage: Outage | None = None
        self._asked_at: float | None = None
        """When the oldest unanswered `WAIT` was sent. Its connection may have been lost in a failover."""

    def read(self, info: Mapping[str, str]) -> None:
        """Take in the server's `INFO replication`, which is empty if the server has refused it."""
        self.may_have_replicas |= info.get("repl_backlog_active") != "0"

    def record_question(self, now: float, options: ConnectorOptions) -> float:
        """Note that a `WAIT` is being sent, and return since when its writes may have waited.

        A send that is repeated after a failover has already waited, so it doesn't get its whole patience again.
        """
        if self._asked_at is None or now - self._asked_at >= options.longest_call_s:
            self._asked_at = now
        return self._asked_at

    def record_answer(self, since: float, *, is_met: bool) -> None:
        """Take in whether n replicas have confirmed the writes that have waited `since`."""
        self._asked_at = None
        if is_met:
            self.may_have_replicas, self._outage = True, None
        else:
            self._outage = self._outage or Outage()
            self._outage.record_failure(since)

    def patience_s(self, options: ConnectorOptions) -> float:
        """Return how long a send may wait. That counts from when the replicas first fell behind, not for each send.

        In a failover, the wait for a connection to the new primary comes on top, so a send can take twice as long.
        """
        lasted_s = self._outage.lasted_s() if self._outage else 0.0
        return options.replica_wait_s if lasted_s < options.replica_wait_s else 0.0


_by_server: Final[dict[tuple[Service | str, int], Floor]] = {}


def floor_for(target: Target, replicas: int) -> Floor:
    return _by_server.setdefault((target.service or target.address, replicas), Floor())
