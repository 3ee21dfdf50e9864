"""Callbacks, in their job's queue and in another."""

import asyncio

from echomq import Failure, Success
from echomq.errors import JobCancelled, JobFailed
from echomq.protocol.keys import keys
from support.deaths import kill
from support.faults.scenarios import scenario, variants


def define_callbacks(world):
    @world.job()
    async def notify(outcome: Success | Failure) -> None:
        world.record(f"notify {outcome.args[0]}{outcome.attempt}")

    @world.job()
    async def clean_up(outcome: Failure) -> None:
        world.record(f"clean up {outcome.args[0]}")


@variants(callback={}, callback_across={"queue": "b"}, callback_across_no_result={"queue": "b", "result_ttl": 0})
def on_success(world, options):
    define_callbacks(world)
    world.start_workers()
    sent = world.call(lambda app: app.say.options(on_success=app.notify.options(**options)).enqueue("x"))
    world.expect("x", "notify x1", sent=sent, result="x")


@scenario
def on_failure_and_dead(world):
    def send(app):
        return app.flaky.options(max_attempts=2, on_failure=app.notify, on_dead=app.clean_up).enqueue("x", 9)

    define_callbacks(world)
    world.start_workers()
    world.expect("x1", "x2", sent=world.call(send), result=JobFailed, dead=1)
    if world.effects:
        world.expect("notify x1", "notify x2", "clean up x")
    outcomes = [getattr(record, "outcome", None) for record in world.log]
    world.check("cancelled" not in outcomes, "a failed attempt was logged as cancelled")
    world.check(outcomes.count("dead") <= 1, "the death was logged twice")


@scenario
def on_dead_outside_a_run(world):
    def send(app):
        return app.say.options(on_dead=app.clean_up.options(queue="b")).after(hours=1).enqueue("x")

    define_callbacks(world)
    world.start_workers()
    job = world.without_faults(send)
    world.retry(lambda app: app.mq.run(kill("a", job.id)))
    world.expect("clean up x", dead=1)


@scenario
def on_dead_beyond_keep_dead(world):
    """The sender doesn't know the callback, so only the dead job's row has the arguments."""

    @world.job()
    async def refund(outcome: Failure) -> None:
        world.record("refund")
        world.check(outcome.args, "the callback has no arguments")

    def send_and_kill(app):
        app.mq.queue("a").set(keep_dead=0)
        app.mq.run(kill("a", app.mq.remote("charge", queue="a").enqueue("x").id))

    world.skip_fallbacks()
    world.without_faults(send_and_kill)

    @world.job(on_dead="refund")
    async def charge(order: str) -> None: ...

    world.start_workers()
    world.until(lambda: not world.raw.execute("ZCARD", keys("a").dead), "the dead job was kept", every_s=1)
    world.expect("refund")


@scenario
def cancel_running(world):
    @world.job(on_dead="clean_up")
    async def endless(tag: str) -> None:
        world.record(tag)
        await asyncio.sleep(3600)

    define_callbacks(world)
    world.start_workers()
    job = world.without_faults(lambda app: app.endless.enqueue("x"))
    world.until(world.tags, "the job does not start")
    world.retry(lambda app: app.mq.cancel(job.id))
    world.expect("x", dead=1)  # and no "clean up x"
    world.check(isinstance(world.without_faults(lambda _: job.get(0)), JobCancelled), "the job is not cancelled")
