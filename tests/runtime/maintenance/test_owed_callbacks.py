"""The `on_dead` callback that a dead job still owes is enqueued exactly once."""

from __future__ import annotations

import asyncio

from echomq.identity.minter import mint
from echomq.protocol.verbs import jobs
from echomq.protocol.verbs.callbacks import Callback, OwedCallback
from echomq.runtime.maintenance.owed_callbacks import admit_owed
from echomq.wire import aconnect
from support.servers import Server

ASKS = b'{"v":1,"job":"work","args":[],"kwargs":{},"on_dead":"alert"}'


def then() -> Callback:
    return Callback(mint(), b"next")


async def test_two_clients_admitting_owed_callbacks_concurrently_enqueue_each_once(server: Server, queue: str) -> None:
    async with aconnect(server.url) as one, aconnect(server.url) as two:
        for _ in range(250):
            await one.run(jobs.enqueue(queue, mint(), ASKS))
        claims = await one.run(jobs.claim_many(queue, 250))
        ends = [jobs.retry(queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error="e") for job in claims.jobs]
        await one.run_many(ends)
        reported: dict[str, set[str]] = {}

        def callback(owed: OwedCallback) -> Callback:
            follows = then()
            reported.setdefault(owed.id, set()).add(follows.id)
            return follows

        paid = await asyncio.gather(*(admit_owed(queue, callback, conn, batch=7) for conn in (one, two)))
        admitted = set(await one.run(jobs.browse(queue, limit=1_000)))
        assert sum(paid) == len(admitted) == 250
        assert [len(ids & admitted) for ids in reported.values()] == [1] * 250
