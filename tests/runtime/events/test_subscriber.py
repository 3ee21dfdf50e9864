"""What happens to jobs is published for whoever listens, in any process, and a listener bears whatever comes."""

from __future__ import annotations

import asyncio
import json
import threading

import pytest

from echomq.events import Event, events
from echomq.identity.errors import InvalidInputError
from echomq.protocol.backoff import Fixed
from echomq.protocol.replies import Admission, Claimed, Idle
from echomq.runtime import Later
from echomq.runtime.events.observers import Added, Cancelled, Dead, LimitHit, Stalled
from echomq.runtime.events.publisher import event_of
from echomq.runtime.events.subscriber import read
from echomq.wire import aconnect, connect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


async def test_job_lifecycle_events_are_published_in_order(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> object:
        if job.attempts == 1:
            return Later(1)
        if job.failures == 0:
            raise ValueError("no")
        return None

    async with aconnect(scene.server.url) as conn, events(conn, scene.queue) as received:
        async with scene.consuming(handler, beat_ms=MINUTE, retry_delay=Fixed(1), events=True) as consumer:
            await until(lambda: consumer.tally.completed == 1)
        found: list[Event] = []
        while not found or found[-1].event != "completed":
            event = await received.get()
            assert event is not None
            found.append(event)
    assert {event.job for event in found} == {job_id}
    messages = [(event.event, event.attempt) for event in found]
    assert messages == [
        ("active", 1),
        ("delayed", None),
        ("active", 1),
        ("retried", 1),
        ("active", 2),
        ("completed", 2),
    ]
    assert str(found[3].error).startswith("ValueError: no")


async def test_events_are_not_published_by_default(scene: ConsumerScene) -> None:
    scene.enqueue()
    before = scene.calls().get("publish", 0)
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await until(lambda: consumer.tally.completed == 1)
    assert scene.calls().get("publish", 0) == before


async def test_malformed_messages_are_skipped_and_counted(scene: ConsumerScene) -> None:
    good = json.dumps({"event": "progress", "job": "J", "progress": "40"})
    async with aconnect(scene.server.url) as conn, events(conn, scene.queue) as received:
        for text in (b"", b"\xff\xfe", b"[]", b'{"event":"x"}', b'{"event":"x","job":"J","n":1}', good):
            scene.raw.execute("PUBLISH", scene.key("events"), text)
        async for event in received:
            assert event == Event("progress", "J", {"progress": "40"})
            assert (event.progress, event.error, event.attempt) == ("40", None, None)
            break
        assert received.malformed == 5


async def test_subscription_survives_a_reconnect(scene: ConsumerScene) -> None:
    async with aconnect(scene.server.url, name="listener") as conn, events(conn, scene.queue) as received:
        assert scene.kill_clients("listener") == 1
        await until(lambda: received.restored == 1)
        await until(lambda: scene.raw.execute("PUBSUB", "NUMSUB", scene.key("events"))[1] == 1)
        scene.raw.execute("PUBLISH", scene.key("events"), '{"event":"active","job":"J"}')
        assert await received.get() == Event("active", "J", {})


def test_blocking_subscriber_can_be_iterated_in_a_thread(scene: ConsumerScene) -> None:
    found: list[Event] = []
    with connect(scene.server.url) as conn, events(conn, scene.queue) as received:
        assert received.get(timeout=0.01) is None
        thread = threading.Thread(target=lambda: found.extend(received), daemon=True)
        scene.raw.execute("PUBLISH", scene.key("events"), "no event")
        for number in range(3):
            scene.raw.execute("PUBLISH", scene.key("events"), json.dumps({"event": "active", "job": f"J{number}"}))
        thread.start()
        asyncio.run(until(lambda: len(found) == 3))
        received.close()
        thread.join()
        assert received.malformed == 1
        assert received.dropped == received.restored == 0
    assert [event.job for event in found] == ["J0", "J1", "J2"]


def test_observer_steps_convert_to_parsable_events_except_for_duplicates_and_limit_hits() -> None:
    for step in (
        Added("q", "J", Admission.ADMITTED),
        Added("q", "J", Admission.SCHEDULED),
        Dead("q", "J", "e"),
        Stalled("q", "J", dead=True),
        Cancelled("q", "J", "r"),
    ):
        event = event_of(step)
        assert event is not None
        assert read(json.dumps(event).encode()) is not None
    assert event_of(Added("q", "J", Admission.DUPLICATE)) is None
    assert event_of(LimitHit("q", Idle.RATE)) is None


def test_events_function_rejects_a_url_in_place_of_a_connector() -> None:
    with pytest.raises(InvalidInputError, match="needs a Connector or an AsyncConnector"):
        events("valkey://localhost", "q")  # type: ignore[call-overload]  (the mistake that is refused)
