"""The app of a chaos run, and helpers that record its jobs' runs in the journal."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

from echomq import EchoMQ, current_job
from support.chaos.collisions import share_ids
from support.chaos.count import LANE_LIMIT, LANE_PERIOD_MS, LANE_STARTS
from support.chaos.journal import Journal, label_of
from support.chaos.processes import BATCH_QUEUES, QUEUES, WORKERS
from support.claim_times import ClaimTimes

FOLDER = Path(os.environ["CHAOS_FOLDER"])
LIMITS = {"lane_limit": LANE_LIMIT, "lane_rate": f"{LANE_STARTS}/{LANE_PERIOD_MS}ms"}

claim_times = ClaimTimes()
journal = Journal(FOLDER)
if os.environ.get("CHAOS_FAULTS") == "collisions":
    share_ids(journal)
mq = EchoMQ(os.environ["CHAOS_URL"], queues=[*QUEUES, *BATCH_QUEUES, *WORKERS], imports=["support.chaos.workload"])


@contextmanager
def run(job: str, **facts: object) -> Iterator[None]:
    this = {"id": label_of(current_job()), "attempt": current_job().attempt}
    journal.write("started", **this, job=job, **facts)
    try:
        yield
    except RuntimeError:
        journal.write("failed", **this)
        raise
    journal.write("done", **this)


@asynccontextmanager
async def limited_run(job: str, shop: str | None, **facts: object) -> AsyncIterator[None]:
    """A run that counts against the `LIMITS` of the shop's lane, if it has a shop."""
    claim = None
    if shop:
        with suppress(KeyError):  # a job that has stalled twice runs in a fresh process, which has seen no claim
            claim = {"shop": f"{shop} in {current_job().queue}", "claimed_ms": claim_times.of_current_job_ms()}
    with run(job, **claim or {}, **facts):
        if claim:
            await asyncio.sleep(random.uniform(0, 0.2))  # simulated work
            # The lease was certainly held until now, or until the shortest lease of any worker would expire.
            until_ms = min(time.time_ns() // 1_000_000, claim["claimed_ms"] + 1_000 * min(WORKERS.values()))
            journal.write("leased", id=label_of(current_job()), **claim, until_ms=until_ms)
        yield
