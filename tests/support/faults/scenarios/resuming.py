"""Jobs that resume. With `max_attempts=1`, they also show that a fault never counts as the job's failure."""

import asyncio
import time

from echomq import Signal, Snooze, chain, current_job
from support.faults.scenarios import scenario, variants

PAID = Signal("paid", int)


@variants(gather={}, gather_across={"queue": "b"}, gather_one_attempt={"max_attempts": 1})
def gather_two_jobs(world, options):
    @world.job(**options)
    def parent() -> list[str]:
        say = world.app.say
        return current_job().gather("all", [say.s("x"), say.options(queue=current_job().queue).s("y")])

    world.start_workers()
    world.expect("x", "y", sent=world.call(lambda app: app.parent.enqueue()), result=["x", "y"])


@scenario
def gather_flow(world):
    @world.job()
    def parent() -> list[str]:
        app = world.app
        return current_job().gather("all", [app.say.s("x"), chain(app.say.s("w"), app.say_in_b.s("y"))])

    world.start_workers()
    world.expect("w", "x", "y", sent=world.call(lambda app: app.parent.enqueue()), result=["x", "y"])


@scenario
def steps_and_sleep(world):
    def draw(tag: str) -> int:
        world.record(tag)
        return len(world.effects)

    @world.job(max_attempts=1)
    def order() -> str:
        job = current_job()
        drawn.add(job.step("x", draw, "x"))
        job.sleep("first", seconds=1)
        job.step("y", draw, "y")
        job.sleep("second", seconds=8)
        job.step("z", draw, "z")
        return "done"

    drawn = set()
    world.start_workers()
    world.expect("x", "y", "z", sent=world.call(lambda app: app.order.enqueue()), result="done")
    world.check(len(drawn) <= 1, "a step returned two values")
    at = {effect.tag: effect.at for effect in reversed(world.effects)}
    world.check(len(at) < 3 or (at["y"] - at["x"] >= 0.999 and at["z"] - at["y"] >= 7.999), "a sleep ended early")


@scenario
def cursor(world):
    @world.job(max_attempts=1)
    async def walk() -> str:
        job = current_job()
        done = await job.acursor("row", 0)
        if done.value == 3:
            return "done"
        for row in range(done.value + 1, 4):
            world.record(f"row {row}")
            await job.aprogress(row / 3)
            await job.alog("one more")
            await done.asave(row)
            await asyncio.sleep(1)
        raise Snooze(seconds=1)

    world.start_workers()
    world.expect("row 1", "row 2", "row 3", sent=world.call(lambda app: app.walk.enqueue()), result="done")


@variants(signal=3600, signal_at_timeout=0.5)
def job_gets_a_confirmed_signal(world, timeout):
    @world.job(max_attempts=1)
    async def order() -> int | None:
        return await current_job().areceive(PAID, timeout=timeout)

    world.start_workers()
    job = world.without_faults(lambda app: app.order.enqueue())
    time.sleep(1)
    is_accepted = world.retry(lambda app: app.order.handle(job.id).signal(PAID, 42))
    world.wait_for_jobs()
    got = world.without_faults(lambda _: job.get(0))
    has_timed_out = got is None and not is_accepted and timeout < 1
    world.check(got == 42 or has_timed_out, f"signal() returned {is_accepted}, and the job got {got!r}")
