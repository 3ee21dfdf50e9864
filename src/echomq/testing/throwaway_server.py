"""A real server for tests, in a temporary directory that is removed when it stops."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self
from urllib.parse import quote
from weakref import WeakKeyDictionary, finalize

from echomq.app.app import App
from echomq.identity.errors import InvalidInputError
from echomq.protocol.verbs.for_tests import delete_queues, unfence
from echomq.wire.connector_options import FENCE

if TYPE_CHECKING:
    from echomq.app.client.connections import Connections
    from echomq.wire.embedded import EmbeddedSource


class Throwaway:
    """A private, empty embedded server: `with Throwaway() as server: ... server.url`.

    It is the same bundled server that `EchoMQ()` starts, but doesn't wait for the disk. If this process is killed, the
    server exits within ten seconds but leaves its temporary directory behind. Raises `EmbeddedServerError` if it cannot
    start.
    """

    __test__ = False

    def __init__(self) -> None:
        self._url = ""
        self._end: finalize[..., Throwaway] | None = None
        self._connections: WeakKeyDictionary[App, Connections] = WeakKeyDictionary()
        self._tests = set[object]()

    def __repr__(self) -> str:
        return f"<throwaway server at {self._url or 'no address (not running)'}>"

    @property
    def url(self) -> str:
        """The server's URL. Raises `InvalidInputError` if it is not running."""
        if not self._url:
            raise InvalidInputError(
                "the throwaway server is not running: read its URL inside `with Throwaway() as server:`"
            )
        return self._url

    def start(self) -> Self:
        """Start the server and wait until it answers. It runs until `stop`, or until this process exits."""
        from echomq.wire.embedded import EmbeddedSource

        if self._url:
            raise InvalidInputError(f"{self!r} is already running")
        home = Path(tempfile.mkdtemp(prefix="echomq-test-"))
        source = EmbeddedSource(home, durable=False)
        try:
            path = source.prepare().path
        except BaseException:
            _stop_and_remove(source, home, os.getpid())
            raise
        self._url = f"unix://{quote(path or '')}"
        self._end = finalize(self, _stop_and_remove, source, home, os.getpid())
        return self

    def stop(self) -> None:
        """Stop the server and remove its directory. Does nothing on a second call or in a forked child."""
        self._url = ""
        if self._end is not None:
            for connections in self._connections.values():
                connections.close_everywhere()
            self._connections.clear()
            self._end()

    def empty(self, *, fence: str = FENCE) -> None:
        """Delete all queues and the fence, so that an app with a different fence can use the server next."""
        from echomq.wire import connect

        with connect(self.url, fence=fence) as conn:
            conn.run(delete_queues())
            conn.run(unfence())

    def enter(self, test: object) -> bool:
        """Register a test. Return whether it is the only one, and so has all queues to itself."""
        self._tests.add(test)
        return len(self._tests) == 1

    def leave(self, test: object, *, fence: str) -> None:
        """Unregister a test, and empty the server if it was the last."""
        self._tests.discard(test)
        if not self._tests and self._url:
            self.empty(fence=fence)

    def connections(self, mq: App) -> Connections:
        """Return the app's connections to this server. They are reused, so a long-lived loop connects only once."""
        if (known := self._connections.get(mq)) is None:
            known = self._connections[mq] = mq.backend.connections.for_tests(self.url)
        return known

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()


def _stop_and_remove(source: EmbeddedSource, home: Path, pid: int) -> None:
    from echomq.wire.embedded.removal import stop_and_remove

    if os.getpid() != pid:
        return  # a forked child does not own the server
    source.release()
    stop_and_remove(home)
