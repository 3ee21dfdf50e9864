"""An estimate of the server's clock, so that `expires` works on a host whose own clock is wrong."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

from echomq.identity.minter import wall_clock_ms
from echomq.protocol import discovery
from echomq.protocol.call import Plan
from echomq.protocol.errors import ServerError, WireError

_MAX_AGE_MS: Final = 60_000

QueueClock: TypeAlias = Callable[[str], int]
"""Returns the Unix time, in ms, on the server that holds a given queue. A worker learns that time from its claims."""


def host_clock(_queue: str) -> int:
    """The `QueueClock` of tests, which may freeze the host's time."""
    return wall_clock_ms()


class ServerClock:
    """This host's clock, corrected by its last measured offset from the server's clock."""

    def __init__(self) -> None:
        self._ahead_ms = 0
        self._read_ms: int | None = None

    def now_ms(self) -> int:
        return wall_clock_ms() + self._ahead_ms

    @property
    def is_stale(self) -> bool:
        """Whether the clock offset must be measured again, because it is old or the host's clock has jumped far."""
        return self._read_ms is None or not 0 <= wall_clock_ms() - self._read_ms < _MAX_AGE_MS

    def read(self) -> Plan[None]:
        """Measure the offset from the server's clock. A difference within the round-trip time counts as zero."""
        sent_ms = wall_clock_ms()
        with suppress(ServerError, WireError):  # the caller's next call reports the error
            server_ms: int = yield discovery.clock()
            self._ahead_ms = min(max(0, server_ms - wall_clock_ms()), server_ms - sent_ms)
        self._read_ms = wall_clock_ms()
