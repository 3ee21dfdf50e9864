"""The real server that ships with the package. It starts on first use and stops soon after its last user leaves."""

from __future__ import annotations

from echomq._system import system
from echomq.protocol.errors import EmbeddedServerError

if not system.HAS_UNIX_SOCKETS:
    raise EmbeddedServerError(
        "embedded server: not available on Windows, so `echomq demo` and `echomq server` need WSL. For everything "
        "else, start a server in WSL or Docker (docker run -p 127.0.0.1:6379:6379 valkey/valkey), and set ECHOMQ_URL "
        "to valkey://127.0.0.1:6379. For tests, set ECHOMQ_TEST_URL to that URL, or use mq.testing(url)"
    )

from echomq.wire.embedded.folder import find_home
from echomq.wire.embedded.foreground import ServerStatus, serve, status
from echomq.wire.embedded.start_on_demand import EmbeddedSource

__all__ = ["EmbeddedSource", "ServerStatus", "find_home", "serve", "status"]
