"""Keeps every app off its own server during Django's tests, as Django replaces the databases and the mail.

A worker on that server would run a test's jobs on the real database. `helpers/django_test_environment.py` notices when
the tests begin and end, so a send checks nothing.
"""

from __future__ import annotations

import atexit
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar
from weakref import WeakKeyDictionary
lazy from multiprocessing.util import register_after_fork
lazy from tempfile import gettempdir

from echomq.app.client.backend import Backend, new_test_prefix
from echomq.app.client.connections import Connections
from echomq.helpers.django_test_environment import watch
from echomq.helpers.inheritance import pass_to_children
from echomq.helpers.loaded_modules import loaded
from echomq.protocol.errors import WireError
from echomq.wire.server_choice import ENV_TEST_URL
lazy from echomq.protocol.verbs.for_tests import delete_queues

T = TypeVar("T")


class _TestRun:
    """One process's run of the tests. Apps that name the same server share the server that replaces it."""

    def __init__(self, inherited: Mapping[object, str] = frozendict()) -> None:
        self._pid = os.getpid()
        self._prefixes = dict(inherited)
        """For each server that is replaced, the prefix that identifies its replacement, which may be the parent's."""
        self._replacements: dict[object, tuple[Connections, str]] = {}
        self._cleanup = ExitStack()
        # A process of `--parallel` has its own database, so it needs its own jobs. It never tears the environment
        # down, and `multiprocessing` discards the exit hooks that a hook of `os.fork` registers.
        register_after_fork(self, _TestRun._after_fork)
        atexit.register(self.close)

    def _after_fork(self) -> None:
        if os.getpid() != self._pid:  # the fork server's children get here too, after they have joined a run
            _on_change(_run is not None)

    def __reduce__(self) -> tuple[object, ...]:
        return _join_parents_run, (self._prefixes,)

    def ahead_ms(self) -> int:
        """Return 0, because only `mq.testing()` has a clock that can be advanced."""
        return 0

    def replacement_of(self, own: Connections) -> tuple[Connections, str]:
        """Return the connections that replace an app's own, and the prefix of its queues. Nothing connects yet."""
        server = repr(own), own.fence, own.wire
        if server not in self._replacements:
            self._replacements[server] = self._new_replacement(own, server)
        return self._replacements[server]

    def _new_replacement(self, own: Connections, server: object) -> tuple[Connections, str]:
        cleanup = ExitStack() if server in self._prefixes else self._cleanup  # the parent removes what it has made
        prefix = self._prefixes.setdefault(server, new_test_prefix())
        if url := os.environ.get(ENV_TEST_URL):
            connections = own.for_tests(url)
            cleanup.callback(_delete_queues, connections, prefix)
            return connections, prefix
        home = Path(gettempdir(), f"echomq-{prefix.removesuffix(':')}")
        connections = own.for_tests(home)
        cleanup.callback(_remove_server, connections, home)
        return connections, ""

    def close(self) -> None:
        """Remove the run's servers and queues, unless this is a forked child, which doesn't own them."""
        if os.getpid() == self._pid:
            self._cleanup.close()


_run: _TestRun | None = None
_apps: Final[WeakKeyDictionary[object, Callable[..., object]]] = WeakKeyDictionary()


def on_test_run(app: T, renew_backend: Callable[[T], object]) -> None:
    """Register `renew_backend(app)` to be called now, and whenever Django's tests begin or end."""
    _apps[app] = renew_backend
    if loaded("django") is not None:
        watch(_on_change)
    renew_backend(app)


def backend_for(chosen: Backend) -> Backend:
    """Return `chosen`, or during Django's tests its replacement, unless it is a test's or `use_server` gave its URL."""
    url, _ = chosen.server_override or (None, None)
    if _run is None or chosen.test is not None or url is not None:
        return chosen
    connections, prefix = _run.replacement_of(chosen.connections)
    return replace(chosen, connections=connections, test_prefix=prefix, test=_run)


def _join_parents_run(prefixes: Mapping[object, str]) -> _TestRun | None:
    """Share the servers of the parent's tests. A process of `--parallel` then sets up tests and servers of its own."""
    _on_change(True, prefixes)
    return _run


def _on_change(is_testing: bool, inherited: Mapping[object, str] = frozendict()) -> None:
    global _run
    ended, _run = _run, _TestRun(inherited) if is_testing else None
    pass_to_children("Django's tests", _run)
    for app, renew_backend in tuple(_apps.items()):
        renew_backend(app)
    if ended is not None:
        ended.close()


def _delete_queues(connections: Connections, prefix: str) -> None:
    with suppress(WireError):  # tests that send nothing pass without that server
        connections.blocking().run(delete_queues(prefix))
    connections.close_everywhere()


def _remove_server(connections: Connections, home: Path) -> None:
    connections.close_everywhere()
    if home.exists():
        from echomq.wire.embedded.removal import stop_and_remove  # its package can't be imported on Windows

        stop_and_remove(home)
