"""The jobs of a chaos run that yield, in each kind of function, and their listeners in the producers."""

from __future__ import annotations

import asyncio
import json
import os
import random
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import Any

from echomq import Job, current_job
from echomq.errors import JobFailed, StreamRestartedError
from support.chaos.app import journal, mq, run
from support.chaos.count import BACKOFF_S
from support.chaos.journal import label_of

_FATES = {"works": 40, "fails": 20, "changes": 20, "sleeps": 15, "doomed": 5}
_ITEMS, _MIDWAY = 8, 4
_SLEEP_S = 0.3
_RETRIED = {"max_attempts": 2, "backoff": BACKOFF_S}


@contextmanager
def _telling(send: str, fate: str) -> Iterator[list[str]]:
    """Record a run and yield the items that it should produce. With the fate `changes`, they differ per claim."""
    job = current_job()
    version = job._claimed.attempts if fate == "changes" else 0
    items = [f"{send} {version} {number}" for number in range(_ITEMS)]
    with run("doomed" if fate == "doomed" else "story", send=send, fate=fate, items=items):
        yield items


def _midway(fate: str) -> bool:
    """Raise if the run is to fail, and return whether it is to sleep."""
    if fate == "doomed" or (fate in ("fails", "changes") and current_job().attempt == 1):
        raise RuntimeError("the model breaks off")
    if fate != "sleeps":
        journal.write("in mid-stream", id=label_of(current_job()), worker=os.environ["CHAOS_NAME"])
    return fate == "sleeps"


def _story(send: str, fate: str) -> Iterator[str]:
    with _telling(send, fate) as items:
        for number, item in enumerate(items):
            if number == _MIDWAY and _midway(fate):
                current_job().sleep("breath", _SLEEP_S)
            time.sleep(random.uniform(0, 0.1))  # simulated work
            yield item


threaded_story = mq.job(name="threaded story", queue="main", **_RETRIED)(_story)
process_story = mq.job(name="process story", queue="apart", process=True, **_RETRIED)(_story)


@mq.job(queue="children", **_RETRIED)
async def async_story(send: str, fate: str) -> AsyncIterator[str]:
    with _telling(send, fate) as items:
        for number, item in enumerate(items):
            if number == _MIDWAY and _midway(fate):
                await current_job().asleep("breath", _SLEEP_S)
            await asyncio.sleep(random.choice([0, random.uniform(0, 0.4)]))  # simulated work
            yield item


def story(send: str, dice: random.Random, *, healed: bool) -> Any:
    (fate,) = ["works"] if healed else dice.choices([*_FATES], [*_FATES.values()])
    return dice.choice([threaded_story, process_story, async_story]).s(send, fate)


class _Listener:
    """The items that one listener has received since the stream last restarted."""

    def __init__(self, job: Job[list[str]]) -> None:
        self._job, self._first_at, self._restarts = job, None, 0
        self._heard: list[str] = []

    def hear(self, item: str) -> None:
        self._first_at = self._first_at or time.time()
        self._heard.append(item)

    def restart(self) -> None:
        self._heard, self._restarts = [], self._restarts + 1

    def end(self, result: list[str] | None) -> None:
        facts = {"heard": self._heard, "first_at": self._first_at, "restarts": self._restarts}
        journal.write("listened", id=label_of(self._job), result=result, **facts)


def listen(job: Job[list[str]]) -> None:
    listener = _Listener(job)
    while True:
        try:
            for item in job.stream():
                listener.hear(item)
            return listener.end(job.get())
        except StreamRestartedError:
            listener.restart()
        except JobFailed:
            return listener.end(None)


async def _iterate(job: Job[list[str]], listener: _Listener) -> None:
    while True:
        try:
            with suppress(JobFailed):
                async for item in job.stream():
                    listener.hear(item)
            return
        except StreamRestartedError:
            listener.restart()


async def _browse(job: Job[list[str]], listener: _Listener) -> None:
    """Listen like a browser whose connection keeps breaking."""
    last_id = None
    while True:
        async with aclosing(job.stream().sse(last_id)) as body:
            async for chunk in body:
                for block in chunk.decode().split("\n\n"):
                    event = dict(line.split(": ", 1) for line in block.splitlines() if not line.startswith(":"))
                    last_id = event.get("id", last_id)
                    match event:
                        case {"event": "end"}:
                            return
                        case {"event": "restart"}:
                            listener.restart()
                        case {"data": data}:
                            listener.hear(json.loads(data))
                if random.random() < 0.3:
                    break


async def alisten(job: Job[list[str]]) -> None:
    await random.choice([_iterate, _browse])(job, listener := _Listener(job))
    try:
        listener.end(await job.result())
    except JobFailed:
        listener.end(None)
