"""Tracks how long a server has been down, which limits how long calls keep retrying. Times are monotonic seconds."""

from __future__ import annotations

import time
from typing import Final

from echomq.protocol.errors import NOT_HERE, ConnectError, DisconnectedError, EchoMQError, ServerError, refusal_of
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import PERMANENT_ERRORS, NotReadyError, ReplicaError
from echomq.wire.url import Target

SILENCE_CAUSE: Final = "the server may be frozen, or the network may be down"

_NEVER: Final = float("-inf")
_FORGET_S: Final = 60.0
"""A failure this long after the previous one begins a new outage: the server may have been back in between."""
_BRIEF_CONNECT_S: Final = 0.3
_FULL_CONNECT_EVERY_S: Final = 10.0


def is_outage(error: BaseException | None) -> bool:
    """Return whether the error means that the server is down or not ready, which waiting may fix."""
    if isinstance(error, ServerError):
        return error.passes or refusal_of(error) in NOT_HERE
    return isinstance(error, ConnectError | DisconnectedError) and not isinstance(error, PERMANENT_ERRORS)


class Outage:
    """A series of failed attempts to use a server, with no success in between."""

    def __init__(self) -> None:
        self._since = self._failed_at = _NEVER

    def record_failure(self, began: float) -> None:
        """Record the failure of an attempt that started at `began`."""
        if began - self._failed_at > _FORGET_S:
            self._since = began
        self._failed_at = time.monotonic()

    def lasted_s(self) -> float:
        """Return how long the outage has lasted, or 0 if there is none."""
        now = time.monotonic()
        return 0.0 if now - self._failed_at > _FORGET_S else now - self._since

    def wait_s(self, options: ConnectorOptions) -> float:
        """Return how long a call that hits the outage now may keep retrying."""
        return options.timeout if options.patience is None else max(0.0, options.patience - self.lasted_s())

    def pause_s(self) -> float:
        """Return how long to wait before the next retry."""
        return min(0.5, max(0.05, self.lasted_s() / 10))


class Reachability(Outage):
    """Tracks whether a server is reachable, from the results of connects. An app's connectors share one instance."""

    def __init__(self) -> None:
        super().__init__()
        self._has_answered = False
        self.was_connected = False
        self._timed_out_at = _NEVER
        self.had_primary = False
        """Whether a primary was ever reached. From then on a replica is refused."""

    def record_target(self, target: Target) -> None:
        """Record the server that is about to be connected to.

        If Sentinels supplied its address, the URL is known to be right even if the server is down.
        """
        self._has_answered |= target.service is not None

    def record_connect(self, *, replica: bool) -> None:
        """Record a successful connect."""
        self._has_answered = self.was_connected = True
        self.had_primary |= not replica
        self._failed_at = self._timed_out_at = _NEVER

    def record_failed_connect(self, error: EchoMQError, began: float, options: ConnectorOptions) -> None:
        """Record the failure of a connect that started at `began`."""
        self._has_answered |= isinstance(error, NotReadyError)
        if self._has_answered:
            self.record_failure(began)
            if self._failed_at - began >= 0.9 * options.connect_s:  # timers may fire a little early
                self._timed_out_at = self._failed_at

    def may_be_wrong_address(self, options: ConnectorOptions) -> bool:
        """Return whether no server has ever answered, so that the address may be wrong and `patience` is ignored."""
        return options.patience is not None and not self._has_answered

    def connect_s(self, options: ConnectorOptions) -> float:
        """Return the timeout for the next connect.

        Once the server has been down for longer than `patience`, the timeout is short, so that calls fail quickly. Now
        and then a connect still gets the full timeout.
        """
        if not self.wait_s(options) and time.monotonic() - self._timed_out_at < _FULL_CONNECT_EVERY_S:
            return min(_BRIEF_CONNECT_S, options.connect_s)
        return options.connect_s

    def not_sent(self, text: str, cause: EchoMQError | None) -> EchoMQError:
        """Build the error for a call that got no connection. `cause` is why the last connect failed."""
        error: EchoMQError
        if not self.was_connected or (isinstance(cause, ReplicaError) and not self.had_primary):
            error = ConnectError(text)
        else:
            if lasted := self.lasted_s():
                since = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time.time() - lasted))
                text = f"{text}; the server has been unavailable since {since} ({lasted:.1f} s)"
            error = DisconnectedError(text, sent=False)
        error.__cause__ = cause
        return error
