"""Collects the claimed jobs of batch functions into batches, and decides when each batch starts.

Each job remains a separate run, with its own claim, middleware and outcome: it is a coroutine that awaits its answer.
For a batch's calls see `batch_halving.py`, and for the decorator see `app/jobs/batch.py`.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Hashable, Mapping
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from echomq.app.errors import EnvelopeError
from echomq.app.jobs.batch import is_error
from echomq.app.jobs.decorator_options import Batching
from echomq.app.payload.encoding import Envelope, decode_body
from echomq.app.payload.placeholders import placeholders_of
from echomq.app.payload.unset_fields import Unset
from echomq.runtime.active_jobs import set_started
from echomq.runtime.timed_out_threads import TimedOutThreads
from echomq.worker.execution.batch_halving import Caller, Member, RunningBatch
from echomq.worker.execution.job_run import Run

BRIEF_WAIT_S: Final = 0.02
"""The longest that a batch waits for more jobs in burst mode or a job process, where all jobs arrive promptly."""

MAX_TIMED_OUT: Final = 32
"""A worker is stuck when this many timed-out calls are still running in threads.

Halving a batch of 5,000 items can leave 14 such calls.
"""


@dataclass(slots=True)
class _PendingBatch:
    queue: str
    caller: Caller
    due: float = math.inf
    members: dict[Member, None] = field(default_factory=dict[Member, None])


@dataclass(slots=True)
class _FunctionBatches:
    """The batches of one function. `filling` holds the batches that have not started, in the order they will start."""

    batching: Batching
    filling: dict[Hashable, _PendingBatch] = field(default_factory=dict[Hashable, _PendingBatch])
    running: set[asyncio.Task[None]] = field(default_factory=set[asyncio.Task[None]])


class Batches:
    """The batches of a worker or a job process. A batch keeps filling until its function may start another call."""

    def __init__(self) -> None:
        self.capacities: Mapping[str, int] = {}
        """The queues whose jobs are batched, and how many jobs of each queue can be held at once."""
        self.timed_out = TimedOutThreads(MAX_TIMED_OUT)
        self._longest_wait_s = math.inf
        self._context = Context()
        self._functions: dict[str, _FunctionBatches] = {}
        self._held = Counter[str]()
        self._timer: asyncio.Handle | None = None
        self._timer_at = math.inf

    def open(self, capacities: Mapping[str, int], longest_wait_s: float = math.inf) -> None:
        """Start collecting jobs. Batch calls inherit the caller's context variables, not those of any job."""
        self.capacities, self._longest_wait_s, self._context = capacities, longest_wait_s, copy_context()
        self._timer_at = math.inf

    @property
    def is_calling(self) -> bool:
        return any(function.running for function in self._functions.values())

    def collects(self, run: Run) -> bool:
        """Whether the job is collected into a batch with other jobs.

        If its queue is not in `capacities`, the batch function is called with this job's item alone.
        """
        return run.job.defaults.batching is not None and run.queue in self.capacities

    async def join(self, member: Member, caller: Caller) -> Any:
        """Add a job to a batch and wait for the batch's call. Return the job's result, or raise its error.

        Jobs share a batch if they have the same function, queue and `_batch_key`.
        """
        set_started(member.token, has_started=False)  # the job starts with its batch's call
        run = member.run
        batching = run.job.defaults.batching
        assert batching is not None
        if (function := self._functions.get(run.job.name)) is None:
            function = self._functions[run.job.name] = _FunctionBatches(batching)
        if (filling := function.filling.get(key := (run.queue, _batch_key(run)))) is None:
            filling = function.filling[key] = _PendingBatch(run.queue, caller)
        if not run.claimed.stalled:  # only a few stalled jobs may run at once, so they don't wait for a full batch
            member.due = asyncio.get_running_loop().time() + min(batching.wait_ms / 1_000, self._longest_wait_s)
        filling.members[member] = None
        filling.due = min(filling.due, member.due)
        self._held[run.queue] += 1
        self._schedule_check(self._ready_at(function, filling))
        try:
            value, trace = await member.answer
        except asyncio.CancelledError:
            if member.batch is None:
                self._remove_members(function, key, [member])
                self._held[run.queue] -= 1
            else:
                await member.batch.leave(member)
            raise
        if is_error(value):
            raise BaseException.with_traceback(value, trace)
        return value

    def hurry(self) -> None:
        """Stop waiting for batches to fill up."""
        self._longest_wait_s = 0
        if self._functions:
            self._schedule_check(0)

    def close(self) -> None:
        """Cancel the remaining calls. Their jobs have already been returned to the queue."""
        if self._timer is not None:
            self._timer.cancel()
        for function in self._functions.values():
            for task in function.running:
                task.cancel()
        self._functions = {}

    def _ready_at(self, function: _FunctionBatches, filling: _PendingBatch) -> float:
        is_full = len(filling.members) >= function.batching.size
        no_more_expected = not self._longest_wait_s or self._held[filling.queue] >= self.capacities[filling.queue]
        return 0 if is_full or no_more_expected else filling.due

    def _schedule_check(self, when: float) -> None:
        if when < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_at(when, self._start_calls, context=self._context)
            self._timer_at = when

    def _start_calls(self) -> None:
        self._timer_at = math.inf
        for function in self._functions.values():
            while len(function.running) < function.batching.calls and (key := self._first_ready(function)) is not None:
                self._start(function, key)

    def _first_ready(self, function: _FunctionBatches) -> Hashable | None:
        """Return the key of the first batch that is ready to start, or else set a timer and return None."""
        now, earliest = asyncio.get_running_loop().time(), math.inf
        for key, filling in function.filling.items():
            if (earliest := min(earliest, self._ready_at(function, filling))) <= now:
                return key
        self._schedule_check(earliest)
        return None

    def _start(self, function: _FunctionBatches, key: Hashable) -> None:
        # Move the batch to the end of the order, so that jobs that don't fit into this call wait behind other batches.
        filling = function.filling[key] = function.filling.pop(key)
        members = list(islice(filling.members, function.batching.size))
        self._remove_members(function, key, members)
        filling.due = min((member.due for member in filling.members), default=math.inf)
        batch = RunningBatch(members, filling.caller, self.timed_out)
        for member in members:
            member.batch = batch

        def ended(task: asyncio.Task[None]) -> None:
            function.running.discard(task)
            self._held[filling.queue] -= len(members)
            while members:
                members.pop().answer.cancel()  # a no-op unless the call was cancelled
            self._schedule_check(0)

        function.running.add(batch.task)
        batch.task.add_done_callback(ended)

    def _remove_members(self, function: _FunctionBatches, key: Hashable, members: list[Member]) -> None:
        waiting = function.filling[key].members
        for member in members:
            del waiting[member]
        if not waiting:
            del function.filling[key]


