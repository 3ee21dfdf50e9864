"""Scenarios for operators' actions."""

import time

import echomq
from echomq import Discard, Signal, chain, current_job
from echomq.app.inspect.operator_actions import actions
from echomq.app.inspect.searching.search import Query
from echomq.cli.queue_copy import QueueCopy
from echomq.protocol.keys import keys
from support.faults.scenarios import scenario
from support.faults.scenarios.callbacks import define_callbacks


@scenario
def pause_and_resume(world):
    world.start_workers()
    world.retry(lambda app: app.mq.queue("a").pause())
    world.without_faults(lambda app: app.say.after(seconds=2).enqueue("x"))
    world.retry(lambda app: app.mq.queue("a").resume())
    world.wait_for_fault()
    if world.without_faults(lambda app: app.mq.queue("a").info().paused):
        world.check(False, "a confirmed call was undone: the queue is paused")
        world.without_faults(lambda app: app.mq.queue("a").resume())
    world.expect("x")


@scenario
def retry_dead(world):
    @world.job(on_dead="clean_up")
    def export(tag: str) -> None:
        world.record("success" if is_repaired else "failure")
        if not is_repaired:
            raise Discard("broken")

    is_repaired = False
    define_callbacks(world)
    world.start_workers(1)
    job = world.without_faults(lambda app: app.export.enqueue("x"))
    world.until(lambda: world.without_faults(lambda _: job.state()) == "dead", "the job does not die", 0.25)
    is_repaired = True
    world.retry(lambda app: app.mq.inspect.jobs(state="dead").retry())
    world.expect("failure", "clean up x", "success")


@scenario
def run_now(world):
    """A promotion that is repeated, or arrives late, must not end the wait that its job has begun since."""
    paid = Signal("paid", int)

    @world.job(max_attempts=1)
    async def order() -> int | None:
        return await current_job().areceive(paid, timeout=3_600)

    world.skip_fallbacks()  # the signal is sent without faults, and so would not be repeated
    world.start_workers(1)
    job = world.without_faults(lambda app: app.order.after(hours=1).enqueue())
    found = world.without_faults(lambda app: app.mq.run(actions.targets(["a"], Query(("scheduled",)), "promote")))
    world.retry(lambda app: app.mq.run(actions.apply("promote", found.jobs, app.mq.scope())))
    time.sleep(3)
    world.without_faults(lambda app: app.order.handle(job.id).signal(paid, 42))
    world.wait_for_jobs()
    got = world.without_faults(lambda _: job.get(0))
    world.check(got == 42, f"the job's wait ended with {got!r}")


@scenario
def copy(world):
    """`echomq copy` from database 1 to database 0. After a failure, the operator does as moving.md says."""

    def transfer(app):
        source, destination = (echomq.connect(f"unix:///simulated/copy?db={db}", lease_node=False) for db in (1, 0))
        copies.append(QueueCopy(source, destination, (), "", lambda *_: None))
        copies[-1].check(restart=True, to_folder=False)
        copies[-1].run()

    world.skip_fallbacks()  # the simulated replica holds only one of the two databases
    copies, markers = [], [keys(queue).copying for queue in "ab"]
    world.without_faults(lambda app: chain(app.say.options(lane="l").s("x"), app.say_in_b.s("y")).enqueue())
    world.raw.execute("SWAPDB", 0, 1)
    if not world.call(transfer).confirmed:
        if copies and "the copy is complete" in copies[-1].advice():
            world.raw.execute("DEL", *markers)
        else:
            world.retry(transfer)
    world.wait_for_fault()
    world.check(not world.raw.execute("DEL", *markers), "a confirmed call was undone: the copy is marked as incomplete")
    world.start_workers(1)
    world.expect("x", "y")
