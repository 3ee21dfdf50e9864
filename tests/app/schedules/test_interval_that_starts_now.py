"""An interval whose `start` or `anchor` is now first runs after one interval, however the two clocks are rounded."""

from contextlib import nullcontext
from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ
from echomq.app.schedules import job_schedule
from support.frozen_clock import FrozenClock
from support.servers import chosen

MS, MONTH = timedelta(milliseconds=1), timedelta(days=30)
NOW_MS = 2_000_000_000_000
NOW = datetime.fromtimestamp(NOW_MS / 1_000, UTC)


@pytest.fixture(scope="module")
def frozen_server(tmp_path_factory):
    clock = FrozenClock(tmp_path_factory.mktemp("clock"))
    clock.set(NOW_MS)
    with clock.server(chosen(), module=False) as server:
        yield server


@pytest.mark.parametrize("is_testing", [False, True])
@pytest.mark.parametrize(
    ("option", "ahead_us", "after_end", "first_run"),
    [
        ("start", 0, False, NOW + MONTH),
        ("start", 400, False, NOW + MS + MONTH),
        ("anchor", 400, False, NOW + MS + MONTH),
        ("start", 1_400, False, NOW + 2 * MS),
        ("start", 400, True, NOW + MS),
        (None, 0, False, NOW),
    ],
)
def test_first_run(frozen_server, queue, monkeypatch, is_testing, option, ahead_us, after_end, first_run):
    monkeypatch.setattr(job_schedule, "wall_clock_ms", lambda: NOW_MS)
    options = {} if option is None else {option: NOW + timedelta(microseconds=ahead_us)}
    with EchoMQ(frozen_server.url, default_queue=queue) as mq:
        renew = mq.job(name="renew")(lambda: None)
        with mq.testing(frozen_server.url) if is_testing else nullcontext():
            monthly = renew.every(MONTH, name="monthly", after_end=after_end, **options)
            assert [monthly.register().next_run] == monthly.preview(1) == [first_run]
