"""The four ways to measure a duty. Each `measure` returns the worst lateness, in seconds."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from support.raw import RawClient

LOAD_S = 7
"""How long the duties are measured after the workers' start, unless a load allows one of them more time."""
LAST_DUE_S = 4
"""When the last probes of the `Timed` duties are due."""
BOUND_S = 1.5
"""A beat, and several round trips."""

_POLL_S = 0.1
_APART_S = 0.8
"""Less than a beat, so that a duty's probes come due at different times between two beats."""


@dataclass(frozen=True)
class Trial:
    """One load's run, as the sender of the probes sees it."""

    app: Any
    raw: RawClient
    began: float
    done: dict[str, list[float]]
    """The times at which each probe has run."""
    log: list[logging.LogRecord]

    async def sleep_until(self, seconds: float) -> None:
        await asyncio.sleep(self.began + seconds - time.time())


@dataclass(frozen=True)
class Timed:
    """`send(app, probe)` is called several times, and must make its probe run a second later."""

    send: Callable[[Any, str], Awaitable[object]]
    times: int = 3
    bound_s: float = BOUND_S

    async def measure(self, trial: Trial, name: str, bound_s: float) -> float:
        async def lateness(due_s: float) -> float:
            probe, due = f"{name} {due_s:g}", trial.began + due_s
            await trial.sleep_until(due_s - 1)
            await self.send(trial.app, probe)
            while not trial.done[probe] and time.time() <= due + bound_s + 1:
                await asyncio.sleep(_POLL_S)
            return min(trial.done[probe], default=time.time()) - due

        return max(await asyncio.gather(*(lateness(LAST_DUE_S - n * _APART_S) for n in range(self.times))))


@dataclass(frozen=True)
class Recurring:
    """`start(app, probe)` is called once, and must make its probe run every second."""

    start: Callable[[Any, str], Awaitable[object]]
    bound_s: float = BOUND_S

    async def measure(self, trial: Trial, name: str, bound_s: float) -> float:
        await self.start(trial.app, name)
        await trial.sleep_until(LOAD_S)
        return max(later - earlier for earlier, later in pairwise([trial.began, *trial.done[name], time.time()])) - 1


@dataclass(frozen=True)
class Logged:
    """A worker must log a line with these words when it starts."""

    words: str
    bound_s: float = BOUND_S

    async def measure(self, trial: Trial, name: str, bound_s: float) -> float:
        await trial.sleep_until(LOAD_S)
        times = (record.created for record in trial.log if self.words in record.getMessage())
        return min(times, default=time.time()) - trial.began


@dataclass(frozen=True)
class Observed:
    """`due(raw, began)` reads from the server when the duty is next due. A false value means never."""

    due: Callable[[RawClient, float], float]
    bound_s: float = BOUND_S

    async def measure(self, trial: Trial, name: str, bound_s: float) -> float:
        worst = 0.0
        while time.time() < trial.began + LOAD_S:
            await asyncio.sleep(_POLL_S)
            if due := self.due(trial.raw, trial.began):
                worst = max(worst, time.time() - max(due, trial.began))
        return worst
