"""Fixtures that test the native module against protocol §5 on every kind of server installed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.call_runner import Scene
from support.native import NativeRunner, Pair
from support.requirements import each_server, require_module
from support.servers import Kind, Server


@pytest.fixture(scope="session", params=each_server(), ids=str)
def kind(request: pytest.FixtureRequest) -> Kind:
    """Each kind of server in turn."""
    require_module()
    chosen: Kind = request.param
    return chosen


@pytest.fixture(scope="session")
def server(kind: Kind) -> Iterator[Server]:
    """A server with the module, shared; each test finds it empty."""
    with Server(kind, module=True) as running:
        yield running


@pytest.fixture
def scene(server: Server, queue: str) -> Iterator[Scene]:
    """The test's own queue, driven by native commands."""
    with server.client() as client:
        yield Scene(NativeRunner(client), queue)


@pytest.fixture
def pair(server: Server, queue: str) -> Iterator[Pair]:
    """Two queues of the test's own: one for commands, one for scripts."""
    with server.client() as client:
        yield Pair(client, queue)
