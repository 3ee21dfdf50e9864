"""What a child in one queue signals to its parent in another is delivered: at once, and once in effect."""

from __future__ import annotations

import asyncio

import pytest

from echomq.identity.minter import mint
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin, flows, jobs
from echomq.protocol.verbs.flows import Node, OnDeath
from echomq.runtime import Bury, Done, Pump
from echomq.runtime.maintenance.flow_outbox import ParentNotices
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until
from support.servers import Server

MINUTE = 60_000


@pytest.fixture
def other(server: Server, scene: ConsumerScene):
    with ConsumerScene(server, scene.queue + "-parent") as each:
        yield each


async def flow(
    scene: ConsumerScene, other: ConsumerScene, children: int = 1, on_death: OnDeath = OnDeath.FAIL_PARENT
) -> str:
    """A parent in the queue of `other`, whose children lie in the queue of `scene`."""
    root = Node(
        other.queue,
        mint(),
        b"p",
        tuple(Node(scene.queue, mint(), b"c", on_death=on_death) for _ in range(children)),
    )
    async with aconnect(scene.server.url) as conn:
        await conn.run(flows.add(root))
    return root.id


def outbox(scene: ConsumerScene) -> int:
    return int(scene.raw.execute("LLEN", scene.key("flow:outbox")))


