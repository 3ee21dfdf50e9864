"""A job that says nothing about retries outlasts an hour's outage, and each option keeps the other's default."""

from __future__ import annotations

import copy
import random
import re
from datetime import timedelta
from typing import Any

import pytest

from echomq import EchoMQ, Exponential, Fixed, Jitter, current_job, mint
from echomq.app.payload.encoding import decode
from echomq.errors import JobDefinitionError
from echomq.runtime import Claimed, Retry
from echomq.times.milliseconds import MS
from echomq.worker.execution.retry_decision import outcome_of_error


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
        ({"max_attempts": 4}, {}, [1_000, 2_000, 4_000]),
        ({}, {"max_attempts": 4}, [1_000, 2_000, 4_000]),
        ({"max_attempts": 15}, {}, [*(1_000 * 2**n for n in range(12)), 3_600_000, 3_600_000]),
        ({"backoff": 5}, {}, [5_000] * 12),
        ({"backoff": Fixed(5 * MS)}, {}, [5] * 12),
        ({"backoff": Fixed(5 * MS)}, {"max_attempts": 4}, [5, 5, 5]),
        ({"backoff": Exponential(MS, 4 * MS), "max_attempts": 5}, {}, [1, 2, 4, 4]),
        ({"backoff": lambda failures: failures * MS}, {}, [*range(1, 13)]),
        ({"backoff": Fixed(0)}, {}, [0] * 12),
        ({"backoff": Jitter(lambda _: 0)}, {}, [0] * 12),
        ({"backoff": [5]}, {}, [5_000, 5_000]),
        ({"backoff": [1, 2, 3]}, {}, [1_000, 2_000, 3_000]),
    ],
)
def test_max_attempts_and_backoff_each_keep_their_default_when_the_other_is_set(
    of_job: dict[str, Any], of_send: dict[str, Any], expected: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(random, "randint", min)
    assert delays(of_job, of_send) == expected


@pytest.mark.parametrize(
    ("backoff", "line"),
    [
        (Fixed(30), "Fixed(timedelta(milliseconds=30))"),
        (copy.deepcopy(Fixed(30)), "Fixed(timedelta(milliseconds=30))"),
        (Exponential(2, 60), "Exponential(timedelta(milliseconds=2), timedelta(milliseconds=60))"),
        (Exponential(timedelta(seconds=1), 9_000), "Exponential(timedelta(seconds=1), timedelta(milliseconds=9000))"),
        (Jitter(Jitter(Fixed(30))), "Fixed(timedelta(milliseconds=30))"),
        (lambda failures: 30 * failures, "return timedelta(milliseconds=...)"),
        (Jitter(lambda failures: 0.5), "return timedelta(milliseconds=...)"),
    ],
)
def test_plain_number_in_a_policy_is_refused_with_the_line_to_write(backoff, line: str) -> None:
    for define in (EchoMQ, EchoMQ().job):
        with pytest.raises(JobDefinitionError, match=re.escape(f"write `{line}`, or") + r".*timedelta\(seconds="):
            define(backoff=backoff)


def test_function_that_returns_a_number_only_later_gets_the_default_delay(monkeypatch, caplog) -> None:
    monkeypatch.setattr(random, "randint", min)
    assert delays({"backoff": lambda failures: [0, 30, 5 * MS][failures - 1], "max_attempts": 4}, {}) == [0, 2_000, 5]
    assert caplog.text.count("write `return timedelta(milliseconds=...)`") == 1


def test_function_that_needs_a_running_job_is_accepted() -> None:
    mq, asked = EchoMQ(), []

    @mq.job(name="work", max_attempts=2, backoff=lambda _: asked.append(current_job().name) or MS)
    def work() -> None:
        raise OSError

    with mq.eager():
        work.enqueue()
    assert asked == ["work"]
