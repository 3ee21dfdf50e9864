"""The jobs of a chaos run that have ordered lanes or hours, and the recording of their claims."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from echomq import Hours, Snooze, current_job
from echomq.protocol.call import Call
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs import jobs
from echomq.worker.execution.dispatcher import Dispatcher
from support.chaos.app import claim_times, journal, mq, run
from support.chaos.count import BACKOFF_S, CLOSED_S, HOURS_PERIOD_S
from support.chaos.journal import label

_OF_JOB, _OF_SEND = 0, 5
"""The second of each period at which hours close: the job's own hours, and those set by a send."""
_FATES = {"works": 70, "fails": 12, "snoozes": 8, "hangs": 4, "crashes": 4, "doomed": 2}
_SHORT_S = 0.3
"""The length of a snooze, and the timeout of a job that hangs."""
_ORDERED = {"queue": "lanes", "lane": "books", "lane_by": "account", "lane_ordered": True, "backoff": BACKOFF_S}
_ORDERED |= {"max_attempts": 1_000}  # on a busy machine, the later attempts of a job that hung may time out too


def _hours(closes: int) -> Hours:
    seconds = ",".join(f"{first}-{first + CLOSED_S - 1}" for first in range(closes, 60, HOURS_PERIOD_S))
    return Hours("00:00-24:00", tz="UTC", exclude=f"{seconds} * * * * *")


_SENDS_HOURS = _hours(_OF_SEND)


@contextmanager
def _booking(send: str, account: str, fate: str, closes: int | None) -> Iterator[float]:
    """Record a run in an ordered lane. Yield how long the run should take."""
    job = current_job()
    token = job._claimed.attempts
    with run("doomed" if fate == "doomed" else "entry", send=send, account=account, token=token, closes=closes):
        yield 3_600 if fate == "hangs" and job.attempt == 1 else random.uniform(0, 0.02)
        if fate == "doomed" or (fate == "fails" and job.attempt == 1):
            raise RuntimeError("the account is locked")
        if fate == "snoozes" and token == 1:
            raise Snooze(_SHORT_S)
        if fate == "crashes" and token == 1:
            os._exit(1)


@mq.job(name="timely entry", **_ORDERED)
async def entry(send: str, account: str, fate: str, closes: int | None) -> None:
    with _booking(send, account, fate, closes) as seconds:
        await asyncio.sleep(seconds)  # simulated work


@mq.job(name="timely process entry", process=True, **_ORDERED)
def process_entry(send: str, account: str, fate: str, closes: int | None) -> None:
    with _booking(send, account, fate, closes) as seconds:
        time.sleep(seconds)  # simulated work


@mq.job(name="timely reminder", queue="main", during=_hours(_OF_JOB), max_attempts=3, backoff=BACKOFF_S)
async def reminder(send: str, closes: int, failures: int = 0) -> None:
    job = current_job()
    with run("reminder", send=send, token=job._claimed.attempts, closes=closes):
        if job.attempt <= failures:
            raise RuntimeError("nobody answers")


def entries(sends: list[str], dice: random.Random) -> list[Any]:
    """Calls for one ordered lane, which other senders use too. In a few lanes, some have hours."""
    account, calls = dice.randrange(30), []
    for send in sends:
        (fate,) = dice.choices([*_FATES], [*_FATES.values()])
        apart = dice.random() < 0.1
        fate = "works" if fate == "crashes" and not apart else fate
        options: dict[str, Any] = {"hangs": {"timeout": _SHORT_S}, "doomed": {"max_attempts": 2}}.get(fate, {})
        closes = _OF_SEND if account < 8 and dice.randrange(2) else None
        job = (process_entry if apart else entry).options(**options, **{"during": _SENDS_HOURS} if closes else {})
        calls.append(job.s(send, f"account{account}", fate, closes))
    return calls


def entry_in_burst(send: str, dice: random.Random) -> Any:
    """A call for an ordered lane in the queue that workers claim ahead from."""
    (fate,) = dice.choices(["works", "fails", "snoozes"], [94, 3, 3])
    return entry.options(queue="bursts").s(send, f"burst account{dice.randrange(60)}", fate, None)


def last_entry(send: str) -> Any:
    """Return a call that runs at once, so that it does not delay the end of the chaos run."""
    return entry.s(send, send, "works", None)


def in_hours(send: str, dice: random.Random, *, failures: int = 0, queue: str = "main") -> Any:
    """Return a call that uses the job's hours, or overrides them in the send."""
    if dice.randrange(2):
        return reminder.options(queue=queue).s(send, _OF_JOB, failures)
    return reminder.options(queue=queue, during=_SENDS_HOURS).s(send, _OF_SEND, failures)


def note_claims_and_waits() -> None:
    """From now on, record these jobs' claims, which a job process cannot see, and why the jobs wait."""
    route = Dispatcher.route

    def routing(self: Dispatcher, queue: str, claimed: Claimed, *more: Any, **options: Any) -> Any:
        if b'"timely ' in claimed.payload:
            journal.write(
                "claimed", id=label(claimed.id, queue), token=claimed.attempts, claimed_ms=claim_times.of_ms(claimed)
            )
        return route(self, queue, claimed, *more, **options)

    def noting(verb: Callable[..., Call[Any]]) -> Callable[..., Call[Any]]:
        def build(queue: str, job_id: str, token: int, **options: Any) -> Call[Any]:
            for option, what in (("hours", "put off"), ("in_order", "held its lane")):
                if options.get(option):
                    journal.write(what, id=label(job_id, queue), token=token)
            return verb(queue, job_id, token, **options)

        return build

    Dispatcher.route, jobs.retry, jobs.put_off = routing, noting(jobs.retry), noting(jobs.put_off)
