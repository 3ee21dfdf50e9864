"""The consumer runs what there is, as often as it should, as many at once as it may."""

from __future__ import annotations

import asyncio

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import ConnectError
from echomq.protocol.replies import Claimed
from echomq.runtime import ConnectionFactory, Consumer
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000


async def test_every_job_runs_once_and_its_row_is_deleted(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=300)
    async with scene.consuming(concurrency=40) as consumer:
        await until(lambda: consumer.tally.completed == 300)
    assert sorted(job.id for job in scene.seen) == ids
    assert scene.completed() == 300
    assert scene.raw.execute("KEYS", scene.key("job:*")) == []
    assert scene.size("active") == 0


async def test_handler_receives_the_claimed_job(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue("päyload")
    async with scene.consuming() as consumer:
        await until(lambda: consumer.tally.completed == 1)
    assert scene.seen == [Claimed(job_id, "päyload".encode(), attempts=1, failures=0, stalled=0)]


@pytest.mark.parametrize("concurrency", [1, 3])
async def test_running_jobs_reach_but_never_exceed_concurrency(scene: ConsumerScene, concurrency: int) -> None:
    running: set[str] = set()
    most = 0
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        nonlocal most
        running.add(job.id)
        most = max(most, len(running))
        await go.wait()
        running.discard(job.id)

    scene.enqueue(count=concurrency + 4)
    async with scene.consuming(handler, concurrency=concurrency) as consumer:
        await until(lambda: len(running) == concurrency)
        await consumer.beat()
        assert scene.size("active") == concurrency
        go.set()
        await until(lambda: consumer.tally.completed == concurrency + 4)
    assert most == concurrency


async def test_idle_consumer_starts_a_new_job_without_waiting_for_a_beat(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        for number in range(1, 6):
            await consumer.parked.reach(number)
            scene.enqueue()
            await until(lambda number=number: consumer.tally.completed == number)


async def test_jobs_enqueued_while_consumer_is_busy_run_without_a_beat(scene: ConsumerScene) -> None:
    blocked, go = asyncio.Event(), asyncio.Event()

    async def handler(job: Claimed) -> None:
        blocked.set()
        await go.wait()

    scene.enqueue()
    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await blocked.wait()
        scene.enqueue(count=3)
        go.set()
        await until(lambda: consumer.tally.completed == 4)


async def test_job_enqueued_without_a_wake_starts_at_the_next_beat(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=50) as consumer:
        await consumer.parked.reach(1)
        scene.enqueue(token=False)
        await until(lambda: consumer.tally.completed == 1)


@pytest.mark.usefixtures("no_timed_commands")
async def test_stale_wakes_do_not_cause_a_busy_loop(scene: ConsumerScene) -> None:
    for _ in range(64):
        scene.raw.execute("LPUSH", scene.key("wake"), "1")
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        await until(lambda: scene.size("wake") == 0)
        await consumer._chores.join()
        before = scene.transitions()
        await consumer.beat()
        assert scene.transitions() - before <= 4


async def test_full_consumer_passes_a_wake_to_another_consumer(scene: ConsumerScene) -> None:
    """The first consumer is parked when its only slot fills: the token that comes then is not its own to keep."""
    go = asyncio.Event()
    first: list[str] = []
    second: list[str] = []

    async def hold(job: Claimed) -> None:
        first.append(job.id)
        await go.wait()

    async def note(job: Claimed) -> None:
        second.append(job.id)

    async with scene.consuming(hold, beat_ms=MINUTE) as one:
        await one.parked.reach(1)
        # Admitted without a wake and found by a beat, so the listener is still listening when the slot is taken.
        scene.enqueue(token=False)
        await one.beat()
        await until(lambda: len(first) == 1)
        async with scene.consuming(note, beat_ms=MINUTE) as two:
            await two.parked.reach(1)
            scene.enqueue()
            await until(lambda: len(second) == 1)
            go.set()
            await until(lambda: one.tally.completed == 1)


async def test_consumer_becomes_idle_after_the_last_job_without_a_wake_or_beat(scene: ConsumerScene) -> None:
    scene.enqueue(count=3, token=False)
    async with scene.consuming(concurrency=10, beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        while not consumer.idle:
            await consumer.parked.next()
        assert consumer.tally.completed == 3


async def test_two_consumers_share_the_work_and_run_nothing_twice(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=200)
    runs: list[tuple[int, str]] = []

    def handler_of(number: int):
        async def handler(job: Claimed) -> None:
            runs.append((number, job.id))
            await until(lambda: len(dict(runs)) == 2, "both have begun")

        return handler

    async with (
        scene.consuming(handler_of(1), concurrency=5) as one,
        scene.consuming(handler_of(2), concurrency=5) as two,
    ):
        await until(lambda: one.tally.completed + two.tally.completed == 200)
    assert sorted(job_id for _, job_id in runs) == ids
    assert {number for number, _ in runs} == {1, 2}


async def test_calling_beat_directly_claims_and_completes_jobs(scene: ConsumerScene) -> None:
    scene.enqueue(count=2)
    consumer = Consumer(scene.dial, scene.queue, scene.note)
    await consumer.beat()
    await until(lambda: len(scene.seen) == 1)
    assert scene.completed() == 0
    await consumer.beat()
    assert scene.completed() == 1
    await until(lambda: len(scene.seen) == 2)
    await consumer.stop()
    assert scene.completed() == 2


async def test_paused_queue_runs_no_jobs_until_resumed(scene: ConsumerScene) -> None:
    scene.raw.execute("HSET", scene.key("meta"), "paused", "1")
    scene.enqueue()
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        await consumer.beat()
        assert scene.seen == []
        scene.raw.execute("HDEL", scene.key("meta"), "paused")
        scene.raw.execute("LPUSH", scene.key("wake"), "1")
        await until(lambda: consumer.tally.completed == 1)


async def test_start_raises_connect_error_when_the_server_is_unreachable(tmp_path) -> None:
    async def handler(job: Claimed) -> None: ...

    consumer = Consumer(ConnectionFactory(f"unix://{tmp_path}/none", timeout=0.2), "q", handler)
    with pytest.raises(ConnectError):
        await consumer.start()
    await consumer.stop()


@pytest.mark.parametrize(
    "options",
    [
        {"concurrency": 0},
        {"lease_ms": 0},
        {"beat_ms": 0},
        {"max_attempts": 0},
        {"max_stalled": 0},
        {"promote_batch": 0},
        {"retry_delay": "soon"},
        {"stuck_ms": 0},
    ],
)
def test_constructor_rejects_invalid_options_handler_and_queue_name(options) -> None:
    async def handler(job: Claimed) -> None: ...

    with pytest.raises(InvalidInputError):
        Consumer(ConnectionFactory("unix:///nowhere"), "q", handler, **options)
    with pytest.raises(InvalidInputError):
        Consumer(ConnectionFactory("unix:///nowhere"), "q", "no handler")
    with pytest.raises(InvalidInputError):
        Consumer(ConnectionFactory("unix:///nowhere"), "q{", handler)
