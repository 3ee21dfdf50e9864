"""Every test of the runtime has a scene: a queue of its own on the shared server."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.consumer_scene import ConsumerScene
from support.servers import Server


@pytest.fixture
def scene(server: Server, queue: str) -> Iterator[ConsumerScene]:
    with ConsumerScene(server, queue) as each:
        yield each


@pytest.fixture
def no_early_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stops the renewal that follows a claim by a quarter of a second, for tests that renew or end a lease by hand."""
    monkeypatch.setattr("echomq.runtime.lease_keeper.MARK_S", 3_600.0)


@pytest.fixture
def no_timed_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stops the heartbeat and the BLPOP from being repeated every five seconds, for tests that count commands."""
    monkeypatch.setattr("echomq.runtime.heartbeat.HEARTBEAT_S", 3_600.0)
    monkeypatch.setattr("echomq.runtime.wakes.listener.BLOCK_S", 3_600)
