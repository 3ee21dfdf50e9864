"""Decides which outbox rows may go to an app's server, and whether that server is fit to take them (protocol §14)."""

from __future__ import annotations

import socket
import time
import zlib
from collections.abc import Callable, Iterable
from typing import Final

from echomq.app.app import App
from echomq.app.client.planned import Send
from echomq.app.inspect.server_memory import memory_of
from echomq.integrations.outbox_checks import is_local, is_test
from echomq.protocol.call import Plan
from echomq.wire.handshake import ServerRefusedError
from echomq.wire.server_warnings import eviction_refusal

_TEST: Final = "test"
_POLICY_TRUSTED_S: Final = 5.0


class Destination:
    """The server of one outbox. `import_job` tries to define the named job, as a worker would for an unknown one."""

    def __init__(self, mq: App, import_job: Callable[[str], None] | None) -> None:
        self._mq = mq
        self._import_job = import_job
        self._trusted_until: dict[str, float] = {}
        """For each queue, until when its server counts as one that doesn't evict."""

    def mark(self) -> str:
        """Return what a row stores to name this server. It needs no connection, since rows are added in outages too."""
        if is_test(self._mq):
            return _TEST
        server = self._mq.backend.connections.server
        is_on_this_host = server.target is None or is_local(server.target.path or server.target.host)
        place = f"{socket.gethostname()} {server.place()}" if is_on_this_host else server.place()
        return f"{zlib.crc32(place.encode(errors='surrogateescape')):08x}"

    def refusal(self, job: Send, mark: str) -> str | None:
        """Return why a row that others have left is not for the server with this `mark`, or None if it is."""
        added_for = job.options.added_for
        if added_for == mark:
            return None
        if _TEST in (added_for, mark):
            return "a test sends only rows that a test has added, and no other process sends those"
        # A server can move, or have several addresses. So a row also belongs to an app that knows its job.
        if added_for is None or self._knows(job.name):
            return None
        return (
            "they were added for another server, and this app doesn't know that job; if the server has moved, call "
            "flush() in a process that knows the job"
        )

    def _knows(self, name: str) -> bool:
        if self._import_job is not None:
            self._import_job(name)
        return self._mq.names.get(name) is not None or name in self._mq.internal_remotes

    def check_eviction(self, queues: Iterable[str]) -> Plan[None] | None:
        """Return a plan that raises if the server of a queue evicts waiting jobs, or None if there is no need to ask.

        The connector's own check is not enough. It exempts workers, and doesn't notice a later change.
        """
        now = time.monotonic()
        doubtful = [queue for queue in queues if self._trusted_until.get(queue, 0) <= now]
        target = self._mq.backend.connections.server.target
        if not doubtful or target is None or target.allows_eviction:
            return None

        def ask() -> Plan[None]:
            for memory in (yield from memory_of(doubtful)):
                if refusal := eviction_refusal(target, memory):
                    raise ServerRefusedError(refusal)
            self._trusted_until |= dict.fromkeys(doubtful, now + _POLICY_TRUSTED_S)

        return ask()
