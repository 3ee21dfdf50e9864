"""A plain dependency of an async job is entered in a thread, which the job's cancellation cannot stop."""

from __future__ import annotations

import threading

from echomq import Depends, State
from support.apps import state_is
from support.consumer_scene import until


async def test_sync_dependency_is_cleaned_up_if_the_job_is_cancelled_during_setup(mq, working):
    connected, events = threading.Event(), []

    def connection():
        events.append("connecting")
        connected.wait()
        try:
            yield
        except BaseException as error:
            events.append(type(error).__name__)
            raise

    @mq.job(name="query")
    async def query(db=Depends(connection)):
        events.append("ran")

    job = await query.aenqueue()
    async with working():
        await until(lambda: events)
        await job.acancel()
        await state_is(job, State.DEAD)
        connected.set()
        await until(lambda: len(events) > 1)
    assert events == ["connecting", "CancelledError"]
