"""The scenario that runs every duty of `duties.py` side by side, under one load of `loads.py`."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict

from support.faults.simulation import scheduler
from support.faults.timeliness.duties import DUTIES, LEASE_S, define_probes, prepare
from support.faults.timeliness.loads import Load, define_refunds, define_work
from support.faults.timeliness.measures import LAST_DUE_S, Trial
from support.faults.world import World

_BEGIN_S = 60 - LAST_DUE_S
"""The last probes are due at a whole minute, because `Hours` can open only then."""


def check_duties(load: Load, world: World) -> None:
    bounds_s = {} if load.has_only_these_bounds else {name: duty.bound_s for name, duty in DUTIES.items()}
    bounds_s |= load.bounds_s
    done: dict[str, list[float]] = defaultdict(list)

    async def send(app):
        await prepare(app)
        await load.send(app)

    async def measure(app):
        trial = Trial(app, world.raw, time.time(), done, world.log)
        return await asyncio.gather(*(DUTIES[name].measure(trial, name, bound_s) for name, bound_s in bounds_s.items()))

    world.network.move_workers_away(load.distance_ms)
    define_probes(world, done)
    define_work(world)
    scheduler.wait(_BEGIN_S - 1)
    world.check(not (error := world.without_faults(send)), f"the load was not sent: {error!r}")
    define_refunds(world)
    scheduler.wait(_BEGIN_S - scheduler.now())
    answer = world.start_call(measure)
    _start_workers(world, load)
    world.until(answer, "the duties are not measured")
    if error := answer().error:
        raise error
    for (name, bound_s), late_s in zip(bounds_s.items(), answer().value, strict=True):
        world.network.trace("LATENESS of %s: %.2f s", name, late_s)
        world.check(late_s <= bound_s, f"{name}: {late_s:.1f} s late")
    world.stop_workers()
    world.raw.execute("FLUSHALL")  # the load need not end


def _start_workers(world: World, load: Load) -> None:
    options = {"concurrency": 10, "lease": LEASE_S, "grace": 0, **load.options}
    if load.is_bundled:
        world.start_workers(load.workers, queues=["a", "b", "rated"], **options)
    else:
        world.start_workers(load.workers, queues=["a"], **options)
        world.start_workers(1, queues=["b", "rated"], **options)
