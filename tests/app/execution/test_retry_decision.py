"""The hint at a backoff whose milliseconds look like seconds."""

from __future__ import annotations

import logging
from datetime import timedelta

import pytest

from echomq import EchoMQ, Exponential, Fixed, Jitter
from support.apps import burst
from support.servers import Server


def test_worker_logs_a_hint_when_backoff_milliseconds_look_like_seconds(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    for name, backoff in {"a": Fixed(30), "b": Jitter(Exponential(2, 600)), "c": Fixed(0), "d": Fixed(100)}.items():
        mq.job(name=name, backoff=backoff)(lambda: None)
    with caplog.at_level(logging.INFO, "echomq.worker"):
        burst(mq)
    assert [line.split()[1] for line in caplog.messages if "if you meant seconds" in line] == ["a", "b"]
    assert "30_000" in caplog.text


def test_short_backoff_in_seconds_gets_no_hint(server: Server, queue: str, caplog: pytest.LogCaptureFixture) -> None:
    with EchoMQ(server.url, default_queue=queue, backoff=0.05) as mq:
        for name, backoff in {"a": None, "b": 0.02, "c": timedelta(milliseconds=30), "d": Fixed(50)}.items():
            mq.job(name=name, **({} if backoff is None else {"backoff": backoff}))(lambda: None)
        with caplog.at_level(logging.INFO, "echomq.worker"):
            burst(mq)
    assert [line.split()[1] for line in caplog.messages if "if you meant seconds" in line] == ["d"]
