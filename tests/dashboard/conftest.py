"""What all tests of the dashboard need."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

import pytest

from echomq import EchoMQ
from support.browser import shared_browser
from support.servers import Server, wait_until


@pytest.fixture(scope="session")
def browser_runner() -> Iterator[asyncio.Runner]:
    """One Chromium for all tests. Those that have this fixture run on its loop."""
    with shared_browser() as runner:
        yield runner


@pytest.fixture
def short_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine readings are slow, and would be kept for a minute."""
    monkeypatch.setattr("echomq.dashboard.read_cache._MAX_FRESH_S", 0.5)


@pytest.fixture
def server_url() -> Iterator[str]:
    """Not the fixture `server`, so that tests in the browser are not repeated for every kind of server."""
    with Server() as running:
        yield running.url


@pytest.fixture(autouse=True)
def no_reading_outlives_its_app(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would reopen the app's connection, and go on using the server during the next test."""
    leave, earlier = EchoMQ.__exit__, set(threading.enumerate())

    def reading() -> bool:
        names = ("echomq-dashboard", "(process_request_thread)")
        return any(each.name.endswith(names) for each in set(threading.enumerate()) - earlier)

    def wait_and_leave(mq: EchoMQ, *error: None) -> None:
        try:
            wait_until(lambda: not reading(), what="the end of the dashboard's threads")
        finally:
            leave(mq, *error)

    monkeypatch.setattr(EchoMQ, "__exit__", wait_and_leave)
