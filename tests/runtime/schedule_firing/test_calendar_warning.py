"""A calendar does not run out in silence."""

from __future__ import annotations

import pytest

from echomq import EchoMQ
from support.servers import Server


def test_warning_is_logged_before_the_exclusion_calendar_runs_out(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    mq = EchoMQ()
    job = mq.job(name="work")(lambda: None)
    with mq.testing(server.url):
        job.cron("@daily", name="n", exclude=lambda day: day.day == 13).register()
        for days, warnings in ((500, 0), (225, 1)):
            mq.clock.advance(days=days)
            mq.drain_blocking()
            assert caplog.text.count("register the schedule again") == warnings
