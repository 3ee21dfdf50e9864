"""Jobs whose records must fit together, and that run long enough for an old run to meet the next one."""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress

from echomq import Snooze, current_job
from echomq.errors import ConnectError, StreamRestartedError
from echomq.protocol.keys import keys
from support.faults.scenarios import scenario
from support.faults.scenarios.resuming import PAID
from support.faults.simulation import scheduler


def expect_to_fit(world, job, fits):
    """Wait for the job, and check its result, which holds what its records say."""
    world.wait_for_jobs()
    result = world.without_faults(lambda _: job.get(0))
    world.check(isinstance(result, list) and fits(*result), f"the records don't fit: {result!r}", is_fatal=True)


@scenario
def steps_fit_together(world):
    def create() -> float:
        world.record("create")
        return scheduler.now()

    def charge(order: float) -> float:
        world.record("charge")
        time.sleep(2)  # outlasts a replica's lag
        return order

    @world.job(max_attempts=1)
    def checkout() -> list[float]:
        job = current_job()
        order = job.step("create", create)
        charged = job.step("charge", charge, order)
        packed_at = job.step("pack", scheduler.now)
        job.sleep("packing", seconds=3)
        return [order, charged, job.step("ship", scheduler.now) - packed_at]

    world.start_workers()
    job = world.without_faults(lambda app: app.checkout.enqueue())
    expect_to_fit(world, job, lambda order, charged, slept: order == charged and slept >= 2.999)
    world.expect("create", "charge")


@scenario
def cursor_fits_later_step(world):
    @world.job(max_attempts=1)
    def walk() -> list[int]:
        job = current_job()
        done = job.cursor("row", 0)
        for row in range(done.value + 1, 3):
            world.record(f"row {row}")
            time.sleep(0.01)
            done.save(row)
        reported = job.step("report", lambda: len(world.effects))
        job.sleep("later", seconds=1)
        return [reported, len(world.effects)]

    world.start_workers()
    job = world.without_faults(lambda app: app.walk.enqueue())
    expect_to_fit(world, job, lambda reported, rows: reported == rows)
    world.expect("row 1", "row 2")


@scenario
def timeout_fits_later_step(world):
    def decide(paid: int | None) -> int | None:
        time.sleep(3)  # the signal comes meanwhile
        return paid

    @world.job(max_attempts=1)
    def order() -> list[int | None]:
        job = current_job()
        paid = job.receive(PAID, timeout=0.5)
        decided = job.step("decide", decide, paid)
        job.sleep("later", seconds=1)
        return [paid, decided]

    world.start_workers()
    job = world.without_faults(lambda app: app.order.enqueue())
    time.sleep(1)
    world.retry(lambda app: app.order.handle(job.id).signal(PAID, 42))
    expect_to_fit(world, job, lambda paid, decided: paid == decided)


@scenario
def same_token(world):
    lease_s, job_s = 8, 12

    @world.job(max_attempts=1)
    def slow() -> str:
        for _ in range(job_s):
            if current_job().cancelled:
                return "cut short"
            runs_by_second[int(scheduler.now())] += 1
            time.sleep(1)
        return "done"

    runs_by_second = Counter()
    world.start_workers(lease=lease_s)
    job = world.without_faults(lambda app: app.slow.enqueue())
    world.wait_for_jobs()
    overlap_s = sum(runs > 1 for runs in runs_by_second.values())
    world.check(overlap_s <= lease_s / 2 + 1, f"two runs overlapped for {overlap_s} s", is_fatal=True)
    result = world.without_faults(lambda _: job.get(0))
    world.check(result == "done", f"a run that lost the job decided the outcome: {result!r}", is_fatal=True)


@scenario
def fenced_step(world):
    async def draw() -> int:
        world.record("x")
        number = len(world.effects)
        await asyncio.sleep(25)  # a frozen worker resumes during the next run
        return number

    @world.job(max_attempts=1)
    async def slow() -> int:
        return await current_job().astep("draw", draw)

    world.start_workers()
    job = world.without_faults(lambda app: app.slow.enqueue())
    world.expect("x")
    drawn = world.without_faults(lambda _: job.get(0))
    world.check(drawn == len(world.effects) or world.failover, f"an earlier run recorded the step: {drawn!r}")


@scenario
def fenced_before_first_step(world):
    @world.job(max_attempts=1)
    async def slow() -> None:
        job = current_job()
        was_recorded = world.raw.execute("HEXISTS", keys("a").job(job.id), "m:step:x")
        await asyncio.sleep(25)  # a frozen worker resumes before the next run has read the job's records
        is_recorded = world.raw.execute("HEXISTS", keys("a").job(job.id), "m:step:x")
        is_latest = world.raw.execute("HGET", keys("a").job(job.id), "attempts") == job.internal_claimed.token.encode()
        world.check(was_recorded or not (is_recorded and is_latest), "an earlier run recorded the step")
        await job.astep("x", world.record, "x")

    world.skip_fallbacks()
    world.start_workers()
    world.without_faults(lambda app: app.slow.enqueue())
    world.expect("x")


@scenario
def fenced_cursor(world):
    @world.job(max_attempts=1)
    async def walk() -> None:
        done = await current_job().acursor("row", 0)
        for row in range(done.value + 1, 3):
            world.record(f"row {row}")
            await done.asave(row)
            has_worked.add(current_job().id)
        if has_worked:
            has_worked.clear()
            raise Snooze(seconds=25)  # a frozen worker resumes before the job reads its cursor again

    has_worked = set()
    world.start_workers()
    world.without_faults(lambda app: app.walk.enqueue())
    world.expect("row 1", "row 2")


@scenario
def fenced_stream(world):
    @world.job(max_attempts=1)
    async def tokens() -> AsyncIterator[int]:
        run = next(run_numbers)
        for pause_s in (3, 3, 19):  # a frozen worker resumes during the next run
            yield run
            await asyncio.sleep(pause_s)

    async def listen(app):
        while True:
            with suppress(StreamRestartedError, ConnectError):  # a listener's first connect is not retried
                heard = set()
                async for run in app.tokens.handle(job.id).stream():
                    heard.add(run)
                    world.check(len(heard) == 1, f"a listener got the items of the runs {heard}", is_fatal=True)
                return

    def has_ended():
        if stored := world.raw.execute("LRANGE", keys("a").subkey(job.id, "output"), 0, -1):
            tokens_seen.append(int(stored[0]))
            world.check(len(set(stored[1:])) <= 1, f"the items of two runs are stored: {stored}", is_fatal=True)
        return listener()

    run_numbers, tokens_seen = itertools.count(1), []
    world.start_workers()
    job = world.without_faults(lambda app: app.tokens.enqueue())
    listener = world.start_call(listen)
    world.until(has_ended, "the stream does not end")
    world.check(listener().confirmed, f"the listener raised {listener().error!r}")
    world.check(tokens_seen == sorted(tokens_seen), "an earlier run replaced the items of a later one")
