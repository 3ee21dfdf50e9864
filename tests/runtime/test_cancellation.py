"""An active job that is cancelled learns of it, in any process, and no attempt of it follows."""

from __future__ import annotations

import asyncio
import json
import logging
import threading

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.backoff import Fixed
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import admin, jobs
from echomq.runtime import CancelToken, InThread, JobCancelledError, Later, Router, current_token
from echomq.runtime.events.observers import Cancelled, Dead, Delayed, Retried, Step, Telemetry
from echomq.runtime.events.subscriber import cancel_request_in
from echomq.wire import aconnect
from support.consumer_scene import ConsumerScene, until

MINUTE = 60_000
HOUR = 60 * MINUTE
LEASE = 400


async def cancel(scene: ConsumerScene, job_id: str, reason: str = "enough") -> None:
    async with aconnect(scene.server.url) as conn:
        assert await conn.run(admin.cancel_job(scene.queue, job_id, reason=reason)) is admin.Cancellation.REQUESTED


def buried(scene: ConsumerScene, job_id: str) -> str | None:
    row = scene.row(job_id)
    return row["last_error"] if row.get("state") == "dead" else None


async def test_coroutine_sees_a_cancel_request_without_waiting_for_a_beat_or_renewal(
    scene: ConsumerScene,
) -> None:
    (job_id,) = scene.enqueue()
    tokens: list[CancelToken] = []
    reported: list[tuple[str, str]] = []

    async def handler(job: Claimed) -> None:
        token = current_token()
        tokens.append(token)
        await until(token.check)
        token.raise_if_cancelled()

    async with scene.consuming(
        handler,
        concurrency=2,
        beat_ms=MINUTE,
        lease_ms=10 * MINUTE,
        on_cancel=lambda job, reason: reported.append((job.id, reason)),
    ) as consumer:
        await consumer.parked.reach(1)
        await until(lambda: tokens)
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.buried == 1)
    assert buried(scene, job_id) == "cancelled: enough"
    assert reported == [(job_id, "cancelled: enough")]
    assert tokens[0].reason == "cancelled: enough"


@pytest.mark.usefixtures("no_timed_commands")
async def test_listening_for_cancel_requests_costs_no_extra_commands(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        before = scene.calls()
        for _ in range(20):
            scene.raw.execute("PUBLISH", scene.key("cancels"), '{"event":"completed","job":"x"}')
        scene.enqueue()
        await until(lambda: consumer.tally.completed == 1)
        await consumer.parked.reach(2)
        spent = {name: count - before.get(name, 0) for name, count in scene.calls().items()}
        assert spent["subscribe"] == 0
        # The one that ended and the one that follows (Redis 7.0 counts a call when it ends); not one an event.
        assert spent["blpop"] <= 2, "an event ended the wait"


async def test_consumer_subscribes_to_cancels_but_not_to_events(scene: ConsumerScene) -> None:
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        assert [scene.raw.execute("PUBLISH", scene.key(name), "{}") for name in ("events", "cancels")] == [0, 1]


async def test_cancel_request_from_another_client_arrives_with_the_next_lease_renewal(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "cancel", "cancelled: other")
        await until(current_token().check)
        current_token().raise_if_cancelled()

    async with scene.consuming(handler, beat_ms=MINUTE, lease_ms=LEASE, stuck_ms=HOUR) as consumer:
        await until(lambda: consumer.tally.buried == 1)
    assert buried(scene, job_id) == "cancelled: other"


async def test_plain_function_sees_a_cancel_request_in_its_thread(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    running = threading.Event()

    def handler(job: Claimed) -> None:
        running.set()
        token = current_token()
        end = threading.Event()
        while not token.check():
            end.wait(0.002)
        token.raise_if_cancelled()

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await until(running.is_set)
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.buried == 1)
    assert buried(scene, job_id) == "cancelled: enough"


async def test_router_passes_the_cancel_token_to_coroutines_and_threads(scene: ConsumerScene) -> None:
    ids = scene.enqueue(count=2)
    tokens: dict[str, CancelToken] = {}
    go = threading.Event()

    def route(job: Claimed) -> object:
        routed = current_token()

        async def on_the_loop() -> None:
            assert current_token() is routed
            tokens[job.id] = routed
            await until(go.is_set)

        def in_thread() -> None:
            tokens[job.id] = current_token()
            assert tokens[job.id] is routed
            go.wait()

        return on_the_loop() if job.id == ids[0] else InThread(in_thread)

    async with scene.consuming(Router(route), concurrency=2, beat_ms=MINUTE) as consumer:
        await until(lambda: len(tokens) == 2)
        await cancel(scene, ids[1])
        await until(lambda: tokens[ids[1]].check())
        assert not tokens[ids[0]].check()
        go.set()
        await until(lambda: consumer.tally.completed == 2)


async def test_interrupt_option_cancels_the_running_coroutine(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    started, cleaned = asyncio.Event(), asyncio.Event()

    async def handler(job: Claimed) -> None:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            assert current_token().check()
            cleaned.set()

    async with scene.consuming(handler, beat_ms=MINUTE, interrupt=True) as consumer:
        await started.wait()
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.buried == 1)
    assert cleaned.is_set()
    assert buried(scene, job_id) == "cancelled: enough"


@pytest.mark.parametrize("how", ["raises", "snoozes"])
async def test_cancelled_job_is_not_rerun_when_its_handler_raises_or_snoozes(scene: ConsumerScene, how: str) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> object:
        scene.seen.append(job)
        await until(current_token().check)
        if how == "raises":
            raise ValueError("while cleaning up")
        return Later(0)

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await until(lambda: scene.seen)
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.buried == 1)
    assert len(scene.seen) == 1
    assert buried(scene, job_id) == "cancelled: enough"


