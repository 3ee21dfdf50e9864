"""Bursts of very short jobs, which workers claim ahead. Their queue has no rate or limit, which would prevent it."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer import claim_ahead
from echomq.runtime.consumer.claim_ahead import ClaimAhead
from support.chaos import timely
from support.chaos.app import journal, mq, run


@mq.job(queue="bursts")
async def quick(send: str, seconds: float) -> None:
    with run("quick", send=send):
        if seconds:
            await asyncio.sleep(seconds)  # its work


def burst(send: str, jobs: int, dice: random.Random) -> list[Any]:
    """Every twentieth job has hours."""
    seconds = dice.choice([0, 0.001, 0.005])
    return [
        quick.s(f"{send}/{number}", seconds)
        if number % 20
        else timely.in_hours(f"{send}/{number}", dice, queue="bursts")
        for number in range(1, jobs + 1)
    ]


def be_patient() -> None:
    """Let this process claim ahead though a busy machine and the servers' disks make every round trip slow."""
    claim_ahead.WAIT_S *= 10
    claim_ahead._CHECK_S *= 10


def note_claims_ahead(worker: str) -> None:
    """From now on, write down each claim of this process that brings jobs for which no slot is reserved."""
    add = ClaimAhead.add

    def noting(self: ClaimAhead, claimed: list[ActiveJob], round_trip_s: float) -> None:
        spare = max(self._slots._reserved - len(self._slots.unstarted), 0)
        if len(claimed) > spare:
            journal.write("claimed ahead", worker=worker, jobs=len(claimed) - spare)
        add(self, claimed, round_trip_s)

    ClaimAhead.add = noting
