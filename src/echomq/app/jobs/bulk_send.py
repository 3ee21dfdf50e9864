"""`enqueue_many`: splits any number of calls into chunks to send, and collects their handles and errors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar

from echomq.app.client.client import Client
from echomq.app.client.job_handle import Job
from echomq.app.client.planned import Planned, Send
from echomq.app.client.sending import BATCH_BYTES, Chunk, Sent, asend_batches, batch_size, send_batches
from echomq.app.jobs.flow_tree import CallOrFlow, Flow, as_one
from echomq.app.jobs.job_function import Bound, handle_of, send_of
from echomq.helpers.interruptions import uninterrupted
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.admission import Admitted

R = TypeVar("R")

YIELD_EVERY: Final = 200
"""The number of jobs to prepare before yielding to the event loop."""
_MAX_FLOWS_PER_BATCH: Final = 100


class EnqueueManyError(EchoMQError):
    """`enqueue_many` tried every job and some were not accepted. The others were sent.

    `jobs` has a handle for every call, in order. For a failed call, `state()` tells whether the server got the job
    anyway. `errors` maps indexes in `jobs` to their errors.
    """

    def __init__(self, message: str, jobs: Sequence[Job[Any]], errors: Mapping[int, EchoMQError]) -> None:
        super().__init__(message)
        self.jobs = tuple(jobs)
        self.errors = dict(errors)

    @property
    def sent(self) -> list[Job[Any]]:
        """The jobs that the server has accepted, in order."""
        return [job for index, job in enumerate(self.jobs) if index not in self.errors]


@uninterrupted
def send_all(mq: Client, bounds: Iterable[CallOrFlow[R]]) -> list[Job[R]]:
    """See `EchoMQ.enqueue_many`."""
    bulk = BulkSend(mq, bounds)
    if mq.internal_transactions and (holder := mq.internal_transactions.holder()):
        return holder.jobs(bulk.planned())
    send_batches(mq, filter(None, bulk.chunks()), bulk.record)
    return bulk.result()


async def asend_all(mq: Client, bounds: Iterable[CallOrFlow[R]]) -> list[Job[R]]:
    """See `EchoMQ.aenqueue_many`."""
    if mq.internal_transactions and (held := await mq.internal_transactions.hold(send_all, mq, bounds)) is not None:
        return held
    bulk = BulkSend(mq, bounds)
    await asend_batches(mq, bulk.chunks(), bulk.record)
    return bulk.result()


class BulkSend:
    """Splits an iterable of calls into chunks, and collects their handles and errors."""

    def __init__(self, mq: Client, bounds: Iterable[CallOrFlow[Any]]) -> None:
        if isinstance(bounds, Bound | Flow):
            raise InvalidInputError(
                "enqueue_many takes a list of calls, not a single call: write enqueue_many([send.s(...), send.s(...)])"
            )
        if not isinstance(bounds, Iterable):
            raise InvalidInputError(f"enqueue_many takes a list of calls, as in [send.s(...)], not {bounds!r:.200}")
        self._mq = mq
        self._bounds = iter(bounds)
        self._jobs: list[Job[Any]] = []
        self._errors: dict[int, EchoMQError] = {}
        self._iteration_error: Exception | None = None

    def chunks(self) -> Iterator[Chunk | None]:
        """Yield the jobs and payloads of each chunk, and None now and then to let other tasks run.

        An exception from the iterable stops the iteration and is reported by `result`.
        """
        sends: list[Send] = []
        payloads: list[bytes] = []
        last: dict[object, Send] = {}  # the latest `Send` per function, reused by calls with the same options
        max_jobs, size = batch_size(self._mq), 0
        try:
            for bound in self._bounds:
                if type(bound) is Bound and not bound.takes and bound.job.mq is self._mq:
                    job, payload = last.get(bound.job), bound.encoded
                    if job is None or job.options is not bound.options:
                        job = last[bound.job] = send_of(bound.job, bound.options, bound.queue)
                else:
                    planned = as_one("enqueue_many", bound, self._mq)
                    job, payload = planned.job, planned.payload
                    size += BATCH_BYTES // _MAX_FLOWS_PER_BATCH
                sends.append(job)
                payloads.append(payload)
                size += len(payload)
                if len(sends) >= max_jobs or size >= BATCH_BYTES:
                    yield sends, payloads
                    sends, payloads, size = [], [], 0
                elif not len(sends) % YIELD_EVERY:
                    yield None
        except Exception as error:  # noqa: BLE001  (from user code; batches already sent must finish first)
            self._iteration_error = error
            return
        if sends:
            yield sends, payloads

    def planned(self) -> Iterator[Planned]:
        """Yield each job instead of chunks, and raise an exception from the iterable."""
        for chunk in filter(None, self.chunks()):
            yield from map(Planned, *chunk, strict=True)
        if self._iteration_error is not None:
            raise self._iteration_error

    def record(self, batch: Sent) -> None:
        """Collect the handles and errors of a chunk that the server has answered.

        A job that was not accepted also gets a handle, with the id that it was sent with.
        """
        mq, handles, admitted = self._mq, self._jobs, Admission.ADMITTED
        for job, job_id, answer in zip(*batch, strict=True):
            if type(answer) is Admission:  # an inlined `handle_of`; calling it would slow a bulk send by 10%
                handles.append(Job(job_id, job.name, job.queue, False, mq, job.result_ttl_ms > 0))
                continue
            if isinstance(answer, EchoMQError):
                self._errors[len(handles)] = answer
            handles.append(handle_of(mq, job, answer if isinstance(answer, Admitted) else Admitted(admitted, job_id)))

    def result(self) -> list[Job[Any]]:
        """Return a handle for each call, in order.

        Raises `EnqueueManyError` if a job was not accepted, or if the iterable raised after some were sent.
        """
        if (error := self._iteration_error) is not None:
            if not self._jobs:
                raise error
            raise self._error(f"iterating over the remaining calls raised {type(error).__name__}: {error}") from error
        if self._errors:
            raise self._error(f"the first failure was: {next(iter(self._errors.values()))}")
        return self._jobs

    def _error(self, why: str) -> EnqueueManyError:
        sent = len(self._jobs) - len(self._errors)
        return EnqueueManyError(f"{sent:,} of {len(self._jobs):,} jobs were sent; {why}", self._jobs, self._errors)