async def test_completed_children_release_the_parent_at_once_with_their_results(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    parent = await flow(scene, other, children=3)

    async def handler(job: Claimed) -> Done:
        return Done(b"of " + job.id.encode())

    async with scene.consuming(handler, beat_ms=MINUTE) as child, other.consuming(beat_ms=MINUTE) as above:
        await until(lambda: above.tally.completed == 1)
        assert child.tally.completed == 3
        assert child.tally.refused == 0
    assert [job.id for job in other.seen] == [parent]
    flat = other.raw.execute("HGETALL", other.key(f"job:{parent}:processed"))
    assert flat[1::2] == [b"of " + child_id for child_id in flat[::2]]
    assert outbox(scene) == 0


async def test_dead_child_fails_the_parent_at_once(scene: ConsumerScene, other: ConsumerScene) -> None:
    parent = await flow(scene, other)

    async def handler(job: Claimed) -> Bury:
        return Bury("no use")

    async with scene.consuming(handler, beat_ms=MINUTE):
        await until(lambda: other.row(parent)["state"] == "dead")
    assert other.row(parent)["last_error"].endswith("failed: no use")
    assert outbox(scene) == 0


async def test_parent_is_notified_when_its_child_dies_by_stalling(scene: ConsumerScene, other: ConsumerScene) -> None:
    parent = await flow(scene, other, on_death=OnDeath.IGNORE)
    async with aconnect(scene.server.url) as conn:
        claims = await conn.run(jobs.claim_many(scene.queue, 1))
    async with scene.consuming(beat_ms=MINUTE, max_stalled=1) as consumer:
        await consumer.parked.reach(1)
        scene.raw.execute("ZADD", scene.key("active"), "1", claims.jobs[0].id)
        await consumer.beat()  # its second: no look of its own accord
        await until(lambda: other.row(parent)["state"] == "pending")
    assert outbox(scene) == 0


async def test_notice_left_by_a_dead_worker_is_delivered_at_a_beat(scene: ConsumerScene, other: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=30) as consumer:
        await consumer.parked.reach(1)
        parent = await flow(scene, other)
        # As if its pump had died between the completion and the delivery.
        async with aconnect(scene.server.url) as conn:
            await until(lambda: consumer.tally.completed == 1)
            await until(lambda: other.row(parent)["state"] == "pending")
            child = mint()
            scene.raw.execute("RPUSH", scene.key("flow:outbox"), f"{other.queue}\0{parent}\0{child}\0late")
            await until(lambda: outbox(scene) == 0)
            assert await conn.run(flows.children_values(other.queue, parent))


async def test_a_malformed_entry_is_set_aside_logged_and_counted(
    scene: ConsumerScene, other: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    parent = await flow(scene, other)
    for bad in (b"", b"nonsense", b"\0fail\0a\0b", f"q{{\0{parent}\0{parent}\0r".encode()):
        scene.raw.execute("LPUSH", scene.key("flow:outbox"), bad)
    pump = Pump(scene.dial, scene.queue)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 1)
        await pump.beat()
        await until(lambda: outbox(scene) == 0)
    await pump.stop()
    assert other.row(parent)["state"] == "pending"
    assert scene.raw.execute("LLEN", scene.key("flow:rejected")) == 4
    assert sum("set aside" in record.getMessage() for record in caplog.records) >= 4


async def test_deliver_drains_an_outbox_larger_than_one_batch(scene: ConsumerScene, other: ConsumerScene) -> None:
    parent = await flow(scene, other, children=25)
    async with aconnect(scene.server.url) as conn:
        claims = await conn.run(jobs.claim_many(scene.queue, 25))
        await conn.run(jobs.complete_many(scene.queue, [(job.id, job.attempts) for job in claims.jobs]))
        box = ParentNotices(scene.queue, batch=10)
        assert await box.deliver(conn) == 25
        assert await box.deliver(conn) == 0
    assert other.row(parent)["state"] == "pending"


async def test_paused_delivery_continues_its_pass_and_tries_a_refused_notice_once(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    parent, refused = await flow(scene, other, children=9), await flow(scene, other, children=3)
    other.raw.execute("SET", other.key(f"job:{refused}:processed"), "no hash, so every signal is refused")
    async with aconnect(scene.server.url) as conn:
        claims = await conn.run(jobs.claim_many(scene.queue, 12))
        await conn.run(jobs.complete_many(scene.queue, [(job.id, job.attempts) for job in reversed(claims.jobs)]))
        box = ParentNotices(scene.queue, batch=3)
        scene.raw.execute("CONFIG", "RESETSTAT")
        assert [await box.deliver(conn, lambda: True) for _ in range(5)] == [0, 3, 3, 3, 0]
        assert b"errorstat_WRONGTYPE:count=3\r" in scene.raw.execute("INFO", "errorstats")
        assert other.row(parent)["state"] == "pending"
        other.raw.execute("DEL", other.key(f"job:{refused}:processed"))
        assert await box.deliver(conn) == 3


async def test_refused_notice_stays_in_the_outbox_without_blocking_others(
    scene: ConsumerScene, other: ConsumerScene, caplog: pytest.LogCaptureFixture
) -> None:
    parent = await flow(scene, other, children=2)
    refused = mint()
    row = other.key(f"job:{refused}")
    other.raw.execute("HSET", row, "state", "awaiting_children", "attempts", "0", "payload", "x")
    other.raw.execute("SET", row + ":dependencies", "5")
    other.raw.execute("SET", row + ":processed", "no hash, so every signal is refused")
    entries = [f"{other.queue}\0{refused}\0{mint()}\0r" for _ in range(5)]
    for entry in entries:
        scene.raw.execute("RPUSH", scene.key("flow:outbox"), entry)
    async with aconnect(scene.server.url) as conn:
        claims = await conn.run(jobs.claim_many(scene.queue, 2))
        await conn.run(jobs.complete_many(scene.queue, [(job.id, job.attempts) for job in claims.jobs]))
        box = ParentNotices(scene.queue, batch=3)
        for _ in range(4):
            await box.deliver(conn)
        assert other.row(parent)["state"] == "pending"
        assert box.stuck == outbox(scene) == 5
        assert sum("outcome to its parent, and will try" in record.getMessage() for record in caplog.records) == 5
        other.raw.execute("DEL", row + ":processed")
        assert await box.deliver(conn) == 5
    assert outbox(scene) == 0
    assert other.row(refused)["state"] == "pending"


async def test_concurrent_deliveries_count_each_notice_exactly_once(scene: ConsumerScene, other: ConsumerScene) -> None:
    parent = await flow(scene, other, children=60)
    async with aconnect(scene.server.url) as conn, aconnect(scene.server.url) as second:
        claims = await conn.run(jobs.claim_many(scene.queue, 60))
        await conn.run(jobs.complete_many(scene.queue, [(job.id, job.attempts) for job in claims.jobs]))
        boxes = [ParentNotices(scene.queue, batch=7) for _ in range(4)]
        links = [conn, second, conn, second]
        await asyncio.gather(*(box.deliver(link) for box, link in zip(boxes, links, strict=True)))
        assert await conn.run(flows.outstanding(other.queue, parent)) == 0
    assert sum(box.delivered for box in boxes) == 60
    assert outbox(scene) == 0


async def test_parent_is_notified_of_a_child_that_finishes_during_shutdown(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    parent = await flow(scene, other)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()

    async with scene.consuming(handler, beat_ms=MINUTE, grace_ms=10 * MINUTE):
        await until(lambda: scene.seen)
        asyncio.get_running_loop().call_later(0.05, go.set)
    assert other.row(parent)["state"] == "pending"


async def chain(scene: ConsumerScene, *above: ConsumerScene, on_death: OnDeath = OnDeath.FAIL_PARENT) -> list[str]:
    """A flow of one node a queue, its leaf in the queue of `scene`; the ids from there upwards."""
    node = Node(scene.queue, mint(), b"c")
    ids = [node.id]
    for each in above:
        node = Node(each.queue, mint(), b"p", (node,), on_death)
        ids.append(node.id)
    async with aconnect(scene.server.url) as conn:
        await conn.run(flows.add(node))
    return ids


async def test_child_death_propagates_to_ancestors_in_all_queues_at_once(
    scene: ConsumerScene, other: ConsumerScene, server: Server
) -> None:
    with (
        ConsumerScene(server, scene.queue + "-third") as third,
        ConsumerScene(server, scene.queue + "-fourth") as fourth,
    ):
        scenes = (other, third, other, fourth, third, scene, fourth)  # 8 levels with the leaf's
        _, *parents = await chain(scene, *scenes)

        async def handler(job: Claimed) -> Bury:
            return Bury("no use")

        # Nobody serves the queues above, and the next beat is a minute away.
        async with scene.consuming(handler, beat_ms=MINUTE):
            await until(lambda: scenes[-1].row(parents[-1])["state"] == "dead")
            await until(lambda: all(outbox(each) == 0 for each in scenes))
        assert {each.row(parent)["state"] for each, parent in zip(scenes, parents, strict=True)} == {"dead"}


async def test_ignored_death_of_a_middle_job_releases_the_root_at_once(
    scene: ConsumerScene, other: ConsumerScene, server: Server
) -> None:
    with ConsumerScene(server, scene.queue + "-third") as third:
        _, middle, root = await chain(scene, other, third)
        async with aconnect(scene.server.url) as conn:
            row = other.key(f"job:{middle}")
            other.raw.execute("HSET", row, "parent_policy", "id")
            claims = await conn.run(jobs.claim_many(scene.queue, 1))
            job = claims.jobs[0]
            await conn.run(jobs.retry(scene.queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error="e"))
            assert await ParentNotices(scene.queue).deliver(conn) == 1
            assert third.row(root)["state"] == "pending"
            assert outbox(other) == 0


async def test_refused_notice_to_a_grandparent_stays_for_the_next_delivery(
    scene: ConsumerScene, other: ConsumerScene, server: Server
) -> None:
    with ConsumerScene(server, scene.queue + "-third") as third:
        _, middle, root = await chain(scene, other, third)
        third.raw.execute("SET", third.key(f"job:{root}:failed"), "no hash, so the signal is refused")
        async with aconnect(scene.server.url) as conn:
            claims = await conn.run(jobs.claim_many(scene.queue, 1))
            job = claims.jobs[0]
            await conn.run(jobs.retry(scene.queue, job.id, job.attempts, delay_ms=0, max_attempts=1, error="e"))
            assert await ParentNotices(scene.queue).deliver(conn) == 1
            assert (other.row(middle)["state"], outbox(scene), outbox(other)) == ("dead", 0, 1)
            third.raw.execute("DEL", third.key(f"job:{root}:failed"))
            assert await ParentNotices(other.queue).deliver(conn) == 1
        assert third.row(root)["state"] == "dead"


async def test_duplicate_death_notice_is_dropped_after_parent_and_child_are_retried(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    parent = await flow(scene, other)
    async with aconnect(scene.server.url) as conn:
        box = ParentNotices(scene.queue)
        for token in (1, 2):  # the second life ends like the first, and counts like it
            (job,) = (await conn.run(jobs.claim_many(scene.queue, 1))).jobs
            await conn.run(jobs.retry(scene.queue, job.id, token, delay_ms=0, max_attempts=1, error="e"))
            (entry,) = await conn.run(flows.outbox(scene.queue))
            assert await box.deliver(conn) == 1
            assert (other.row(parent)["state"], outbox(scene)) == ("dead", 0)
            await conn.run(admin.reprocess_job(other.queue, parent))
            await conn.run(admin.reprocess_job(scene.queue, job.id))
            # As if the pump had died before it settled, and another client had given the child its life.
            scene.raw.execute("RPUSH", scene.key("flow:outbox"), entry)
            await box.deliver(conn)
            assert (other.row(parent)["state"], outbox(scene), box.stuck) == ("awaiting_children", 0, 0)
        (job,) = (await conn.run(jobs.claim_many(scene.queue, 1))).jobs
        await conn.run(jobs.complete_many(scene.queue, [(job.id, job.attempts)]))
        await box.deliver(conn)
    assert other.row(parent)["state"] == "pending"


async def test_duplicate_death_notice_fails_a_retried_parent_if_the_child_is_still_dead(
    scene: ConsumerScene, other: ConsumerScene
) -> None:
    parent = await flow(scene, other)
    async with aconnect(scene.server.url) as conn:
        (job,) = (await conn.run(jobs.claim_many(scene.queue, 1))).jobs
        await conn.run(jobs.retry(scene.queue, job.id, 1, delay_ms=0, max_attempts=1, error="e"))
        (entry,) = await conn.run(flows.outbox(scene.queue))
        box = ParentNotices(scene.queue)
        await box.deliver(conn)
        await conn.run(admin.reprocess_job(other.queue, parent))
        scene.raw.execute("RPUSH", scene.key("flow:outbox"), entry)
        await box.deliver(conn)  # the child is dead as it says, so it stands
    assert (other.row(parent)["state"], outbox(scene)) == ("dead", 0)
