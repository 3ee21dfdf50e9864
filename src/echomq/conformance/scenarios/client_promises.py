"""Rules for long-running clients (protocol §1, §3, §12.2, §12.5): node leases, waking up, and counting failures."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, WAIT_S, ScenarioQueue
from echomq.identity.minter import minter
from echomq.protocol.backoff import Fixed
from echomq.protocol.keys import NODE_PREFIX
from echomq.protocol.replies import Claimed
from echomq.runtime import Consumer, Later, Outcome, Retry
from echomq.runtime.events.observers import Telemetry
from echomq.wire.calls import run_plan_blocking
from echomq.wire.id_node_lease import LEASE_MS, NodeLease

_SHORT_MS = 50


@scenario("node_replaced", "A node lease is renewed, and replaced if it is lost, without disturbing its new holder.")
def _node_replaced(scene: ScenarioQueue) -> None:
    before = minter.node
    lease = NodeLease("conformance", beat_s=0)

    def renew() -> str:
        run_plan_blocking(lease.keep(), scene.target.conn.run)
        return f"{NODE_PREFIX}{lease.node}"

    taken: list[str] = []
    try:
        taken.append(renew())
        scene.raw("PEXPIRE", taken[0], LEASE_MS // 2)
        scene.expect("the node after its lease is renewed", renew(), taken[0])
        scene.expect_between("the node lease's PTTL", scene.raw("PTTL", taken[0]), LEASE_MS // 2 + 1, LEASE_MS)
        scene.raw("SET", taken[0], "another's", "PX", LEASE_MS)
        taken.append(renew())
        if taken[1] == taken[0]:
            raise ContractBrokenError(f"{taken[0]} is still in use although another client holds its lease")
        scene.expect("the node used by the id generator", f"{NODE_PREFIX}{minter.node}", taken[1])
        scene.expect("the value written by the node's new holder", scene.raw("GET", taken[0]), b"another's")
    finally:
        run_plan_blocking(lease.give_back(), scene.target.conn.run)
        scene.target.delete(taken[:1])
        minter.node = before


def _run_silently(scene: ScenarioQueue, work: Coroutine[Any, Any, None]) -> None:
    """Run a consumer with the log silenced, because the scenario causes failures on purpose."""
    logger = logging.getLogger("echomq")
    level = logger.level
    logger.setLevel(logging.CRITICAL + 1)
    try:
        scene.target.run_async(work)
    finally:
        logger.setLevel(level)


async def _await_with_timeout(description: str, work: Awaitable[None]) -> None:
    try:
        async with asyncio.timeout(WAIT_S):
            await work
    except TimeoutError:
        raise ContractBrokenError(f"timed out after {WAIT_S:g} s waiting for {description}") from None


@asynccontextmanager
async def _consuming(
    scene: ScenarioQueue, handler: Callable[[Claimed], Outcome | None], **options: Any
) -> AsyncGenerator[Consumer]:
    async def handle(job: Claimed) -> Outcome | None:
        return handler(job)

    consumer = Consumer(scene.target.connection_factory(), scene.queue, handle, watch=Telemetry(), **options)
    await _await_with_timeout("the consumer to start", consumer.start())
    try:
        yield consumer
    finally:
        await _await_with_timeout("the consumer to stop", consumer.stop(0))


async def _wait_until(description: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > end:
            raise ContractBrokenError(f"timed out after {WAIT_S:g} s waiting for {description}")
        await asyncio.sleep(0.002)  # poll the condition


@scenario("parked_wakes", "An idle consumer starts a job on a wake or at its due time, long before its next poll.")
def _parked_wakes(scene: ScenarioQueue) -> None:
    seen: list[str] = []

    async def consume() -> None:
        async with _consuming(scene, lambda job: seen.append(job.id), beat_ms=FAR_MS) as consumer:
            await _wait_until("the consumer to become idle", lambda: consumer.parked.count)
            at_once = scene.job()
            await _wait_until("a job with a wake to start", lambda: seen == [at_once])
            later = scene.scheduled_job(delay_ms=_SHORT_MS)
            await _wait_until("a job to start at its due time", lambda: seen == [at_once, later])

    _run_silently(scene, consume())


@scenario("parked_beats", "A job enqueued without a wake, as the original client does, starts by the next poll.")
def _parked_beats(scene: ScenarioQueue) -> None:
    seen: list[str] = []

    async def consume() -> None:
        async with _consuming(scene, lambda job: seen.append(job.id), beat_ms=_SHORT_MS) as consumer:
            await _wait_until("the consumer to become idle", lambda: consumer.parked.count)
            job_id = scene.mint()
            scene.raw("HSET", scene.row_key(job_id), "state", "pending", "attempts", "0", "payload", "p")
            scene.raw("ZADD", scene.keys.pending, 0, job_id)
            await _wait_until("a job without a wake to start", lambda: seen == [job_id])

    _run_silently(scene, consume())


@scenario(
    "loops_sweep", "A consumer sweeps expired leases, counts each stall, and marks the job dead at its own limit."
)
def _loops_sweep(scene: ScenarioQueue) -> None:
    seen: list[tuple[str, int]] = []
    first = scene.active_job().id
    scene.expire_leases(first)

    async def consume(cap: int, ended: Callable[[], object]) -> None:
        async with _consuming(
            scene, lambda job: seen.append((job.id, job.stalled)), beat_ms=_SHORT_MS, max_stalled=cap
        ):
            await _wait_until(f"an expired lease to be recovered with a stall limit of {cap}", ended)

    _run_silently(scene, consume(2, lambda: seen))
    scene.expect("the claim after one expired lease", seen, [(first, 1)])
    second = scene.active_job().id
    scene.expire_leases(second)
    _run_silently(scene, consume(1, lambda: scene.score("dead", second) is not None))
    scene.expect_state(second, "dead", "dead")
    scene.expect("the job's last error", scene.field(second, "last_error"), b"stalled")


@scenario("budget", "Only failures count towards max_attempts; delays and expired leases do not.")
def _budget(scene: ScenarioQueue) -> None:
    seen: list[tuple[int, int]] = []
    job = scene.active_job()
    scene.stall(job.id)

    def handler(job: Claimed) -> Outcome:
        seen.append((job.attempts, job.failures))
        return Later(0) if len(seen) <= 2 else Retry("no")

    async def consume() -> None:
        options = {"max_attempts": 2, "retry_delay": Fixed(0), "beat_ms": _SHORT_MS}
        async with _consuming(scene, handler, **options):
            await _wait_until("the job to die", lambda: scene.score("dead", job.id) is not None)

    _run_silently(scene, consume())
    scene.expect("the attempts and failures at each claim", seen, [(2, 0), (3, 0), (4, 0), (5, 1)])
    scene.expect_state(job.id, "dead", "dead")
    scene.expect("the failures in the job's row", scene.field(job.id, "failures"), b"2")