def _batch_key(run: Run) -> Hashable:
    """Return the key that all jobs in a call share: their timeout, and their arguments as sent, except the item."""
    job, sent = run.job, run.envelope
    if job.arguments.count == 1:
        return sent.timeout_ms
    try:
        if not (sent.args or sent.kwargs) and (codec := job.mq.codecs.get(sent.codec or "")) is not None:
            sent = decode_body(sent, codec)
        if sent.unset:
            sent = _with_unset(sent, sent.unset)
        first, *others = named = job.arguments.named(tuple(sent.args), sent.kwargs)
    except EnvelopeError, TypeError:
        # The arguments are invalid, so return a key that no other job has. This happens only for a job that will run in
        # a job process, which reports the error.
        return object()
    if any(place not in (0, first) for place, _ in placeholders_of(sent)):
        return object()  # a shared argument is a child's result, which is not known yet
    return sent.timeout_ms, repr([named[name] for name in others])


def _with_unset(sent: Envelope, unset: Unset) -> Envelope:
    """Return a copy of the envelope in which each argument that has unset model fields is paired with their names.

    Two models can have equal JSON but different unset fields, and must then not count as the same argument.
    """

    def paired(place: int | str, value: object) -> object:
        unset_fields = [(path[1:], keys) for path, keys in unset if path[:1] == (place,)]
        return (value, unset_fields) if unset_fields else value

    args = [paired(place, value) for place, value in enumerate(sent.args)]
    return replace(sent, args=args, kwargs={name: paired(name, value) for name, value in sent.kwargs.items()})
