"""Decides how long to keep postponing a job that no live worker can run.

During a deploy, a worker that knows the job may be about to start. `declining.py` applies these limits.
"""

from __future__ import annotations

import math
import sys
import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from echomq.app.app import App
from echomq.app.app_loader import TARGETS
from echomq.protocol.backoff import Exponential, delay_ms
from echomq.worker.execution import django_connections

PATIENCE_S: Final = 300.0
_BACKOFF: Final = Exponential(base=1_000, cap=60_000)
_SPACING_MS: Final = 20
"""The mean time between the returns of postponed jobs. They go before newer jobs, which a whole pile would keep out."""
_MAX_SPACED_SHARE: Final = 0.9
"""No delay exceeds the patience, so the jobs whose delays are above this share of it may all come back together."""
_MAX_ATTEMPTS: Final = 1_000
"""An unknown job is marked dead after this many declines in a row.

The time limit alone is not enough, because a worker that restarts forgets when it first saw the job.
"""
_MAX_REMEMBERED: Final = 10_000
"""How many unknown jobs a worker remembers. Beyond that, it forgets the one that it has not seen for longest.

A forgotten job's time starts again, so it can outlast `unknown_patience`. `_MAX_ATTEMPTS` still applies to it.
"""

IMPORTERS: Final[list[Callable[[str], None]]] = []
"""Functions, registered by frameworks, that try to import a job's module by job name before it counts as unknown."""


def import_on_demand(name: str) -> None:
    """Let each framework try to import a job.

    Call it on the loop. With a thread, later jobs could find their function while its module is still half imported.
    """
    for importer in IMPORTERS:
        with django_connections.on_loop():
            importer(name)


def where_to_list_modules(mq: App) -> str:
    """Return the phrase that tells a user where to name the modules that the app's workers must import."""
    if TARGETS.get(mq) == "echomq.django:mq":
        return "under `imports` in the OPTIONS of the TASKS setting"
    if mq.imports and any(value is mq for value in getattr(sys.modules.get("__main__"), "__dict__", {}).values()):
        return "in EchoMQ(imports=[...]), and don't run the app's own module as a script, which creates a second app"
    return "in EchoMQ(imports=[...]) or with --import"


class UnknownJobs:
    """Remembers when this worker first saw each unknown job and how many times, and spaces the jobs' returns."""

    def __init__(self, seconds: float = PATIENCE_S, clock: Callable[[], float] = time.monotonic) -> None:
        self.seconds = seconds
        self._clock = clock
        self._seen: OrderedDict[str, tuple[float, int, int]] = OrderedDict()
        """By job id: when the job was first seen, how many times it was seen, and the token of that first claim."""
        self._next_return_ms = 0

    def is_over(self, job_id: str, attempts: int) -> bool:
        """Whether the job has been postponed for too long, assuming that no other worker has run it in the meantime."""
        return self._left_ms(job_id) <= 0 or attempts >= _MAX_ATTEMPTS

    def wait_ms(self, job_id: str, attempts: int, last_run: int = 0) -> int | None:
        """Return how long to postpone the job, or None if it has waited long enough.

        A job that resumes or snoozes may live for months, so the limits count only declines in a row. `last_run` is
        the token of the last claim that did not decline the job, or at which a live worker could have run it.
        """
        if job_id in self._seen and last_run > self._seen[job_id][2]:
            del self._seen[job_id]
        left_ms = self._left_ms(job_id)
        first, times, token = self._seen.pop(job_id, (self._clock(), 0, attempts))
        if left_ms <= 0 or attempts - last_run >= _MAX_ATTEMPTS:
            return None
        self._seen[job_id] = (first, times + 1, token)
        if len(self._seen) > _MAX_REMEMBERED:
            self._seen.popitem(last=False)
        return max(1, min(max(delay_ms(_BACKOFF, times + 1), self._reserve_return_ms()), left_ms))

    def is_spaced(self, wait_ms: int) -> bool:
        """Whether the jobs that get this delay from `wait_ms` come back at a limited rate."""
        return wait_ms < _MAX_SPACED_SHARE * self.seconds * 1_000

    def forget(self, job_id: str) -> None:
        """Restart a job's time limit and backoff."""
        self._seen.pop(job_id, None)

    def left_s(self, job_id: str) -> float:
        """Return the seconds until the job is given up, rounded to a tenth."""
        return round(max(0, self._left_ms(job_id)) / 1_000, 1)

    def _reserve_return_ms(self) -> int:
        """Return the delay that brings a job back `_SPACING_MS` after the previous one, but within the patience.

        The jobs of each second come back together. A steady stream would leave no gap in which a burst can end.
        """
        now_ms = int(self._clock() * 1_000)
        return_ms = max(self._next_return_ms, now_ms)
        self._next_return_ms = int(min(return_ms + _SPACING_MS, now_ms + self.seconds * 1_000))
        return math.ceil(return_ms / 1_000) * 1_000 - now_ms

    def _left_ms(self, job_id: str) -> int:
        seen = self._seen.get(job_id)
        return int((self.seconds - (0 if seen is None else self._clock() - seen[0])) * 1_000)
