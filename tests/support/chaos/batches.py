"""The batch functions of a chaos run, one of each kind, and how producers wait for their items."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from echomq import Job, current_jobs
from echomq.errors import JobFailed
from support.chaos.app import journal, mq
from support.chaos.count import BACKOFF_S, BATCH_SIZE
from support.chaos.journal import label_of

Item = list[str]
"""An item's send, the language that it was sent with, and its fate. Every call appends to the list."""

_FATES = {"works": 50, "is refused": 12, "raises": 12, "hangs": 14, "crashes": 12}
"""The weights for the fate of one item in each send. The other items succeed."""
_DOOMED = ("is refused", "raises", "crashes")
_TIMEOUT_S, _HANG_S = 0.3, 2
_OPTIONS = {"size": BATCH_SIZE, "wait": 0.2, "backoff": BACKOFF_S}


@contextmanager
def _call(given: list[Item], language: str) -> Iterator[tuple[float, list[str | RuntimeError]]]:
    """Record a call of a batch function. Yield how long the call should take, and its return value."""
    items = [item[:3] for item in given]
    for item in given:
        if item[3:]:
            journal.write("changed item", item=item)
        item.append("changed by an earlier call")
    members = list(zip(current_jobs(), items, strict=True))
    journal.write("called", language=language, languages=[sent_with for _, sent_with, _ in items])
    for job, (send, _, fate) in members:
        kind = "doomed" if fate in _DOOMED else "item"
        journal.write("started", id=label_of(job), attempt=job.attempt, job=kind, send=send, fate=fate, batched=True)
    hangs = any(fate == "hangs" and job.attempt == 1 for job, (_, _, fate) in members)
    answers = [RuntimeError(f"<{send}>") if fate == "is refused" else f"<{send}>" for send, _, fate in items]
    yield _HANG_S if hangs else random.uniform(0, 0.05), answers
    for send, _, fate in items:
        if fate == "raises":
            raise RuntimeError(f"<{send}>")
        if fate == "crashes":
            os._exit(1)
    for job, (_, _, fate) in members:
        if fate not in _DOOMED:
            journal.write("done", id=label_of(job), attempt=job.attempt)


def _translate(items: list[Item], language: str) -> list[str | RuntimeError]:
    with _call(items, language) as (seconds, answers):
        time.sleep(seconds)  # simulated work
    return answers


threaded_batch = mq.batch(name="threaded batch", queue="batches", **_OPTIONS)(_translate)
process_batch = mq.batch(name="process batch", queue="batches-apart", process=True, **_OPTIONS)(_translate)


@mq.batch(queue="batches", calls=2, lane_by="language", **_OPTIONS)
async def async_batch(items: list[Item], language: str) -> list[str | RuntimeError]:
    with _call(items, language) as (seconds, answers):
        await asyncio.sleep(seconds)  # simulated work
    return answers


def items(send: str, dice: random.Random, *, healed: bool) -> list[Any]:
    """Return calls of one function, in two languages. Most have one attempt, so a misattributed failure is fatal."""
    function = dice.choice([threaded_batch, process_batch, async_batch])
    (fate,) = ["works"] if healed else dice.choices([*_FATES], [*_FATES.values()])
    fate = "raises" if fate == "crashes" and function is not process_batch else fate
    job = function.options(max_attempts=dice.choice([1, 1, 2]))
    if fate == "hangs":  # on a busy machine, the other items may time out too
        job = function.options(timeout=_TIMEOUT_S, max_attempts=1_000)
    fates = [fate] + ["works"] * dice.randint(1, 3 * BATCH_SIZE)
    dice.shuffle(fates)
    languages = dice.choices(["en", "fr"], k=len(fates))
    return [job.s([f"{send}/{n}", languages[n], each], languages[n]) for n, each in enumerate(fates)]


def collect(jobs: list[Job[str]]) -> None:
    for job in jobs:
        try:
            journal.write("answered", id=label_of(job), answer=job.get())
        except JobFailed as error:
            journal.write("answered", id=label_of(job), answer=str(error))


async def acollect(jobs: list[Job[str]]) -> None:
    for job in jobs:
        try:
            journal.write("answered", id=label_of(job), answer=await job.result())
        except JobFailed as error:
            journal.write("answered", id=label_of(job), answer=str(error))