async def test_cancelled_job_completes_if_its_handler_returns_normally(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await until(current_token().check)

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer:
        await until(lambda: scene.seen)
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.completed == 1)


async def test_missed_cancel_event_reaches_the_job_through_the_lease_keeper(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await until(current_token().check)
        current_token().raise_if_cancelled()

    async with scene.consuming(handler, beat_ms=MINUTE, lease_ms=LEASE, stuck_ms=HOUR) as consumer:
        await until(lambda: scene.seen)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "cancel", "cancelled: unheard")
        await until(lambda: consumer.tally.buried == 1)
    assert buried(scene, job_id) == "cancelled: unheard"


@pytest.mark.parametrize("end", ["raises", "snoozes", "stops", "lapses", "raises at last"])
@pytest.mark.usefixtures("no_early_markers")
async def test_cancel_request_just_before_settlement_prevents_another_run(
    scene: ConsumerScene, caplog: pytest.LogCaptureFixture, end: str
) -> None:
    (job_id,) = scene.enqueue()
    steps: list[Step] = []

    async def handler(job: Claimed) -> object:
        scene.seen.append(job)
        scene.raw.execute("HSET", scene.key(f"job:{job_id}"), "cancel", "cancelled: unheard")
        if end.startswith("raises"):
            raise ValueError("no")
        if end == "snoozes":
            return Later(HOUR)
        return await asyncio.Event().wait()

    caplog.set_level(logging.INFO, "echomq")
    most = 1 if end == "raises at last" else 9
    async with scene.consuming(
        handler,
        beat_ms=20 if end == "lapses" else MINUTE,
        retry_delay=Fixed(HOUR),
        max_attempts=most,
        max_stalled=9,
        watch=Telemetry(steps.append),
    ) as consumer:
        await until(lambda: scene.seen)
        if end == "lapses":
            scene.raw.execute("ZADD", scene.key("active"), "1", job_id)
            await until(lambda: scene.size("dead") == 1)
        elif end != "stops":
            await until(lambda: consumer.in_hand == 0)
    tally = consumer.tally
    assert (tally.buried, tally.retried, tally.snoozed) == (int(end != "lapses"), 0, 0)
    ends = [step for step in steps if isinstance(step, Cancelled | Dead | Retried | Delayed)]
    if end == "raises at last":
        assert [type(step) for step in ends] == [Dead]
        assert str(buried(scene, job_id)).startswith("cancelled: unheard, after ValueError: no")
        return
    assert buried(scene, job_id) == "cancelled: unheard"
    assert ends == [Cancelled(scene.queue, job_id, "cancelled: unheard" if end == "lapses" else "cancelled")]
    messages = [r for r in caplog.records if " dead" in r.getMessage()]
    assert [(r.levelname, "cancelled" in r.getMessage()) for r in messages] == [("INFO", True)]


