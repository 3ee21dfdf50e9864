"""A consumer renews overdue leases on its own connection, when the lease keeper cannot open one."""

import asyncio
import time

import pytest

from support.consumer_scene import ConsumerScene, until

LEASE_MS = 600_000


@pytest.mark.parametrize("is_stopping", [False, True])
async def test_overdue_lease_is_renewed_at_maxclients_and_a_fresh_one_is_not(start_server, queue, caplog, is_stopping):
    may_end = asyncio.Event()

    async def handler(job):
        await may_end.wait()

    with ConsumerScene(start_server(), queue) as scene:

        def deadline(job_id):
            return float(scene.raw.execute("ZSCORE", scene.key("active"), job_id))

        async with scene.consuming(handler, concurrency=2, lease_ms=LEASE_MS, beat_ms=20) as consumer:
            await until(lambda: consumer.idle)
            scene.raw.execute("CONFIG", "SET", "maxclients", 1)  # the open connections stay
            scene.enqueue(count=2)
            await until(lambda: consumer.in_hand == 2 and "max number of clients" in caplog.text)
            if is_stopping:
                consumer.internal_begin_stop(LEASE_MS)
                await until(lambda: not consumer._fetcher.under_way)
            overdue, fresh = consumer._active
            fresh_until = deadline(fresh.job.id)
            overdue.lease_ends = time.monotonic() + LEASE_MS / 4_000  # as if three quarters of the lease had passed
            for _ in range(2):
                before = deadline(overdue.job.id)
                await until(lambda before=before: deadline(overdue.job.id) > before, "a renewal")
            assert deadline(fresh.job.id) == fresh_until
            may_end.set()
            await until(lambda: consumer.tally.completed == 2)
        scene.raw.execute("CONFIG", "SET", "maxclients", 100)
