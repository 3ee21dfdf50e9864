"""The hint at a backoff whose milliseconds look like seconds."""

from __future__ import annotations

import logging

import pytest

from echomq import EchoMQ, Exponential, Fixed, Jitter
from support.apps import burst


def test_worker_logs_a_hint_when_backoff_milliseconds_look_like_seconds(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    for name, backoff in {"a": Fixed(30), "b": Jitter(Exponential(2, 600)), "c": Fixed(0), "d": Fixed(100)}.items():
        mq.job(name=name, backoff=backoff)(lambda: None)
    with caplog.at_level(logging.INFO, "echomq.worker"):
        burst(mq)
    assert [line.split()[1] for line in caplog.messages if "if you meant seconds" in line] == ["a", "b"]
    assert "30_000" in caplog.text
