"""What a burst worker says when it ends."""

from __future__ import annotations

import logging

import pytest

from echomq import EchoMQ, mint
from echomq.protocol.verbs import jobs
from support.apps import burst


def test_burst_summary_uses_the_singular_for_one_job_that_did_not_run(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture
) -> None:
    mq.job(name="greet")(lambda: None).enqueue()
    mq.run(jobs.enqueue(mq.default_queue, mint(), b"no envelope"))
    with caplog.at_level(logging.INFO, "echomq"):
        burst(mq)
    assert "1 job was run, 1 was postponed or died without running" in caplog.text
