"""Reads the results of a flow job's children when it starts, and puts them into its arguments.

If the connection fails during the read, the job is postponed without using up an attempt.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

import msgspec

from echomq.app.errors import EnvelopeError, ResultError
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import Envelope
from echomq.app.payload.placeholders import read_children_with_unset, with_blanks, with_results
from echomq.app.payload.signature import MismatchError
from echomq.app.payload.unset_fields import Unset
from echomq.protocol.call import Plan
from echomq.protocol.errors import WireError
from echomq.protocol.replies import Claimed
from echomq.protocol.views import handle_view
from echomq.runtime.active_jobs import set_started
from echomq.runtime.cancellation import current
from echomq.runtime.outcomes import Bury, Later, Outcome
from echomq.worker.execution.declining import Refusal, outcome_of
from echomq.worker.execution.retry_decision import outcome_of_shortage

log: Final = logging.getLogger("echomq.worker")

_RETRY_MS: Final = 1_000
_READ_ERRORS: Final = EnvelopeError, ResultError, WireError, MemoryError

CallArguments: TypeAlias = tuple[tuple[object, ...], dict[str, object]]


class ChildResults:
    """Replaces the placeholders in a flow job's arguments, such as `results()`, with its children's results."""

    __slots__ = ("_arguments_json", "_claimed", "_decline", "_envelope", "_job", "_queue")

    def __init__(
        self,
        queue: str,
        claimed: Claimed,
        job: JobFunction[..., Any],
        envelope: Envelope,
        decline: Callable[..., Refusal],
    ) -> None:
        """Raise `EnvelopeError` if the arguments can't fit the job's function, whatever the children returned.

        `decline` is `StartRules.decline`, for a job to which the children's results don't fit.
        """
        job.arguments.bind_received(*with_blanks(envelope))
        self._queue = queue
        self._claimed = claimed
        self._job = job
        self._decline = decline
        self._envelope = envelope
        self._arguments_json = b""

    async def run_async(self, run: Callable[..., Awaitable[Outcome]]) -> Outcome:
        """Read the results on the running loop, then await `run(args, kwargs)`."""
        try:
            call = await self._job.mq.arun(self._arguments())
        except _READ_ERRORS as error:
            return await outcome_of(self._refusal(error))
        return await run(*call)

    def run_in_thread(self, run: Callable[..., object]) -> object:
        """Read the results in the job's thread, then call `run(args, kwargs)`."""
        try:
            call = self._job.mq.run(self._arguments())
        except _READ_ERRORS as error:
            return self._refusal(error)
        return run(*call)

    def as_read(self) -> tuple[list[Any], dict[str, Any], Unset]:
        """Return a fresh copy of the arguments as JSON values, with the children's results filled in, and `unset`.

        A batch call that is repeated needs this copy, because the earlier call may have changed the arguments.
        """
        return msgspec.json.decode(self._arguments_json, type=tuple[list[Any], dict[str, Any], Unset])

    def _arguments(self) -> Plan[CallArguments]:
        children = yield from read_children_with_unset(self._queue, self._claimed, self._job.mq.codecs)
        if not children and not (yield handle_view.payload(self._queue, self._claimed.id)):
            # A stalled run must not start with an empty list, after another run has finished the job.
            raise ResultError("the job no longer exists, and its children's results have been deleted")
        arguments = with_results(self._envelope, children)
        if self._job.defaults.batching is not None:
            self._arguments_json = msgspec.json.encode(arguments)
        return self._job.arguments.decode_arguments(*arguments)

    def _refusal(self, error: Exception) -> Refusal:
        set_started(current.get(None), has_started=False)  # the job's thread has started, but not its function
        if isinstance(error, WireError):
            log.warning(
                "job %s (%s): could not read its children's results, and will try again in %d ms: %s",
                self._claimed.id,
                self._job.name,
                _RETRY_MS,
                error,
            )
            return Later(_RETRY_MS, yield_time=True)
        if isinstance(error, MemoryError):
            return outcome_of_shortage(error, self._job, self._claimed, self._envelope)
        if isinstance(error, MismatchError):
            # A result of the wrong type is usually a bug, so the job doesn't wait for a worker that has yet to start.
            return self._decline(self._queue, self._claimed, self._job.name, str(error), may_wait=False)
        return Bury(str(error))