@pytest.mark.usefixtures("no_early_markers")
async def test_lost_lease_sets_the_cancel_token_without_marking_the_job_dead(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()
    reasons: list[str | None] = []

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        if len(scene.seen) > 1:
            return
        try:
            await asyncio.Event().wait()
        finally:
            reasons.append(current_token().reason)

    # One slot: a consumer that claimed the job again would let this run go on.
    async with scene.consuming(handler, lease_ms=HOUR, beat_ms=20, interrupt=True) as consumer:
        await until(lambda: scene.seen)
        async with aconnect(scene.server.url) as conn:
            await conn.run(jobs.release(scene.queue, job_id, scene.seen[0].token))
        await asyncio.to_thread(consumer._keeper.beat)
        await until(lambda: reasons)
        await until(lambda: consumer.tally.completed == 1 and consumer.in_hand == 0)
    assert "lease was lost" in str(reasons[0])
    assert scene.size("dead") == 0


async def test_a_cancel_request_survives_the_worker_that_held_the_job(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def stubborn(job: Claimed) -> None:
        scene.seen.append(job)
        await asyncio.Event().wait()

    async with scene.consuming(stubborn, beat_ms=MINUTE):
        await until(lambda: scene.seen)
        await cancel(scene, job_id)
    async with scene.consuming(beat_ms=MINUTE) as after:
        await until(lambda: scene.size("dead") == 1)
        assert after.tally.claimed == 0
    assert buried(scene, job_id) == "cancelled: enough"


async def test_cancelling_a_pending_job_does_not_affect_a_running_job(scene: ConsumerScene) -> None:
    first, second = scene.enqueue(count=2)
    go = asyncio.Event()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await go.wait()
        assert not current_token().check()

    async with scene.consuming(handler, beat_ms=MINUTE) as consumer, aconnect(scene.server.url) as conn:
        await until(lambda: scene.seen)
        assert await conn.run(admin.cancel_job(scene.queue, second)) is admin.Cancellation.DEAD
        go.set()
        await until(lambda: consumer.tally.completed == 1)
    assert [job.id for job in scene.seen] == [first]


async def test_cancel_request_arrives_after_a_reconnect(scene: ConsumerScene) -> None:
    (job_id,) = scene.enqueue()

    async def handler(job: Claimed) -> None:
        scene.seen.append(job)
        await until(current_token().check)
        current_token().raise_if_cancelled()

    async with scene.consuming(handler, beat_ms=MINUTE, lease_ms=10 * MINUTE) as consumer:
        await until(lambda: scene.seen)
        assert scene.kill_clients(":park") == 1
        await until(lambda: scene.raw.execute("PUBSUB", "NUMSUB", scene.key("cancels"))[1] == 1)
        await cancel(scene, job_id)
        await until(lambda: consumer.tally.buried == 1)


async def test_cancel_request_arriving_before_the_claim_reply_prevents_the_start(
    scene: ConsumerScene,
) -> None:
    (job_id,) = scene.enqueue(token=False)
    event = json.dumps({"event": "cancelled", "state": "active", "job": job_id, "error": "cancelled: early"})
    scene.raw.execute("HSET", scene.key("meta"), "paused", "1")
    async with scene.consuming(beat_ms=MINUTE) as consumer:
        await consumer.parked.reach(1)
        scene.raw.execute("HDEL", scene.key("meta"), "paused")
        scene.server.freeze()
        beat = asyncio.ensure_future(consumer.beat())
        await until(lambda: consumer._slots.is_claiming)
        consumer._on_event(event.encode())
        scene.server.thaw()
        await beat
        await until(lambda: consumer.tally.claimed == 1 and consumer.in_hand == 0)
        assert consumer.tally.buried == 1
        assert consumer._claim_check.cancel_requests == {}
    assert scene.seen == []
    assert buried(scene, job_id) == "cancelled: early"


def test_cancel_request_parser_ignores_malformed_and_unrelated_events() -> None:
    good = {"event": "cancelled", "job": "JOB0", "state": "active", "error": "cancelled: x"}
    assert cancel_request_in(json.dumps(good).encode()) == ("JOB0", "cancelled: x")
    for bad in (
        b"",
        b"\xff\x00",
        b'"cancelled"',
        b'{"cancelled"',
        b'["cancelled",' + b"[" * 1_000_000,
        json.dumps(good | {"state": "dead"}).encode(),
        json.dumps(good | {"job": 7}).encode(),
        json.dumps(good | {"error": ["cancelled"]}).encode(),
        json.dumps(good | {"event": "completed", "x": "cancelled"}).encode(),
    ):
        assert cancel_request_in(bad) is None


def test_current_token_raises_outside_a_job() -> None:
    with pytest.raises(InvalidInputError, match="no job is running here"):
        current_token()


def test_cancel_token_keeps_the_first_reason() -> None:
    token = CancelToken()
    token.raise_if_cancelled()
    assert (token.check(), token.reason) == (False, None)
    token.cancel("one")
    token.cancel("two")
    assert (token.check(), token.reason) == (True, "one")
    with pytest.raises(JobCancelledError, match="one"):
        token.raise_if_cancelled()
