"""Open pages share what was read."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest

from echomq.dashboard.read_cache import Readings, StillReadingError
from support.servers import wait_until


class Clock:
    now = 1.0

    def monotonic(self) -> float:
        return self.now

    thread_time = monotonic


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr("echomq.dashboard.read_cache.time", clock := Clock())
    return clock


def test_cached_value_is_shared_until_it_is_stale_or_invalidated(clock: Clock) -> None:
    readings, read = Readings(), count().__next__
    with ThreadPoolExecutor(10) as pages:
        assert set(pages.map(lambda _: readings.get("key", read), range(10))) == {(0, 1.0)}
    clock.now += 3
    assert readings.get("key", read) == (1, 4.0)
    readings.expire()
    assert readings.get("key", read) == (2, 4.0)


def test_read_started_before_an_invalidation_is_repeated() -> None:
    readings, begun, finish = Readings(), Event(), Event()
    with pytest.raises(StillReadingError):
        readings.get("key", lambda: begun.set() or finish.wait(), 0)
    begun.wait()
    readings.expire()
    finish.set()
    assert readings.get("key", lambda: "after")[0] == "after"


def test_slow_read_is_cached_longer_and_refreshed_in_the_background(clock: Clock) -> None:
    readings, finish = Readings(), Event()

    def slow() -> str:
        clock.now += 1
        return "first"

    readings.get("key", slow)
    clock.now += 100
    assert readings.get("key", lambda: "too early")[0] == "first"
    clock.now += 60
    assert readings.get("key", finish.wait)[0] == "first"
    finish.set()
    wait_until(lambda: readings.get("key", finish.wait)[0] is True)
