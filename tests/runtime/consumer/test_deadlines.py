"""Deadlines share a timer, fire in order and never early, and leave nothing behind when dropped."""

from __future__ import annotations

import asyncio
import weakref
from functools import partial

from echomq.runtime.consumer.deadlines import Deadlines
from support.consumer_scene import until


async def test_deadlines_fire_in_time_order_unless_dropped() -> None:
    loop, fired = asyncio.get_running_loop(), list[str]()
    deadlines, now = Deadlines(loop), loop.time()
    for key, after_s in {"far": 3_600, "third": 0.03, "dropped late": 0.05, "dropped": 0, "second": 0.02}.items():
        deadlines.watch(key, now + after_s, partial(fired.append, key))
    deadlines.watch("first", now + 0.01, partial(deadlines.drop, "dropped late"))
    deadlines.watch("last", now + 0.06, partial(fired.append, "last"))
    deadlines.drop("dropped")
    await until(lambda: "last" in fired)
    assert fired == ["second", "third", "last"]
    assert loop.time() >= now + 0.058  # uvloop counts whole milliseconds


async def test_dropping_a_deadline_releases_its_key() -> None:
    loop = asyncio.get_running_loop()
    deadlines = Deadlines(loop)
    for has_own_timer in (False, True):
        key = asyncio.Event()
        deadlines.watch(key, loop.time() + 3_600, key.set)
        if has_own_timer:
            deadlines.stop_timer()
        deadlines.drop(key)
        left = weakref.ref(key)
        del key
        assert left() is None
