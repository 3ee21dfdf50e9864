"""Connector options, with their defaults and validation."""

from __future__ import annotations

import os
import ssl
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, TypeAlias, TypedDict

from echomq.identity.errors import InvalidInputError
from echomq.protocol.backoff import Exponential, Jitter
from echomq.protocol.validation import integer
from echomq.wire.native_or_script import Wire, check_wire
from echomq.wire.server_choice import FixedSource, Source
from echomq.wire.sockets import CONNECT_TIMEOUT_S

FENCE: Final = "echomq:4.0.0"
"""The version string that our deployments store on the server (protocol §11)."""

TIMEOUT_S: Final = 5.0
CALL_TIMEOUT_S: Final = 5.0
MAX_PENDING: Final = 10_000


RECONNECT: Final = Jitter(Exponential(base=50, cap=500))
"""The reconnect delay in milliseconds, by the number of consecutive failures."""


class DefaultTimeout(Enum):
    """Sentinel for a timeout that was not given."""

    DEFAULT = "default"


DEFAULT: Final = DefaultTimeout.DEFAULT
"""The sentinel for a timeout that was not given. As a module-level name, it saves an attribute lookup per call."""

Timeout: TypeAlias = float | DefaultTimeout | None
"""Seconds to wait for a reply, None for no limit, or `DEFAULT` for the connector's `call_timeout`."""


def _default_name() -> str:
    return f"python-{os.getpid()}"


class ConnectorOptionsDict(TypedDict, total=False):
    """The fields of `ConnectorOptions` as keyword arguments."""

    fence: str
    max_pending: int
    timeout: float
    connect_timeout: float | None
    call_timeout: float
    patience: float | None
    primary_only: bool
    replicas: int | None
    replica_patience: float | None
    name: str
    lease_node: bool
    tls: ssl.SSLContext | None
    wire: Wire | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectorOptions:
    """Options for `connect` and `aconnect`. An invalid value raises `InvalidInputError`.

    Args:
        fence: The version string that the deployment must have (protocol §11).
        timeout: Seconds that each call waits for a server that is down, loading or busy.
        patience: Like `timeout`, which it replaces, but counted from when the server went down, so that later calls
            fail after one try. It does not apply until a server has answered once.
        connect_timeout: Seconds of silence after which a connect fails. Default: the URL's, else `timeout` if you
            change that, else 2.
        call_timeout: Seconds of silence after which a connection with an unanswered call is dropped. Default: the
            URL's, else 5.
        primary_only: Refuse a replica from the start, instead of from the first write.
        replicas: A write waits for all replicas that keep up, and for at least this many. With 0, it waits for none.
            Default: the URL's.
        replica_patience: Seconds to wait for the replicas once they fall behind. Default: `patience`, else `timeout`.
        max_pending: The number of unanswered calls above which the connector refuses new ones.
        name: Shown by CLIENT LIST after `echomq:`. Default: `python-` and the process id.
        lease_node: Whether to lease the minter's node from the server.
        tls: Your own context, which overrides the URL's TLS options.
        wire: 4 runs scripts; 6 sends native commands and refuses a server without them; `"auto"` checks on every
            connect and uses the commands the server has (protocol §5). Default: the URL's `wire`, or else 4.
    """

    fence: str = FENCE
    max_pending: int = MAX_PENDING
    timeout: float = TIMEOUT_S
    call_timeout: float = CALL_TIMEOUT_S
    name: str = field(default_factory=_default_name)
    lease_node: bool = True
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    wire: Wire | None = None
    connect_timeout: float | None = None
    patience: float | None = None
    primary_only: bool = False
    replicas: int | None = None
    replica_patience: float | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.fence, str) or not self.fence:
            raise InvalidInputError(f"fence must be a non-empty string such as {FENCE!r}, not {self.fence!r}")
        if not isinstance(self.max_pending, int) or isinstance(self.max_pending, bool) or self.max_pending < 1:
            raise InvalidInputError(f"max_pending must be an integer of at least 1, not {self.max_pending!r}")
        if self.replicas is not None:
            integer("replicas", self.replicas, least=0)
        for what in ("timeout", "call_timeout"):
            check_seconds(what, getattr(self, what))
        if self.connect_timeout is not None:
            check_seconds("connect_timeout", self.connect_timeout)
        for what in ("patience", "replica_patience"):
            if (seconds := getattr(self, what)) is not None:
                object.__setattr__(self, what, check_patience(seconds))
        if not isinstance(self.name, str) or not self.name or not all("!" <= char <= "~" for char in self.name):
            raise InvalidInputError(
                f"name must consist of printable ASCII characters without spaces, not {self.name!r}"
            )
        if self.wire is not None:
            object.__setattr__(self, "wire", check_wire(self.wire))

    def with_url_timeouts(self, source: Source) -> ConnectorOptions:
        """Return these options with the timeouts and `replicas` of the source's URL in place of the defaults."""
        if not isinstance(source, FixedSource):
            return replace(self, replicas=self.replicas or 0)  # the embedded server has none
        target, call_timeout = source.target, self.call_timeout
        if call_timeout == CALL_TIMEOUT_S:
            call_timeout = target.call_timeout or call_timeout
        return replace(
            self,
            connect_timeout=self.connect_timeout or target.connect_timeout,
            call_timeout=call_timeout,
            replicas=target.replicas if self.replicas is None else self.replicas,
        )

    @property
    def connect_s(self) -> float:
        """`connect_timeout`, or its default."""
        return self.connect_timeout or (CONNECT_TIMEOUT_S if self.timeout == TIMEOUT_S else self.timeout)

    @property
    def replica_wait_s(self) -> float:
        """`replica_patience`, or its default."""
        return next(seconds for seconds in (self.replica_patience, self.patience, self.timeout) if seconds is not None)

    @property
    def handshake_wait_s(self) -> float:
        """How long the handshake waits for a server that is not ready, such as one that is loading its data.

        This is 0 if `patience` is set, because the connector then does the waiting by connecting again.
        """
        return self.timeout if self.patience is None else 0.0

    @property
    def longest_call_s(self) -> float:
        """The longest a call can take: waiting for the server to come back, connecting, and waiting for the reply."""
        return (self.timeout if self.patience is None else self.patience) + self.connect_s + self.call_timeout

    def own_limit_s(self, seconds: float | None) -> float:
        """Return the limit that a call's timeout, `seconds`, puts on the time spent retrying the call.

        Only a custom timeout limits retries. For the default timeout or None, the result is infinity.
        """
        return float("inf") if seconds is None or seconds == self.call_timeout else seconds

    def seconds(self, timeout: Timeout) -> float | None:
        """Return `timeout` in seconds, using `call_timeout` as the default."""
        if timeout is DEFAULT:
            return self.call_timeout
        return None if timeout is None else check_seconds("timeout", timeout)


def check_patience(value: object) -> float:
    if value == float("inf"):
        return 1e8  # use three years instead, because locks and timers don't accept infinity
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 <= value < 1e9:
        raise InvalidInputError(
            f"patience must be a number of seconds, 0 or more, as in patience=10, not {value!r:.200}"
        )
    return float(value)


def check_seconds(what: str, value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 < value < 1e9:
        raise InvalidInputError(f"{what} must be a number of seconds above 0, not {value!r}")
    return float(value)
