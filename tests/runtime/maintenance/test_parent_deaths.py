"""A parent that dies with its child is reported like any other death, once, by whoever has seen the child die."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

from echomq.identity.minter import mint
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.flows import Node, OnDeath
from echomq.runtime import Bury, Metronome, Pump, StalledSweep
from echomq.runtime.events.observers import Cancelled, Dead, Step, Telemetry
from echomq.runtime.events.subscriber import events
from echomq.runtime.maintenance.flow_outbox import ParentNotices
from echomq.runtime.maintenance.parent_deaths import ParentDeaths
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until
from support.servers import Server

MINUTE = 60_000


@pytest.fixture
def other(server: Server, scene: ConsumerScene) -> Iterator[ConsumerScene]:
    with ConsumerScene(server, scene.queue + "-parent") as each:
        yield each


class DeathLog:
    """Observers who remember the deaths."""

    def __init__(self) -> None:
        self.dead: list[Dead] = []
        self.watch = Telemetry(self._hear)

    def _hear(self, step: Step) -> None:
        if isinstance(step, Dead):
            self.dead.append(step)

    def above(self, *leaves: str) -> list[tuple[str, str, str]]:
        """The deaths of others than these, with their reasons."""
        return [(step.queue, step.job, step.error) for step in self.dead if step.job not in leaves]


async def bury(_: Claimed) -> Bury:
    return Bury("no use")


async def add(
    scene: ConsumerScene, *queues: str, leaves: int = 1, on_death: OnDeath = OnDeath.FAIL_PARENT
) -> list[list[str]]:
    """A flow with a parent in each queue, one above the other, and leaves in the last one; the ids by level."""
    levels = [[mint()] for _ in queues[:-1]] + [[mint() for _ in range(leaves)]]
    below = tuple(Node(queues[-1], leaf, b"leaf", on_death=on_death) for leaf in levels[-1])
    for queue, (job_id,) in zip(queues[-2::-1], levels[-2::-1], strict=True):
        below = (Node(queue, job_id, b"parent", below),)
    async with aconnect(scene.server.url) as conn:
        await conn.run(flows.add(below[0]))
    return levels


async def lapse(scene: ConsumerScene, job_id: str) -> None:
    """An active job, and its lease long over."""
    async with aconnect(scene.server.url) as conn:
        claimed = await conn.run(jobs.claim(scene.queue))
        assert claimed is not None
        assert claimed.id == job_id
    scene.raw.execute("ZADD", scene.key("active"), "1", job_id)


async def dies(scene: ConsumerScene, error: str = "e") -> str:
    """The next job of a queue, dead by hand, so that nobody has seen it."""
    async with aconnect(scene.server.url) as conn:
        job = await conn.run(jobs.claim(scene.queue))
        assert job is not None
        await conn.run(jobs.retry(scene.queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error=error))
        return job.id


def chained(leaf: str, *above: tuple[str, str], error: str) -> list[tuple[str, str, str]]:
    """The deaths above a leaf, lowest first, as they are to be reported."""
    out: list[tuple[str, str, str]] = []
    for queue, job_id in above:
        error = f"child {leaf} failed: {error}"
        out.append((queue, job_id, error))
        leaf = job_id
    return out


async def test_burying_a_child_reports_each_ancestor_death_once(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    q, death_log = scene.queue, DeathLog()
    (top,), (mid,), (leaf,) = await add(scene, q, q, q)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch):
        await until(lambda: len(death_log.dead) == 3)
    assert death_log.dead[0] == Dead(q, leaf, "no use")
    assert death_log.above(leaf) == chained(leaf, (q, mid), (q, top), error="no use")
    messages = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert [sum(f"job {job_id} of {q} is dead" in line for line in messages) for job_id in (leaf, mid, top)] == [
        1,
        1,
        1,
    ]


async def test_deaths_are_reported_up_to_the_root_of_an_eight_level_flow(scene: ConsumerScene) -> None:
    death_log = DeathLog()
    *above, (leaf,) = await add(scene, *[scene.queue] * flows.MAX_LEVELS)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch):
        await until(lambda: len(death_log.dead) == flows.MAX_LEVELS)
    assert [job for _, job, _ in death_log.above(leaf)] == [job_id for (job_id,) in reversed(above)]


async def test_parent_death_is_reported_once_when_children_die_in_several_workers(scene: ConsumerScene) -> None:
    q, death_log = scene.queue, DeathLog()
    (top,), (mid,), leaves = await add(scene, q, q, q, leaves=20)
    async with AsyncExitStack() as stack:
        for _ in range(2):
            await stack.enter_async_context(scene.consuming(bury, concurrency=3, beat_ms=MINUTE, watch=death_log.watch))
        await until(lambda: len({step.job for step in death_log.dead}) == 22)
    assert sorted(job for _, job, _ in death_log.above(*leaves)) == sorted((mid, top))


async def test_ignored_child_death_reports_no_parent_death(scene: ConsumerScene) -> None:
    death_log = DeathLog()
    (parent,), (leaf,) = await add(scene, scene.queue, scene.queue, on_death=OnDeath.IGNORE)

    async def handler(job: Claimed) -> Bury | None:
        return Bury("no use") if job.id == leaf else None

    async with scene.consuming(handler, beat_ms=MINUTE, watch=death_log.watch) as consumer:
        await until(lambda: consumer.tally.completed == 1)
    assert (death_log.above(leaf), scene.row(parent)) == ([], {})


@pytest.mark.parametrize("sweeper", ["consumer", "metronome", "loop"])
async def test_stalled_sweep_reports_parent_deaths(scene: ConsumerScene, sweeper: str) -> None:
    q, death_log = scene.queue, DeathLog()
    (top,), (mid,), (leaf,) = await add(scene, q, q, q)
    await lapse(scene, leaf)
    loop: Any = None
    if sweeper == "consumer":
        loop = scene.consuming(beat_ms=MINUTE, max_stalled=1, watch=death_log.watch)
    elif sweeper == "metronome":
        loop = Metronome(scene.dial, q, beat_ms=MINUTE, max_stalled=1, watch=death_log.watch)
    else:
        loop = StalledSweep(scene.dial, q, watch=death_log.watch)
    async with loop:
        await until(lambda: len(death_log.dead) == 3)
    assert death_log.above(leaf) == chained(leaf, (q, mid), (q, top), error="stalled")


async def test_worker_reports_parent_deaths_in_another_queue(scene: ConsumerScene, other: ConsumerScene) -> None:
    p, death_log = other.queue, DeathLog()
    (top,), (mid,), (leaf,) = await add(scene, p, p, scene.queue)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch):
        await until(lambda: len(death_log.dead) == 3)
    assert death_log.above(leaf) == chained(leaf, (p, mid), (p, top), error="no use")


async def test_two_pumps_report_each_parent_once(scene: ConsumerScene, other: ConsumerScene) -> None:
    death_log, p = DeathLog(), other.queue
    parents = [(await add(scene, p, scene.queue))[0][0] for _ in range(20)]
    for _ in parents:
        await dies(scene)
    pumps = [Pump(scene.dial, scene.queue, watch=death_log.watch) for _ in range(2)]
    await asyncio.gather(*(pump.beat() for pump in pumps))
    for pump in pumps:
        await pump.stop()
    assert sorted(step.job for step in death_log.dead) == sorted(parents)


async def test_deaths_propagated_across_three_queues_are_all_reported(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    death_log, q, p, t = DeathLog(), scene.queue, other.queue, scene.queue + "-third"
    (top,), (high,), (mid,), _ = await add(scene, t, p, p, q)
    leaf = await dies(scene)
    async with aconnect(scene.server.url) as conn:
        await ParentNotices(q, parent_deaths=ParentDeaths(q, death_log.watch)).deliver(conn)
    reported = sorted((step.queue, step.job, step.error) for step in death_log.dead)
    assert reported == sorted(chained(leaf, (p, mid), (p, high), (t, top), error="e"))


async def test_a_parent_that_was_dead_already_is_not_reported_again(scene: ConsumerScene, other: ConsumerScene) -> None:
    q, p, death_log = scene.queue, other.queue, DeathLog()
    (near,), (leaf,) = await add(scene, q, q)
    (far,), _ = await add(scene, p, q)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch) as consumer:
        await until(lambda: len(death_log.dead) == 4)
        death_log.dead.clear()
        other.raw.execute("HINCRBY", other.key(f"job:{far}"), "died_ms", "-5000")  # some time has passed
        scene.raw.execute("HINCRBY", scene.key(f"job:{near}"), "died_ms", "-5000")
        async with aconnect(scene.server.url) as conn:
            dead = await conn.run(jobs.browse_dead(q))
            children = [job_id for job_id in dead if job_id != near]
            for job_id in children:
                await conn.run(admin.reprocess_job(q, job_id))
            await until(lambda: consumer.tally.buried == 4)
            await until(lambda: scene.raw.execute("LLEN", scene.key("flow:outbox")) == 0)
            await until(lambda: consumer.idle)  # it has read the child's row
            # The end of a child that is taken away is a signal as well, and kills nobody.
            await conn.run(admin.remove_job(q, next(job_id for job_id in children if job_id != leaf)))
            await consumer.beat()
            await consumer.beat()
            await until(lambda: scene.raw.execute("LLEN", scene.key("flow:outbox")) == 0)
    assert sorted(step.job for step in death_log.dead) == sorted(children)
    assert other.row(far)["state"] == scene.row(near)["state"] == "dead"


async def test_parent_death_is_reported_again_after_a_retry(scene: ConsumerScene) -> None:
    q, death_log = scene.queue, DeathLog()
    (parent,), (leaf,) = await add(scene, q, q)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch), aconnect(scene.server.url) as conn:
        await until(lambda: len(death_log.dead) == 2)
        await conn.run(admin.reprocess_job(q, parent))
        await conn.run(admin.reprocess_job(q, leaf))
        await until(lambda: len(death_log.dead) == 4)
    assert [step.job for step in death_log.dead] == [leaf, parent] * 2


async def test_cancelling_an_active_child_reports_the_parent_death(scene: ConsumerScene) -> None:
    q, steps = scene.queue, list[Step]()
    (parent,), (leaf,) = await add(scene, q, q)

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await asyncio.Event().wait()

    async with (
        scene.consuming(handler, beat_ms=MINUTE, interrupt=True, watch=Telemetry(steps.append)),
        aconnect(scene.server.url) as conn,
    ):
        await until(lambda: scene.seen)
        await conn.run(admin.cancel_job(q, leaf, reason="why"))
        await until(lambda: any(isinstance(step, Dead) for step in steps))
    ends = [step for step in steps if isinstance(step, Dead | Cancelled)]
    assert [type(step) for step in ends] == [Cancelled, Dead]
    assert ends[1].job == parent


async def test_parent_deaths_are_published_as_dead_events(scene: ConsumerScene) -> None:
    q = scene.queue
    (top,), (mid,), (leaf,) = await add(scene, q, q, q)
    found: list[str | None] = []
    async with (
        aconnect(scene.server.url) as conn,
        events(conn, q) as received,
        scene.consuming(bury, beat_ms=MINUTE, events=True, watch=Telemetry()),
    ):
        while len(found) < 3:
            event = await received.get()
            assert event is not None
            found += [event.job] if event.event == "dead" else []
    assert found == [leaf, mid, top]


async def test_parent_death_is_reported_before_stop_returns(scene: ConsumerScene) -> None:
    q, death_log = scene.queue, DeathLog()
    _, (leaf,) = await add(scene, q, q)
    go = asyncio.Event()

    async def handler(job: Claimed) -> Bury:
        scene.seen.append(job)
        await go.wait()
        return Bury("no use")

    async with scene.consuming(handler, beat_ms=MINUTE, watch=death_log.watch) as consumer:
        await until(lambda: scene.seen)
        stopping = asyncio.ensure_future(consumer.stop(MINUTE))
        go.set()
        await stopping
        assert len(death_log.above(leaf)) == 1


async def test_unreadable_outbox_does_not_block_parent_death_reports(scene: ConsumerScene) -> None:
    q, death_log = scene.queue, DeathLog()
    scene.raw.execute("SET", scene.key("flow:outbox"), "no list")
    _, (leaf,) = await add(scene, q, q)
    async with scene.consuming(bury, beat_ms=MINUTE, watch=death_log.watch):
        await until(lambda: len(death_log.above(leaf)) == 1)
        _, (again,) = await add(scene, q, q)
        await until(lambda: len(death_log.above(leaf, again)) == 2)
    scene.raw.execute("DEL", scene.key("flow:outbox"))


async def test_reporting_parent_deaths_sends_no_commands_if_there_are_no_observers(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    for queue in (scene.queue, other.queue):
        await add(scene, queue, scene.queue)
    spent: list[int] = []
    for watch in (Telemetry(), Telemetry(lambda _: None)):
        async with aconnect(scene.server.url) as conn:
            parent_deaths = ParentDeaths(scene.queue, watch)
            job_id = await dies(scene)
            before = sum(scene.calls().values())
            parent_deaths.child_died(job_id)
            for entry in await conn.run(flows.outbox(scene.queue)):
                parent_deaths.delivered(scene.queue, entry)
            await parent_deaths.report(conn)
            spent.append(sum(scene.calls().values()) - before - 2)  # beside the outbox, and the count itself
    assert spent[0] == 0
    assert spent[1] > 0


async def test_dead_job_without_a_parent_costs_one_hmget(scene: ConsumerScene) -> None:
    scene.enqueue()
    job_id = await dies(scene)
    parent_deaths = ParentDeaths(scene.queue, Telemetry(lambda _: None))
    async with aconnect(scene.server.url) as conn:
        before = scene.calls().get("hmget", 0)
        parent_deaths.child_died(job_id)
        await parent_deaths.report(conn)
        assert scene.calls().get("hmget", 0) - before == 1


async def test_failed_parent_lookup_is_logged_and_does_not_block_other_reports(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    q, death_log = scene.queue, DeathLog()
    (parent,), (leaf,) = await add(scene, q, q)
    odd, gone = scene.enqueue(count=2)
    scene.raw.execute("SET", scene.key(f"job:{gone}x"), "no row")
    scene.raw.execute("HSET", scene.key(f"job:{odd}"), "parent", b"\xff")
    async with scene.consuming(bury, beat_ms=MINUTE, watch=Telemetry()) as consumer:
        await until(lambda: consumer.tally.buried == 3)
    parent_deaths = ParentDeaths(q, death_log.watch)
    async with aconnect(scene.server.url) as conn:
        parent_deaths.child_died(gone + "x", odd, leaf)
        await parent_deaths.report(conn)
        assert [step.job for step in death_log.dead] == [parent]
        parent_deaths.child_died(leaf)
    await parent_deaths.report(conn)  # closed
    scene.raw.execute("DEL", scene.key(f"job:{gone}x"))
    scene.raw.execute("HDEL", scene.key(f"job:{odd}"), "parent")
    assert not parent_deaths
    messages = [record.getMessage() for record in caplog.records if "could not report" in record.getMessage()]
    assert [next(job_id for job_id in (gone + "x", odd, leaf) if job_id in line) for line in messages] == [
        gone + "x",
        odd,
        leaf,
    ]
