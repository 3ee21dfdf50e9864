"""A worker's start, stop and lost leases, backlogs, batch functions and streams."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import suppress

from echomq import chain, current_job, current_jobs, group, results
from echomq.errors import StreamRestartedError
from support.faults.scenarios import scenario, variants


@scenario
def routine(world):
    world.fail_other_commands_too()
    world.start_workers(1)
    sent = world.call(lambda app: app.say.enqueue("x", seconds=35))  # outlasts a lease
    world.expect("x", sent=sent, result="x")
    world.stop_workers()


@variants(fenced_completion=False, fenced_failure=True)
def last_claim_decides_the_outcome(world, fails):
    @world.job(max_attempts=1)
    def slow() -> str:
        world.record("x")
        run = f"run {len(world.effects)}"
        time.sleep(25)  # a frozen worker resumes during the next run
        if fails:
            raise ValueError(run)
        return run

    world.start_workers()
    job = world.without_faults(lambda app: app.slow.enqueue())
    world.expect("x", dead=int(fails))
    outcome = world.without_faults(lambda _: job.get(0))
    world.check(f"run {len(world.effects)}" in str(outcome), f"an earlier run decided the outcome: {outcome!r}")


@scenario
def backlog(world):
    world.without_faults(lambda app: app.mq.enqueue_many(app.flaky.s(f"{n}.", 0) for n in range(60)))
    world.start_workers(concurrency=4)
    world.expect(*(f"{n}.1" for n in range(60)))


@scenario
def backlogs_turn_long(world):
    """Finished jobs are gathered in two queues. The last jobs are long, so the ones behind them are handed back."""

    async def pace(tag: str, seconds: float) -> None:
        await asyncio.sleep(seconds)
        world.record(tag)

    world.job("a", name="pace")(pace)
    world.job("b", name="pace_in_b")(pace)
    seconds = [0.001] * 33 + [0.2] * 6

    def send(app):
        return app.mq.enqueue_many(
            job.s(f"{job.name} {n}", each) for job in (app.pace, app.pace_in_b) for n, each in enumerate(seconds)
        )

    world.without_faults(send)
    world.start_workers(concurrency=4)
    world.expect(*(f"{name} {n}" for name in ("pace", "pace_in_b") for n in range(len(seconds))))


@scenario
def burst(world):
    world.without_faults(lambda app: chain(app.say.s("x"), app.say_in_b.s("y")).enqueue())
    world.start_workers(1, burst=True)
    world.wait_for_exit()
    world.check(world.tags() == ["x", "y"] or world.network.has_killed, "the burst ended early")
    world.start_workers(1)
    world.expect("x", "y")


@scenario
def stop_and_hand_back(world):
    @world.job(max_attempts=1)
    async def slow() -> None:
        await asyncio.sleep(3)
        world.record("slow")

    world.start_workers(1, grace=1)
    world.without_faults(lambda app: (app.slow.enqueue(), app.say.enqueue("x", seconds=0.5)))
    time.sleep(0.1)
    world.stop_workers()
    world.start_workers(1)
    world.expect("slow", "x")


@scenario
def batch(world):
    def upper(tags: list[str]) -> list[str | ValueError]:
        outcomes = []
        for tag, job in zip(tags, current_jobs(), strict=True):
            world.record(f"{tag}{job.attempt}", job)
            outcomes.append(ValueError(tag) if (tag, job.attempt) == ("y", 1) else tag.upper())
        return outcomes

    world.define("upper", lambda mq: mq.batch(name="upper", queue="c", size=2, backoff=0.5)(upper))
    world.start_workers()
    sent = world.call(lambda app: chain(group(map(app.upper.s, "xy")), app.say.s("z", results())).enqueue())
    world.expect("x1", "y1", "y2", "z", sent=sent, result="z(['X', 'Y'])")


@scenario
def stream(world):
    @world.job(backoff=0.5)
    async def tokens() -> AsyncIterator[str]:
        attempt = current_job().attempt
        for n in range(3):
            yield f"{attempt}.{n}"
            await asyncio.sleep(0.7)
            if n == attempt == 1:
                raise ValueError

    async def listen(app):
        while True:
            with suppress(StreamRestartedError):
                return [item async for item in app.tokens.handle(job.id).stream()]

    world.start_workers()
    job = world.without_faults(lambda app: app.tokens.enqueue())
    items = world.retry(listen)
    world.wait_for_jobs()
    result = world.without_faults(lambda _: job.get(0))
    world.check(items == result == ["2.0", "2.1", "2.2"], f"the listener got {items}, and the result is {result!r}")


@variants(new_job_beside_old_worker={}, new_ordered_job_beside_old_worker={"lane": "l", "lane_ordered": True})
def new_job_is_left_to_the_new_worker(world, options):
    world.start_workers(1)
    world.new_release()

    @world.job(max_attempts=1, **options)
    async def render(tag: str) -> None:
        await asyncio.sleep(0.5)
        world.record(tag)

    world.start_workers(1, concurrency=1)
    world.without_faults(lambda app: app.mq.enqueue_many(app.render.s(tag) for tag in "xyz"))
    world.expect(*"xyz")
