"""The table of loads on the queue "a". Each is sent a second before the workers start."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from echomq import Failure, flow, jobs
from echomq.worker.execution import unknown_jobs
from support.deaths import kill
from support.faults.timeliness.measures import LOAD_S

NEW_JOB = "new job without a priority"


@dataclass(frozen=True)
class Load:
    """A load, and the workers that meet it. Each worker has ten slots."""

    send: Callable[[Any], Awaitable[object]]
    distance_ms: float
    """The time of a round trip between a worker and the server."""
    workers: int = 1
    is_bundled: bool = False
    """Whether these workers also serve the other queues. Otherwise one more worker does."""
    bounds_s: Mapping[str, float] = field(default_factory=dict)
    """The bounds that differ under this load, as for a duty that waits behind earlier work of its own kind."""
    has_only_these_bounds: bool = False
    options: Mapping[str, object] = field(default_factory=dict)
    """More options for the workers."""


def define_work(world):
    for queue in ("unserved", "broken"):
        world.job(queue, name=f"in_{queue}")(lambda *_: None)

    @world.job()
    async def work(seconds: float = 0) -> None:
        await asyncio.sleep(seconds)

    @world.job()
    async def failing() -> None:
        raise ConnectionError


def define_refunds(world):
    """Only the workers may have these jobs, so that the callback needs the dead job's row."""

    @world.job(priority=50)
    async def refund(failure: Failure) -> None:
        world.check(failure.args, "a callback has no arguments")

    @world.job(on_dead="refund")
    async def charge(order: int) -> None: ...


async def spread(app, job, count, seconds=LOAD_S + 1):
    await app.mq.aenqueue_many(job.after(1 + n * seconds / count).s() for n in range(count))


async def backlog(app):
    await app.mq.aenqueue_many(app.work.s(0.1) for _ in range(400))


async def stream(app):
    await spread(app, app.work, 1_200)


async def paused_stream(app, count=1_200, seconds=LOAD_S + 1):
    await app.mq.lane("off", queue="a").apause()
    await spread(app, app.work.options(lane="off"), count, seconds)


async def burst(app):
    """Every promotion is full for over three seconds."""
    await paused_stream(app, 9_000, 0)


async def retries(app):
    await spread(app, app.failing, 500)


async def unknown(app, count=1_000):
    await spread(app, app.mq.remote("newer", queue="a"), count, 1)


async def kill_all(app, ids):
    conn = await app.mq.aconnection()
    await conn.run_many([kill("a", job_id) for job_id in ids])


async def dead_jobs(app):
    await kill_all(app, [job.id for job in await app.mq.aenqueue_many(app.work.s() for _ in range(2_500))])


async def callbacks(app):
    charge = app.mq.remote("charge", queue="a")
    await kill_all(app, [job.id for job in await app.mq.aenqueue_many(charge.s(order) for order in range(600))])


async def notices(app):
    """Many children have ended, and their parents in another queue have yet to learn of it."""
    for _ in range(25):
        await flow(app.in_unserved.s(), [app.work.s() for _ in range(100)]).aenqueue()
    await kill_all(app, await app.mq.arun(jobs.browse("a", limit=2_500)))


async def everything(app):
    for load in (callbacks, unknown, stream, retries):
        await load(app)


async def unforwarded_callbacks(app):
    conn = await app.mq.aconnection()
    await conn.execute("SET", "emq:{broken}:pending", "of the wrong type")
    job = app.work.options(on_success=app.in_broken.options(queue="broken"))
    await app.mq.aenqueue_many(job.s() for _ in range(600))


async def huge_unknown_pile(app):
    """The pile is too large to be spaced or to die, because the worker has a hundredth of its memory and patience."""
    unknown_jobs._MAX_REMEMBERED = 100  # each load has a process of its own
    await unknown(app, 1_200)


_BEHIND_OWED = {"on_dead of an expired job": 4}
_BEHIND_DUE_JOBS = dict.fromkeys(
    ["delay", "retry", "snooze", "sleep", "on_success", "on_dead of an expired job", "notice"], 4
)
_NOT_SPACED = {"heartbeat": 2, "plain interval": 2, "interval": 2, "cron": 2, NEW_JOB: 15}

LOADS = {
    "under_nothing": Load(lambda _: asyncio.sleep(0), 40),
    "under_backlog": Load(backlog, 10, bounds_s={NEW_JOB: 6}),
    "under_stream": Load(stream, 10, bounds_s={"plain interval": 0.2}),
    "under_stream_with_two_workers": Load(stream, 40, workers=2, is_bundled=True, bounds_s={NEW_JOB: 6}),
    "under_paused_stream": Load(paused_stream, 10, is_bundled=True),
    "under_burst": Load(burst, 40, bounds_s={"plain interval": 2, **_BEHIND_DUE_JOBS}),
    "under_retries": Load(retries, 40, is_bundled=True, bounds_s={NEW_JOB: 40}),
    "under_unknown_jobs": Load(unknown, 0.5, bounds_s={"delay": 0.6}),
    "under_unknown_jobs_far_away": Load(unknown, 10, bounds_s={NEW_JOB: 3}),
    "under_unknown_jobs_with_two_workers": Load(partial(unknown, count=2_000), 2, workers=2, is_bundled=True),
    "under_purge": Load(dead_jobs, 40, bounds_s=_BEHIND_OWED),
    "under_purge_with_three_queues": Load(dead_jobs, 40, is_bundled=True, bounds_s=_BEHIND_OWED),
    "under_callbacks": Load(callbacks, 40, bounds_s={NEW_JOB: 10, **_BEHIND_OWED}),
    "under_notices": Load(notices, 40, bounds_s={"notice": 8, **_BEHIND_OWED}),
    "under_everything": Load(everything, 8, workers=3),
    "under_unforwarded_callbacks": Load(unforwarded_callbacks, 20, bounds_s=_NOT_SPACED, has_only_these_bounds=True),
    "under_huge_unknown_pile": Load(
        huge_unknown_pile, 20, bounds_s=_NOT_SPACED, has_only_these_bounds=True, options={"unknown_patience": 3}
    ),
}
