"""Fixtures that run the suite in-process against the shared test server."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from conformance.limits import lift_limits
from echomq.conformance.server_under_test import ServerUnderTest
from support.servers import Server


@pytest.fixture(autouse=True)
def patient_suite(monkeypatch: pytest.MonkeyPatch) -> None:
    """A test that is about one of the suite's limits shortens it again."""
    lift_limits(monkeypatch)


@pytest.fixture
def target(server: Server) -> Iterator[ServerUnderTest]:
    """The shared server under test."""
    with ServerUnderTest(server.url) as opened:
        yield opened
