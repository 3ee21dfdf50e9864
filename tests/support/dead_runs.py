"""A schedule whose runs have died in an outage that is over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from echomq import EchoMQ, State, current_job
from support.apps import burst

ADVICE = "a schedule with overlap or after_end has one run at a time: retry again when that run has ended"


class DeadRuns:
    """`runs` are the dead runs, oldest first, and `ran` the ids of those that have succeeded since.

    A run calls `work`, which by default fails until the scene is built.
    """

    def __init__(
        self,
        mq: EchoMQ,
        name: str = "sync",
        *,
        count: int = 3,
        job: str | None = None,
        queue: str | None = None,
        work: Callable[[], object] | None = None,
        **options: Any,
    ) -> None:
        self.ran: list[str] = []
        mended: list[bool] = []

        @mq.job(name=job or name, queue=queue, max_attempts=1)
        def sync() -> None:
            _ = work() if work else mended[0]
            self.ran.append(current_job().id)

        self.register = lambda **options: sync.every(days=1, first_in=86_400, name=name, **options).register()
        self.register(**options)
        self.schedule = mq.schedule(name, queue=queue)
        self.runs = [self.schedule.run_now() for _ in range(count)]
        burst(mq, concurrency=1)
        mended.append(True)

    def alive(self) -> list[int]:
        """Return the indexes of the runs that are not dead."""
        return [index for index, run in enumerate(self.runs) if run.state() is not State.DEAD]
