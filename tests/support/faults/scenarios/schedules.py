"""Declared and registered schedules. An effect's tag is its scheduled time, in seconds since the start."""

import time
from datetime import timedelta

from echomq import CatchUp, Every, current_job
from echomq.runtime.schedule_firing import simultaneous_schedules
from support.faults.scenarios import scenario, variants
from support.faults.simulation.scheduler import START

EVERY_FOUR = {"seconds": 4, "anchor": START, "name": "t", "catch_up": CatchUp.all(50), "args": ("old",)}


def define_tick(world, **options):
    """Define the job `tick`, and return a list that collects each run's argument and queue."""
    runs = []

    @world.job(**options)
    async def tick(word: str = "") -> None:
        world.record(f"{(current_job().slot - START).total_seconds():g}")
        runs.append((word, current_job().queue))

    return runs


def expect_every_four_seconds(world):
    """Check that exactly one schedule continues after the fault, and that it has skipped no scheduled time."""
    world.wait_for_jobs()
    count = len(world.tags())
    world.until(lambda: len(world.tags()) > count, "the schedule has stopped")
    if world.network.has_killed or world.failover:
        time.sleep(35)  # a worker that was killed, or whose farewell was lost, counts as live for 30 seconds
    active = world.without_faults(lambda app: app.mq.schedules())
    world.check(len(active) == 1, f"{len(active)} schedules are active")
    world.wait_for_jobs()
    times = sorted(map(int, world.tags()))
    world.expect(*map(str, range(times[0], times[-1] + 1, 4)))


@scenario
def schedule_declared(world):
    define_tick(world, schedule=Every(**EVERY_FOUR))
    world.start_workers()
    world.until(world.tags, "the schedule does not run")
    expect_every_four_seconds(world)


@variants(
    schedule_changed={"args": ("new",)},
    schedule_moved={"queue": "b"},
    schedule_renamed={"name": "other", "formerly": ("a", "t")},
)
def deploy_changes_a_schedule(world, change):
    define_tick(world, schedule=Every(**EVERY_FOUR))
    world.start_workers(1)
    world.until(world.tags, "the schedule does not run")
    old_release, new = world.new_release(), EVERY_FOUR | change
    runs = define_tick(world, schedule=Every(**new))
    world.start_workers(1)
    time.sleep(1)
    world.stop_workers(old_release)
    wanted = (*new["args"], new.get("queue", "a"))
    world.until(lambda: wanted in runs, "the change does not apply")
    expect_every_four_seconds(world)
    world.check(runs[-1] == wanted, f"the change was undone: {runs[-1]}")


@variants(schedule_after_end={"after_end": True}, schedule_waits={"overlap": "wait"})
def schedule_runs_twice(world, options):
    define_tick(world)
    world.start_workers()
    world.retry(lambda app: app.tick.every(seconds=1, name="t", max_runs=2, **options).register())
    world.until(lambda: len(world.tags()) >= 2, "the schedule has stopped")
    world.expect(*world.tags()[:2])
    time.sleep(2)
    if world.failover:  # the runs of the lost time don't count
        world.wait_for_jobs()
        world.allow(*world.tags()[:4])


@scenario
def schedules_simultaneous(world):
    simultaneous_schedules.PER_TURN = simultaneous_schedules.PER_CALL = 10  # so that a few schedules are enough
    names = [f"customer {number}" for number in range(40)]

    @world.job()
    async def digest(name: str) -> None:
        world.record(name)

    def register(app):
        for name in names:
            app.digest.every(hours=1, name=name, anchor=START + timedelta(seconds=1)).register(name)

    world.without_faults(register)
    time.sleep(1)
    world.start_workers()
    world.until(lambda: len(set(world.tags())) == len(names), "a schedule did not run")
    world.expect(*names)


@scenario
def schedule_registered(world):
    define_tick(world)
    world.retry(lambda app: app.tick.every(hours=1, name="t").register("old"))
    world.retry(lambda app: app.mq.schedule("t", queue="a").pause())
    world.retry(lambda app: app.tick.cron("0 9 * * *", name="t").register("new"))
    world.retry(lambda app: app.tick.cron("0 9 * * *", name="u").register("cancelled"))
    world.retry(lambda app: app.mq.schedule("u", queue="a").cancel())
    world.wait_for_fault()
    found = [(info.name, info.args, info.paused) for info in world.without_faults(lambda app: app.mq.schedules())]
    world.check(found == [("t", ("new",), True)], f"a confirmed call was undone: {found}")


@scenario
def backfill(world):
    define_tick(world)
    world.without_faults(lambda app: app.tick.cron("30 * * * *", name="t").register())
    world.start_workers()
    sent = world.call(lambda app: app.mq.schedule("t", queue="a").backfill(START - timedelta(hours=3), START))
    tags = ["-9000", "-5400", "-1800"]
    if sent.confirmed:
        world.expect(*tags)
        world.check(world.tags() == tags, f"out of order: {world.tags()}")
    else:
        world.allow(*tags)
