"""When a primary counts as silent. tests/worker/test_worker_cluster_outages.py has what a worker does then."""

from __future__ import annotations

import asyncio

import pytest

from echomq.runtime.consumer.round_trip import RoundTrip
from echomq.runtime.consumer.silence_watch import CHECK_S, SilenceWatch


@pytest.mark.parametrize("last_took_s", [0, 1.5 * CHECK_S])
async def test_slow_previous_reply_delays_declaring_the_server_silent(last_took_s: float) -> None:
    loop = asyncio.get_running_loop()
    trip, silent_at = RoundTrip(None, loop.time(), 0), loop.create_future()
    watch = SilenceWatch([trip], lambda: silent_at.set_result(loop.time()))
    watch.last_took_s = last_took_s
    watch.watch()
    assert await silent_at - trip.sent_at > max(CHECK_S, 2 * last_took_s)
