"""Fixtures for the tests of job functions."""

from __future__ import annotations

import pytest


@pytest.fixture
def patient_unwinding(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a coroutine that a timeout or a stop has cancelled finish its hooks, which usually have one second."""
    monkeypatch.setattr("echomq.worker.execution.timeouts.UNWIND_S", 3_600)
    monkeypatch.setattr("echomq.runtime.consumer.shutdown.CANCEL_S", 3_600)
