"""Consumers and pumps finish a large flow whose sender died after the server accepted it."""

from __future__ import annotations

from echomq.identity.minter import mint
from echomq.protocol.verbs import flows
from echomq.runtime import Pump
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until


async def abandon_a_flow(scene: ConsumerScene) -> None:
    children = tuple(flows.Node(scene.queue, mint(), b"c") for _ in range(120))
    plan, answer = flows.add(flows.Node(scene.queue, mint(), b"p", children)), None
    async with aconnect(scene.server.url) as conn:
        while answer is not True:  # the reply to the last part
            answer = await conn.run(plan.send(answer))


async def test_idle_consumer_finishes_adding_an_abandoned_flow(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=20):
        for total in (b"121", b"242"):
            await abandon_a_flow(scene)
            await until(lambda total=total: scene.raw.execute("HGET", scene.key("metrics:completed"), "count") == total)


async def test_pump_finishes_adding_an_abandoned_flow(scene: ConsumerScene) -> None:
    await abandon_a_flow(scene)
    pump = Pump(scene.dial, scene.queue)
    await pump.beat()
    await pump.stop()
    assert scene.size("pending") == 120
