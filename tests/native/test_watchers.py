"""The commands write through open keys, so they must trigger WATCH and keyspace events themselves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from echomq.protocol.call import Call
from echomq.protocol.verbs import jobs
from echomq.protocol.verbs.jobs import complete_and_claim
from support.call_runner import Scene
from support.native import Pair
from support.servers import Server


@pytest.fixture
def notifying_server(server: Server) -> Iterator[Server]:
    """The server, with keyspace events on."""
    with server.client() as client:
        client.execute("CONFIG", "SET", "notify-keyspace-events", "KA")
        yield server
        client.execute("CONFIG", "SET", "notify-keyspace-events", "")


def noticed(
    server: Server, scene: Scene, ids: list[str], call: Call[Any]
) -> tuple[set[str], list[tuple[bytes, bytes]]]:
    """The keys whose WATCH a call breaks, and its keyspace events."""
    names = ["pending", "active", "schedule", "wake", "metrics:completed", *(f"job:{job_id}" for job_id in ids)]
    channel = f"__keyspace@0__:{scene.keys.base}".encode()
    with ExitStack() as stack:
        subscriber = stack.enter_context(server.client())
        subscriber.execute("PSUBSCRIBE", channel + b"*")
        watchers = {name: stack.enter_context(server.client()) for name in names}
        for name, watcher in watchers.items():
            watcher.execute("WATCH", scene.keys.base + name)
            watcher.execute("MULTI")
        scene.runner.reply(call)
        scene.execute("PUBLISH", channel, "end")
        events: list[tuple[bytes, bytes]] = []
        while (message := subscriber.receive())[2] != channel:
            events.append((message[2].removeprefix(channel), message[3]))
        return {name for name, watcher in watchers.items() if watcher.execute("EXEC") is None}, sorted(events)


def test_commands_trigger_the_same_watches_and_keyspace_events_as_scripts(notifying_server: Server, pair: Pair) -> None:
    a, b, c, d = ids = pair.mint_many(4)
    steps: list[Callable[[str], Call[Any]]] = [
        lambda queue: jobs.enqueue(queue, a, b"p"),
        lambda queue: jobs.enqueue_many(queue, [(a, b"p"), (b, b"p"), (c, b"p")]),
        lambda queue: jobs.enqueue_at(queue, d, b"p", at_ms=1),
        jobs.promote,
        lambda queue: jobs.claim_many(queue, 1),
        lambda queue: complete_and_claim(queue, [(a, 1)], 2),
        lambda queue: complete_and_claim(queue, [(b, 1), (b, 1), (c, 9)], 1),
        lambda queue: complete_and_claim(queue, [(c, 1), (d, 1)], 1),
    ]
    for step in steps:
        native, script = (
            noticed(notifying_server, scene, ids, step(scene.queue)) for scene in (pair.native, pair.script)
        )
        assert native == script
        assert all(native)


def test_calls_that_write_nothing_trigger_no_watch_or_keyspace_event(notifying_server: Server, scene: Scene) -> None:
    ids = scene.minter.mint_many(2)
    admission = jobs.enqueue_many(scene.queue, [(job_id, b"p") for job_id in ids])
    scene.run(admission)
    scene.execute("HSET", scene.keys.job(ids[1]), "cancel", "no longer wanted")
    for call in (admission, jobs.enqueue(scene.queue, ids[0], b"p"), jobs.claim_many(scene.queue, 2)):
        assert noticed(notifying_server, scene, ids, call) == (set(), [])
