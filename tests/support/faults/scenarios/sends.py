"""Single and bulk sends, keys and lanes."""

import time

from echomq import Dedup, chain, current_job
from echomq.errors import NoResultError, WireError
from support.faults.scenarios import scenario, variants


@variants(plain={}, own_id={"own_id": "x"}, replace={"own_id": "x", "replace": True}, expires={"expires": 30})
def one_job(world, options):
    world.start_workers()
    sent = world.call(lambda app: app.say.options(**options).enqueue("x"))
    world.expect("x", sent=sent, result="x")
    world.check(not isinstance(sent.error, WireError), "the send was not repeated")


@scenario
def no_result(world):
    world.start_workers()
    sent = world.call(lambda app: app.say.options(result_ttl=0).enqueue("x"))
    world.expect("x", sent=sent, result=NoResultError)


@scenario
def delayed_and_awaited(world):
    async def send_and_wait(app):
        job = await app.say.after(seconds=1).aenqueue("x", seconds=0.6)
        result = await job.result(100)
        world.check(result == "x", f"wrong result: {result!r}")

    world.start_workers()
    sent = world.call(send_and_wait)
    world.expect("x", sent=sent)
    world.check(not isinstance(sent.error, WireError), "the send was not repeated")


@scenario
def send_again(world):
    @world.job(keep_info=True)
    def kept() -> None:
        world.record("first" if current_job().own_id else "copy")

    world.start_workers()
    job = world.without_faults(lambda app: app.kept.options(own_id="k").enqueue())
    world.expect("first")
    world.expect("copy", sent=world.call(lambda app: app.kept.handle(job.id).send_again()))


@scenario
def enqueue_many(world):
    def send(app):
        flow = chain(app.say.s("y"), app.say.s("z"))
        return app.mq.enqueue_many([app.say.s("v"), app.say_in_b.s("w"), app.say.options(lane="l").s("x"), flow])

    world.start_workers()
    sent = world.call(send)
    for index, tags in enumerate(["v", "w", "x", "yz"]):
        world.expect(*tags, sent=sent.member(index), result=tags[-1])
        world.check(not isinstance(sent.member(index).error, WireError), "the send was not repeated")


@variants(
    debounce=lambda say: say.debounce("k", seconds=2),
    follower=lambda say: say.options(dedup=Dedup("k", replace=True)),
)
def newest_arguments_run_last(world, keyed):
    world.start_workers()
    for tag in "xyz":
        world.retry(lambda app, tag=tag: keyed(app.say).enqueue(tag, seconds=0.2))
        time.sleep(0.05)
    world.wait_for_jobs()
    world.allow("x", "y", "z", repeats=True)  # the caller may have repeated a send
    runs = [effect.tag for effect in world.effects]
    world.check(runs, "lost: the job never ran", is_fatal=True)
    world.check(runs[-1:] == ["z"], f"a confirmed call was undone: the runs were {runs}")


@variants(dedup=lambda say: say.options(dedup="k"), throttle=lambda say: say.throttle("k", hours=1))
def second_send_runs_unless_it_is_a_duplicate(world, keyed):
    world.start_workers()
    first = world.call(lambda app: keyed(app.say).enqueue("x", seconds=0.2))
    second = world.call(lambda app: keyed(app.say).enqueue("y"))
    world.expect("x", sent=first, result="x")
    if not (second.confirmed and second.value.duplicate):
        world.expect("y", sent=second)


@variants(
    ordered_lane=lambda app, calls: [call.enqueue() for call in calls],
    ordered_bulk=lambda app, calls: app.mq.enqueue_many(calls),
)
def lane_keeps_its_order_through_a_retry(world, send):
    # The backoff outlasts a reconnect, so a failure that is sent twice finds the job still pending under its token.
    @world.job(lane="l", lane_ordered=True, backoff=2)
    async def book(tag: str) -> None:
        world.record(f"{tag}{current_job().attempt}")
        if tag == "x" and current_job().attempt == 1:
            raise ValueError(tag)

    world.start_workers()
    world.retry(lambda app: send(app, [app.book.options(own_id=tag).s(tag) for tag in "xyz"]))
    world.wait_for_jobs()
    retry = "x3" if "x3" in world.tags() else "x2"
    world.expect("x1", retry, "y1", "z1")
    world.check(retry == "x2", "one failure was counted twice")
    order = world.tags() if world.failover else [effect.tag for effect in world.effects]
    world.check(order == sorted(order), f"out of order: {order}")
