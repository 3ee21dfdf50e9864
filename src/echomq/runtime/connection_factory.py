"""Opens connections for the runtime. Each loop has its own connection, so that loops don't delay each other."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field

from echomq.wire import AsyncConnector, Connector, Source, Wire, aconnect, connect
from echomq.wire.connector_options import FENCE, TIMEOUT_S
from echomq.wire.url import redacted


@dataclass(frozen=True, slots=True)
class ConnectionFactory:
    """A server's address and connection options.

    `where` is a URL, a function that returns a fresh `Source` per connector, or None for the embedded server. `wire`
    selects scripts, native commands or detection (protocol §5); None uses the URL's choice, which defaults to scripts.
    """

    where: str | Callable[[], Source] | None = None
    fence: str = FENCE
    timeout: float = TIMEOUT_S
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    wire: Wire | None = None

    def __repr__(self) -> str:
        where = redacted(self.where) if isinstance(self.where, str) else self.where
        return f"ConnectionFactory({where=}, fence={self.fence!r}, timeout={self.timeout!r}, wire={self.wire!r})"

    def _source(self) -> str | Source | None:
        return self.where() if callable(self.where) else self.where

    async def aconnect(self, role: str, *, lease_node: bool = False) -> AsyncConnector:
        """Open an async connector. `role` appears in the server's CLIENT LIST."""
        return await aconnect(
            self._source(),
            fence=self.fence,
            timeout=self.timeout,
            tls=self.tls,
            wire=self.wire,
            primary_only=True,
            name=_client_name(role),
            lease_node=lease_node,
        )

    def connect(self, role: str) -> Connector:
        """Open a blocking connector for a dedicated thread. Its calls time out after `timeout` seconds."""
        return connect(
            self._source(),
            fence=self.fence,
            timeout=self.timeout,
            tls=self.tls,
            wire=self.wire,
            primary_only=True,
            name=_client_name(role),
            lease_node=False,
            call_timeout=self.timeout,
        )


def _client_name(role: str) -> str:
    """Replace the characters that CLIENT SETNAME rejects."""
    return "".join(char if "!" <= char <= "~" else "_" for char in role)
