"""A job that says nothing about retries outlasts an hour's outage; one that says half keeps the short other half."""

from __future__ import annotations

import random
from typing import Any

import pytest

from echomq import EchoMQ, Fixed, mint
from echomq.app.execution.retry_decision import outcome_of_error
from echomq.app.payload.encoding import decode
from echomq.runtime import Claimed, Retry


def delays(of_job: dict[str, Any], of_send: dict[str, Any]) -> list[int]:
    """The delays of a job that always fails, until it is dead."""
    job = EchoMQ().job(name="work", **of_job)(lambda: None)
    payload = job.options(**of_send).s().payload
    out: list[int] = []
    while True:
        outcome = outcome_of_error(OSError(), job, Claimed(mint(), payload, 1, len(out), 0), decode(payload))
        assert isinstance(outcome, Retry)
        if len(out) + 1 == outcome.max_attempts:
            return out
        out.append(outcome.delay_ms or 0)


def test_default_retry_delays_add_up_to_at_least_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(random, "randint", min)
    shortest = delays({}, {})
    assert shortest[:3] == [1_000, 2_000, 4_000]
    assert sum(shortest) >= 3_600_000


def test_default_retry_delays_have_jitter() -> None:
    assert delays({}, {}) != delays({}, {})


@pytest.mark.parametrize(
    ("of_job", "of_send", "expected"),
    [
        ({"max_attempts": 13}, {}, [1_000] * 12),
        ({}, {"max_attempts": 4}, [1_000] * 3),
        ({"backoff": Fixed(5)}, {}, [5, 5]),
        ({"backoff": Fixed(5)}, {"max_attempts": 4}, [5, 5, 5]),
    ],
)
def test_backoff_alone_implies_three_attempts_and_max_attempts_alone_a_one_second_backoff(
    of_job: dict[str, Any], of_send: dict[str, Any], expected: list[int]
) -> None:
    assert delays(of_job, of_send) == expected
