"""Finds the set-ups in which an outbox's rows would never reach the app's workers, whatever the database library.

Tests are exempt, because they have a server of their own, and often a database of their own too.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable
from typing import Final

from echomq.app.app import App
from echomq.identity.errors import InvalidInputError
from echomq.wire.daemon_threads import start_call
from echomq.wire.server_choice import ENV_EMBEDDED, ENV_URL

log: Final = logging.getLogger("echomq.outbox")

_TIMEOUT_S: Final = 5.0


def is_test(mq: App) -> bool:
    """Return whether the app uses a test's server, or runs its jobs eagerly."""
    return mq.backend.test is not None or mq.backend.eager is not None


def is_local(host: str) -> bool:
    """Return whether a host name or a socket's path leads to the machine that uses it."""
    return host.startswith("/") or host in ("localhost", "127.0.0.1", "::1")


class SetUpChecks:
    """The checks of one outbox. `host` is PostgreSQL's host or socket folder, empty if unset, or None for SQLite."""

    def __init__(self, mq: App, host: str | None) -> None:
        self._mq = mq
        host = os.environ.get("PGHOST") if host == "" else host
        self._other_host = None if not host or is_local(host) or host == socket.gethostname() else host
        self._passed = set[object]()

    def check_server(self) -> None:
        """Refuse to move jobs from a shared database to a private server, as a process that lacks its URL would."""
        if self._other_host and not is_test(self._mq) and self._mq.backend.connections.server.lacks_url:
            raise InvalidInputError(
                f"the outbox's database is on {self._other_host}, but no server URL is in use, so its jobs would go to "
                f"a server that only this machine sees: set {ENV_URL}, or {ENV_EMBEDDED}=1 if all processes run here"
            )

    def differs_for_workers(self, key: object, ours: Callable[[], object], theirs: Callable[[], object]) -> bool:
        """Return whether a sender's connection certainly gives another answer than a worker's would.

        `theirs` must open a new connection with the outbox's settings. It runs in a new thread, which has no request or
        tenant. Unless the answers differ, neither is asked again for this `key`.
        """
        if key in self._passed or is_test(self._mq):
            return False
        answer = ours()
        try:
            if start_call(theirs).result(_TIMEOUT_S) != answer:
                return True
        except Exception as error:  # noqa: BLE001  (of any driver; a sender may be able to reach only a pooler)
            log.warning("could not check that workers will find the rows of this session: %s", type(error).__name__)
        self._passed.add(key)
        return False
