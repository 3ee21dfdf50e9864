"""The table of a worker's duties, and the jobs that probe them. `measures.py` has the four kinds of rows.

The probes are in the loaded queue, and have a priority unless their duty says otherwise.
"""

import asyncio
import time

from echomq import Failure, Hours, Snooze, Success, admin, current_job, flow, jobs
from echomq.protocol.keys import keys
from echomq.runtime.heartbeat import HEARTBEAT_S
from support.faults.timeliness.measures import Logged, Observed, Recurring, Timed

URGENT = {"priority": 100}
LEASE_S = 3
WITHOUT_ROW, OLDEST_DEAD, ABANDONED = "JOB00000000000", "JOB00000000001", "JOB00000000002"


async def prepare(app):
    """Store what the duties without probes need: a dead job, a missing job, a dead worker's job and a schedule."""
    await (await app.mq.aconnection()).execute("ZADD", keys("a").pending, 0, WITHOUT_ROW)
    await app.mq.queue("a").aset(keep_dead=0)
    await app.mq.arun(jobs.enqueue("a", OLDEST_DEAD, b""))
    await app.mq.arun(admin.cancel_job("a", OLDEST_DEAD))
    await app.mq.arun(jobs.enqueue("a", ABANDONED, b""))
    await app.mq.arun(jobs.claim("a", lease_ms=4_000))
    await app.ordinary.every(seconds=1, name="plain").aregister("plain")


def define_probes(world, done):
    """Define the jobs that append the time to `done[probe]`."""

    def note(probe: str) -> None:
        done[probe].append(time.time())

    world.job(name="note", **URGENT)(note)
    world.job(name="ordinary")(note)
    world.job(name="in_rated_lane", lane="rated", lane_rate="1/s")(note)
    world.job("b", name="in_other_queue")(note)
    world.job("rated", name="in_rated_queue")(note)

    @world.job(**URGENT)
    async def empty(probe: str) -> None: ...

    @world.job(**URGENT)
    async def callback(outcome: Success | Failure) -> None:
        note(outcome.args[0])

    @world.job(backoff=[1], **URGENT)
    async def fails_once(probe: str) -> None:
        if current_job().attempt == 1:
            raise ConnectionError
        note(probe)

    @world.job(**URGENT)
    async def snoozes(probe: str, until: float) -> None:
        if time.time() < until - 0.01:
            raise Snooze(seconds=until - time.time())
        note(probe)

    @world.job(**URGENT)
    async def sleeps(probe: str) -> None:
        await current_job().asleep("nap", 1)
        note(probe)

    @world.job(max_attempts=1, backoff=1, **URGENT)
    async def endless(probe: str) -> None:
        try:
            await asyncio.sleep(3_600)
        finally:
            note(probe)

    @world.job(**URGENT)
    async def keeps_its_lease(probe: str) -> None:
        while current_job().internal_claimed.attempts == 1:
            note(probe)
            await asyncio.sleep(1)


async def send_later(job, probe):
    await asyncio.sleep(1)
    await job.aenqueue(probe)


async def cancel_later(job, probe):
    sent = await job.aenqueue(probe)
    await asyncio.sleep(1)
    await sent.acancel()


async def resume_lane_later(app, probe):
    lane = app.mq.lane(probe, queue="a")
    await lane.apause()
    await app.note.options(lane=probe).aenqueue(probe)
    await asyncio.sleep(1)
    await lane.aresume()


async def fill_rated_queue(app, probe):
    await app.mq.queue("rated").aset(rate="1/1s")
    await app.mq.aenqueue_many(app.in_rated_queue.s(probe) for _ in range(20))


def heartbeat_due(raw, began):
    _, sent_ms = raw.execute("ZRANGE", keys("a").workers, 0, 0, "WITHSCORES") or (None, None)
    return began if sent_ms is None else float(sent_ms) / 1_000 + HEARTBEAT_S


def score_s(raw, key, member):
    return float(raw.execute("ZSCORE", key, member) or 0) / 1_000


DUTIES = {
    "heartbeat": Observed(heartbeat_due, bound_s=2),
    "purge": Observed(lambda raw, began: raw.execute("EXISTS", keys("a").job(OLDEST_DEAD)) and began),
    "report of missing jobs": Logged("a: 1 job or schedule was dropped"),
    "recovery": Observed(lambda raw, _: score_s(raw, keys("a").active, ABANDONED), bound_s=2.5),
    "plain interval": Observed(lambda raw, _: score_s(raw, keys("a").repeat, "plain")),  # its runs have no priority
    "interval": Recurring(lambda app, probe: app.note.every(seconds=1, name=probe).aregister(probe)),
    "cron": Recurring(lambda app, probe: app.note.cron("* * * * * *", name=probe).aregister(probe)),
    "after_end": Recurring(lambda app, probe: app.note.every(seconds=1, name=probe, after_end=True).aregister(probe)),
    "overlap": Recurring(lambda app, probe: app.note.every(seconds=1, name=probe, overlap="wait").aregister(probe)),
    "lane's rate": Recurring(lambda app, probe: app.mq.aenqueue_many(app.in_rated_lane.s(probe) for _ in range(20))),
    "queue's rate": Recurring(fill_rated_queue),
    "lease": Recurring(lambda app, probe: app.keeps_its_lease.aenqueue(probe)),
    "delay": Timed(lambda app, probe: app.note.after(1).aenqueue(probe)),
    "retry": Timed(lambda app, probe: app.fails_once.aenqueue(probe)),
    "snooze": Timed(lambda app, probe: app.snoozes.aenqueue(probe, time.time() + 1)),
    "sleep": Timed(lambda app, probe: app.sleeps.aenqueue(probe)),
    "hours": Timed(lambda app, probe: app.note.options(during=Hours("00:01-01:00", tz="UTC")).aenqueue(probe), times=1),
    "timeout": Timed(lambda app, probe: app.endless.options(timeout=1).aenqueue(probe)),
    "cancel": Timed(lambda app, probe: cancel_later(app.endless, probe)),
    "lane's resume": Timed(resume_lane_later),
    "on_success": Timed(lambda app, probe: app.empty.options(on_success=app.callback).after(1).aenqueue(probe)),
    "on_dead of an expired job": Timed(
        lambda app, probe: app.snoozes.options(expires=0.5, on_dead=app.callback).aenqueue(probe, time.time() + 1)
    ),
    "notice": Timed(lambda app, probe: flow(app.in_other_queue.s(probe), [app.empty.after(1).s(probe)]).aenqueue()),
    "other queue": Timed(lambda app, probe: send_later(app.in_other_queue, probe)),
    "new job without a priority": Timed(lambda app, probe: send_later(app.ordinary, probe)),
}
