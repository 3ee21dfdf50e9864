"""The server that the suite runs against, its connections, and a queue prefix unique to the run."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Self, TypeVar, Unpack

from echomq.conformance.counting_relay import CountingRelay
from echomq.conformance.errors import NotSupportedError
from echomq.conformance.permissions import skip_if_denied
from echomq.conformance.time_limit import TimeLimit, run_within
from echomq.identity.minter import Minter
from echomq.protocol.call import Arg, Reply
from echomq.protocol.cluster_nodes import primaries
from echomq.protocol.errors import UNKNOWN, EchoMQError, ServerError, refusal_of
from echomq.protocol.replies import as_list, as_text
from echomq.protocol.scanning import scan_page
from echomq.runtime import ConnectionFactory
from echomq.wire import FENCE, Connector, Source, connect
from echomq.wire.connector_options import TIMEOUT_S, ConnectorOptionsDict
from echomq.wire.resp import raw
from echomq.wire.server_choice import resolve
from echomq.wire.server_warnings import acl_advice

T = TypeVar("T")

PATIENCE_S = 2.0
CALL_TIMEOUT_S = 10.0
"""The timeout for each call, so that a script that never finishes is reported instead of hanging the suite."""


class ServerUnderTest:
    """One server or cluster on one wire version. `where` is a URL, a source, or None for the embedded server."""

    def __init__(self, where: str | Source | None = None, **options: Unpack[ConnectorOptionsDict]) -> None:
        self._where = where
        self._options = options
        self.fence = options.get("fence", FENCE)
        self.minter = Minter()
        self.prefix = "conformance-" + self.minter.mint("RUN")
        self._conn = self.open(lease_node=True)
        self._lost = False
        self._thread_state = threading.local()

    @property
    def conn(self) -> Connector:
        """The main connection. Raises `TimeIsUpError` in a scenario that has run out of time."""
        if (limit := self._limit) is not None:
            limit.check()
        return self._conn

    @property
    def _limit(self) -> TimeLimit | None:
        limit: TimeLimit | None = getattr(self._thread_state, "limit", None)
        return limit

    def run_with_time_limit(self, seconds: float, act: Callable[[], None]) -> None:
        """Run `act` in its own thread for at most `seconds`. See `time_limit.run_within`."""
        limit = TimeLimit()

        def run_limited() -> None:
            self._thread_state.limit = limit
            act()

        run_within(limit, seconds, run_limited)

    def run_async(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in a new event loop, and cancel it if the scenario runs out of time."""
        return (self._limit or TimeLimit()).run_async(work)

    def advice(self) -> str:
        """Return the ACL command that grants this user everything a run needs."""
        return acl_advice(resolve(self._where).prepare())

    @property
    def wire(self) -> int:
        """The wire version in use."""
        return self.conn.wire or 4

    def open(self, through: Source | None = None, **options: Unpack[ConnectorOptionsDict]) -> Connector:
        """Open another connection, directly or `through` a relay. The caller closes it."""
        settings: ConnectorOptionsDict = {
            "name": self.prefix,
            "lease_node": False,
            "call_timeout": CALL_TIMEOUT_S,
            "patience": PATIENCE_S,
            **self._options,
            **options,
        }
        return connect(through or self._where, **settings)

    def relayed(self) -> tuple[CountingRelay, Connector]:
        """Open a connection through a relay that counts round trips. The caller closes it."""
        relay = CountingRelay(self._where, self._options.get("tls"))
        return relay, self.open(relay, tls=None)

    def connection_factory(self) -> ConnectionFactory:
        """Return a factory that connects a consumer to this server."""
        where, settings = self._where, self._options
        return ConnectionFactory(
            where if where is None or isinstance(where, str) else lambda: where,
            fence=self.fence,
            timeout=settings.get("timeout", TIMEOUT_S),
            tls=settings.get("tls"),
            wire=settings.get("wire"),
        )

    def execute_all(self, commands: list[tuple[Arg, ...]]) -> list[Reply]:
        """Run plain commands in one round trip. Return their replies, or raise the first error."""
        replies: list[Reply] = []
        with skip_if_denied():
            for outcome in self.conn.run_many([raw(*command) for command in commands]):
                if isinstance(outcome, Exception):
                    raise outcome
                replies.append(outcome)
        return replies

    def primaries(self) -> tuple[str, ...]:
        """Return one key for each primary node, by which a command can be routed to that node."""
        return self.conn.run(primaries())

    def administer(self, home: str, *command: Arg) -> Any:
        """Run an administrative command on the primary that stores the key `home`.

        Ordinary clients need no such commands, so the scenario is skipped if the server lacks or denies the command.
        """
        try:
            with skip_if_denied():
                return self.conn.run(replace(raw(*command), home=home))
        except ServerError as error:
            if refusal_of(error) in UNKNOWN:
                raise NotSupportedError(f"this server does not support {command[0]!s} {command[1]!s}") from error
            raise

    def has_command(self, command: str) -> bool:
        return all(any(as_list(self.administer(home, "COMMAND", "INFO", command))) for home in self.primaries())

    def server(self) -> str:
        """Return the server's name and version."""
        hello: Any = self.conn.run(raw("HELLO", 3))
        return f"{as_text(hello[b'server'])} {as_text(hello[b'version'])}"

    def scan(self, prefix: str) -> list[str]:
        """Return every key that starts with `prefix`, which must not contain glob characters."""
        found: dict[str, None] = {}
        for home in self.primaries():
            cursor = b""
            while cursor != b"0":
                cursor, keys = self.conn.run(scan_page("scan", cursor or b"0", prefix + "*", home=home))
                found.update((key.decode("utf-8", "surrogateescape"), None) for key in keys)
        return list(found)

    def delete(self, keys: list[str]) -> None:
        """Delete keys in small batches, so as not to block the server, and queue by queue, as a cluster requires.

        If a deletion is refused, the error is raised after the other keys are deleted.
        """
        by_tag: dict[str, list[bytes]] = {}
        for key in keys:
            by_tag.setdefault(key.partition("}")[0], []).append(key.encode("utf-8", "surrogateescape"))
        refusal: ServerError | None = None
        for queue_keys in by_tag.values():
            for start in range(0, len(queue_keys), 1_000):
                try:
                    self.conn.execute("UNLINK", *queue_keys[start : start + 1_000])
                except ServerError as error:
                    refusal = refusal or error
        if refusal is not None:
            raise refusal

    def alive(self) -> bool:
        """Return whether the server still answers. After one failure it is not asked again."""
        if not self._lost:
            try:
                self._conn.execute("PING")
            except EchoMQError:
                self._lost = True
        return not self._lost

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._conn.close()
