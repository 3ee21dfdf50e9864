"""`Lane`: pause one tenant's share of a queue, or set its concurrency limit, rate or weight."""

from __future__ import annotations

from typing import Unpack

from echomq.app.client.client import Client
from echomq.app.time_arguments import Seconds, SpanDict, wait_ms
from echomq.protocol.call import Call
from echomq.protocol.keys import check_queue
from echomq.protocol.verbs import lanes


class Lane:
    """The handle of a lane, as `mq.lane(name)` returns it. Settings are stored on the server and apply to all workers.

    You don't need to create a lane: just send a job with `options(lane=name)`.

    Attributes:
        name (str): The lane's name.
        id (str): The lane's id, as used by `current_job().lane` and `echomq.lanes`.
    """

    def __init__(self, mq: Client, name: str, queue: str) -> None:
        self._mq = mq
        self.id = lanes.lane_id(name)
        self.name = name
        self._queue = check_queue(queue)

    @property
    def queue(self) -> str:
        """The lane's queue."""
        return self._mq.full_queue_name(self._queue)

    def __repr__(self) -> str:
        return f"<lane {self.name} of {self.queue}>"

    def pause(self, span: Seconds | None = None, /, **parts: Unpack[SpanDict]) -> None:
        """Start no more of the lane's jobs until `resume`, or for a while: `pause(seconds=30)`. Active jobs continue.

        If the lane is already paused, the later end time applies. A pause without an end outlasts any other.
        """
        call = self._pause(self._mq.checked_queue(self.queue), span, parts)
        self._mq.warn_on_a_loop("pause")
        self._mq.run(call)

    async def apause(self, span: Seconds | None = None, /, **parts: Unpack[SpanDict]) -> None:
        """Async version of `pause`."""
        await self._mq.arun(self._pause(self._mq.checked_queue(self.queue), span, parts))

    def _pause(self, queue: str, span: Seconds | None, parts: SpanDict) -> Call[None]:
        if span is None and not parts:
            return lanes.pause(queue, self.id, name=self.name)
        return lanes.pause_for(queue, self.id, wait_ms("pause", span, parts), name=self.name)

    def resume(self) -> None:
        """End the lane's pause, timed or not. A lane that has used up its rate limit still has to wait."""
        self._mq.warn_on_a_loop("resume")
        self._mq.run(lanes.resume(self._mq.checked_queue(self.queue), self.id))

    async def aresume(self) -> None:
        """Async version of `resume`."""
        await self._mq.arun(lanes.resume(self._mq.checked_queue(self.queue), self.id))

    def limit(self, n: float | None) -> None:
        """Run at most `n` of the lane's jobs at once, across all workers, whatever their `lane_limit` says.

        With None, `lane_limit` applies again, if there is one. `math.inf` exempts the lane from it.
        """
        call = lanes.limit(self._mq.checked_queue(self.queue), self.id, n, name=self.name)
        self._mq.warn_on_a_loop("limit")
        self._mq.run(call)

    async def alimit(self, n: float | None) -> None:
        """Async version of `limit`."""
        await self._mq.arun(lanes.limit(self._mq.checked_queue(self.queue), self.id, n, name=self.name))

    def rate(self, rate: str | float | None) -> None:
        """Start the lane's jobs no faster than "10/s" or "100/1m", across all workers, whatever their `lane_rate` says.

        With None, `lane_rate` applies again, if there is one. `math.inf` exempts the lane from it.
        """
        call = lanes.rate(self._mq.checked_queue(self.queue), self.id, rate, name=self.name)
        self._mq.warn_on_a_loop("rate")
        self._mq.run(call)

    async def arate(self, rate: str | float | None) -> None:
        """Async version of `rate`."""
        await self._mq.arun(lanes.rate(self._mq.checked_queue(self.queue), self.id, rate, name=self.name))

    def weight(self, w: int | None) -> None:
        """Set how many jobs (1 or more) in a row the lane gets in its turn. None removes the weight.

        In the queue of a batch function with `lane_by`, the lane gets `w` times the function's `size`.
        """
        call = lanes.weight(self._mq.checked_queue(self.queue), self.id, w, name=self.name)
        self._mq.warn_on_a_loop("weight")
        self._mq.run(call)

    async def aweight(self, w: int | None) -> None:
        """Async version of `weight`."""
        await self._mq.arun(lanes.weight(self._mq.checked_queue(self.queue), self.id, w, name=self.name))

    def depth(self) -> int:
        """Return the number of pending jobs in the lane."""
        self._mq.warn_on_a_loop("depth")
        return self._mq.run(lanes.depth(self._mq.checked_queue(self.queue), self.id))

    async def adepth(self) -> int:
        """Async version of `depth`."""
        return await self._mq.arun(lanes.depth(self._mq.checked_queue(self.queue), self.id))
