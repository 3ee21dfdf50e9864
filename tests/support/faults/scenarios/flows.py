"""Chains and groups. A name that ends in `_across` has jobs in two queues."""

from echomq import Discard, chain, group, may_fail, previous, results
from echomq.errors import JobFailed, NoResultError
from support.faults.scenarios import scenario, variants
from support.faults.scenarios.callbacks import define_callbacks


@variants(chain="aaa", chain_across="aba", chain_tail_across="aab")
def chain_of_three(world, queues):
    def send(app):
        x, y, z = (app.say.options(queue=queue) for queue in queues)
        return chain(x.s("x"), y.s("y", previous()), z.s("z", previous())).enqueue()

    world.start_workers()
    world.expect("x", "y", "z", sent=world.call(send), result="z(y(x))")


@variants(chain_no_result="aaa", chain_across_no_result="aba")
def chain_without_results(world, queues):
    def send(app):
        x, y, z = (app.say.options(queue=queue, result_ttl=0) for queue in queues)
        return chain(x.s("x"), y.s("y"), z.s("z")).enqueue()

    world.start_workers()
    world.expect("x", "y", "z", sent=world.call(send), result=NoResultError)


@variants(chord_across={}, chord_with_key={"dedup": "k"})
def chord(world, options):
    async def send(app):
        last = app.say.options(**options).s("z", results())
        return await chain(group(app.say_in_b.s("x"), app.say.s("y")), last).aenqueue()

    world.start_workers()
    world.expect("x", "y", "z", sent=world.call(send), result="z(['x', 'y'])")


@scenario
def diamond_across(world):
    def send(app):
        middle = group(app.say_in_b.s("l", previous()), app.say.s("r", previous()))
        return chain(app.say.s("x"), middle, app.say_in_b.s("z", results())).enqueue()

    world.start_workers()
    world.expect("x", "l", "r", "z", sent=world.call(send), result="z(['l(x)', 'r(x)'])")


@variants(fan_out="a", fan_out_across="b")
def chain_that_ends_with_a_group(world, queue):
    def send(app):
        return chain(app.say.s("x"), group(app.say.options(queue=queue).s("l"), app.say.s("r"))).enqueue()

    world.start_workers()
    world.expect("x", "l", "r", sent=world.call(send))


@scenario
def group_across(world):
    world.start_workers()
    sent = world.call(lambda app: group(app.say.s("x"), app.say_in_b.s("y")).enqueue())
    world.expect("x", sent=sent.member(0), result="x")
    world.expect("y", sent=sent.member(1), result="y")


@scenario
def group_of_chains(world):
    world.start_workers()
    sent = world.call(lambda app: group(chain(*map(app.say.s, tags)) for tags in ("wx", "yz")).enqueue())
    world.expect("w", "x", sent=sent.member(0), result="x")
    world.expect("y", "z", sent=sent.member(1), result="z")


@scenario
def large_flow(world):
    def send(app):
        large = app.say.options(meta={"filler": "." * 150_000})  # large enough for the flow to be sent in parts
        return chain(group(large.s(tag) for tag in "wxy"), app.say.s("z", results())).enqueue()

    world.start_workers()
    world.expect("w", "x", "y", "z", sent=world.call(send), result="z(['w', 'x', 'y'])")


@scenario
def child_dies_across(world):
    def send(app):
        broken = app.flaky.options(max_attempts=1)
        last = app.say.options(on_dead=app.clean_up).s("z")
        return chain(group(may_fail(broken.s("x", 1))), broken.options(queue="b").s("y", 1), last).enqueue()

    define_callbacks(world)
    world.start_workers()
    sent = world.call(send)
    world.expect("x1", "y1", sent=sent, result=JobFailed, dead=3)
    if sent.confirmed or world.effects:
        world.expect("clean up z")


@variants(retry_flow="a", retry_flow_across="b")
def dead_flow_is_retried(world, queue):
    @world.job()
    def first() -> None:
        world.record("x" if is_repaired else "failure")
        if not is_repaired:
            raise Discard("broken")

    def send(app):
        return chain(app.first.s(), app.say.options(queue=queue).s("y"), app.say.s("z")).enqueue()

    is_repaired = False
    world.start_workers()
    flow = world.without_faults(send)
    world.until(lambda: world.without_faults(lambda _: flow.job.state()) == "dead", "the flow does not die", 0.25)
    is_repaired = True
    world.retry(lambda app: app.mq.inspect.jobs(state="dead").retry())
    world.expect("failure", "x", "y", "z")


@variants(cancel_flow="cancel", remove_flow="remove")
def flow_dies_with_its_first_job(world, verb):
    """The last job's `on_dead` runs after a removal, and not after a cancel."""

    def send(app):
        last = app.say.options(on_dead=app.clean_up).s("z")
        return chain(app.say.after(hours=1).s("x"), app.say_in_b.s("y"), last).enqueue()

    define_callbacks(world)
    world.start_workers()
    *_, first = world.without_faults(send)
    world.retry(lambda app: getattr(app.mq.handle(first.id, queue="a"), verb)())
    world.expect(*["clean up z"] if verb == "remove" else [])
    world.retry(lambda app: app.mq.inspect.jobs(state="dead").remove())
