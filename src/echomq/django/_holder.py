"""`Holder`: takes the place of a send in an atomic block, and keeps its jobs in the outbox or in memory.

Whatever can refuse a job is tried here, while the transaction can still roll back. `_commits.py` creates the holders,
and `_commit_hooks.py` calls the senders below after the commit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any

from django.db import DEFAULT_DB_ALIAS
from django.db.backends.base.base import BaseDatabaseWrapper

from echomq.app.client.concurrent_sends import bulk_ranges
from echomq.app.client.flow_sending import check_flow, send_flow
from echomq.app.client.held_job import HeldJob
from echomq.app.client.job_handle import Job
from echomq.app.client.planned import Planned, Send
from echomq.app.client.send_order import any_ordered, with_minted_ids
from echomq.app.client.sending import Sent, send_batches
from echomq.app.client.stored_call import can_store
from echomq.app.jobs.flow_tree import FlowJobs, handles_of
from echomq.app.jobs.resuming.transactions import is_of_test_case
from echomq.django import _outbox
from echomq.django._app import mq
from echomq.django._commit_hooks import Held, Listener, Sender, checked_queues, send_after
from echomq.identity.errors import EchoMQError, InvalidInputError
from echomq.identity.minter import mint, minter
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.admission import Admitted, admit_with, check_send


class Holder:
    """Holds the jobs of one send.

    Args:
        blocks: The databases on which the sender has an atomic block, each with a test of whether that is still open.
        awaited: The databases whose commits the jobs wait for. In a test, these differ from those of `blocks`.
        has_outbox: Whether the project has the outbox.
        stores: Whether this send uses the outbox, for the jobs that it can store.
    """

    def __init__(
        self,
        blocks: Mapping[BaseDatabaseWrapper, Callable[[], bool]],
        awaited: Collection[BaseDatabaseWrapper],
        *,
        has_outbox: bool = False,
        stores: bool = False,
    ) -> None:
        self._open_blocks = list(blocks.values())
        """Shared with the handles, and emptied by the commit."""
        self._awaited = awaited
        self._rows_keep_order = has_outbox and _has_default(blocks)
        self._stores = stores
        self._checked = set[str]()

    def jobs(
        self, jobs: Iterable[Planned], before_send: Listener | None = None, after_send: Listener | None = None
    ) -> list[Job[Any]]:
        """Hold jobs and flows that don't depend on each other, and return their handles."""
        given = list(jobs)
        kinds = {planned.job: planned for planned in given}  # the calls of a bulk send mostly share one `Send`
        senders = {job: self._sender_of([planned], _send_jobs) for job, planned in kinds.items()}
        held = [
            Held(senders[planned.job], tops, job_id, (self._handle(planned.job, job_id),), before_send, after_send)
            for planned, (tops, job_id) in zip(given, _with_ids(given), strict=True)
        ]
        self._hold(held)
        return [job.handles[0] for job in held]

    def flow(self, tops: Sequence[Planned]) -> list[FlowJobs[Any]]:
        """Hold one flow, and return the handles of each of its last jobs."""
        sender = self._sender_of(tops, _send_flows)
        numbered, job_id = with_minted_ids(tops)
        flows = [self._handles(top.job, with_id.job, job_id) for top, with_id in zip(tops, numbered, strict=True)]
        self._hold([Held(sender, numbered, job_id, [handle for flow in flows for handle in flow])])
        return flows

    def _sender_of(self, tops: Sequence[Planned], from_memory: Sender) -> Sender:
        """Raise if a job or a flow could not be sent after the commit, and otherwise choose what will send it."""
        job = tops[0].job
        if job.children or tops[0].shares:
            queues = check_flow(tops)
        else:
            queues = {job.queue}
            admit_with(job.queue, mint(), tops[0].payload, job.options.for_server)  # only to validate
        is_storable = len(tops) == 1 and can_store(job)
        if self._open_blocks and not (is_storable and self._rows_keep_order) and any_ordered(top.job for top in tops):
            raise InvalidInputError(
                f"job {job.name!r} uses an ordered lane, in which the next transaction could overtake a send after the "
                'commit: set "outbox": True in OPTIONS, or send it inside `with echomq.django.at_once():` (the outbox '
                "needs a block of the default database, and cannot store a debounce, replace=True or a flow that ends "
                "with a group)"
            )
        if is_storable and self._stores:
            return _outbox.send_rows if _has_default(self._awaited) else _outbox.store_and_send
        if mq.backend.eager is None:
            self._check_server(queues)
        return from_memory

    def _check_server(self, queues: set[str]) -> None:
        """Raise if the server would refuse a job, unless the transaction has already asked about these queues."""
        databases = [db for db in self._awaited if not is_of_test_case(db.atomic_blocks[0])]
        for queue in queues - self._checked:
            if any(queue not in checked_queues(db) for db in databases):
                mq.run(check_send(queue))
            self._checked.add(queue)

    def _handle(self, job: Send, job_id: str) -> HeldJob:
        options = job.options
        may_name_another = options.dedup or (options.own_id and not options.replaces)
        undecided = ("id", "duplicate") if may_name_another else ("duplicate",) if options.id else ()
        return HeldJob(job_id, job.name, job.queue, False, mq, job.result_ttl_ms > 0, self._open_blocks, undecided)

    def _handles(self, given: Send, numbered: Send, job_id: str = "") -> FlowJobs[Any]:
        pairs = zip(given.children, numbered.children, strict=True)
        children = tuple(self._handles(child.job, with_id.job) for child, with_id in pairs)
        return FlowJobs(self._handle(given, numbered.options.id or job_id), children)

    def _hold(self, jobs: list[Held]) -> None:
        # A row of the outbox commits with the default database, whatever the others do.
        if rows := [job for job in jobs if job.sender is _outbox.send_rows]:
            _outbox.hold(rows, self._open_blocks.clear)
        if others := [job for job in jobs if job.sender is not _outbox.send_rows]:
            send_after(self._awaited, others, self._open_blocks.clear, self._checked)


def _with_ids(jobs: Sequence[Planned]) -> Iterator[tuple[Sequence[Planned], str]]:
    """Like `with_minted_ids` for each job. The ids ascend in this order, which an ordered lane then keeps."""
    for is_flow, run in groupby(jobs, lambda planned: bool(planned.job.children)):
        alike = list(run)
        if is_flow:
            yield from (with_minted_ids([planned]) for planned in alike)
        else:
            for planned, minted in zip(alike, minter.mint_many(len(alike)), strict=True):
                yield (planned,), planned.job.options.id or minted


def _has_default(databases: Iterable[BaseDatabaseWrapper]) -> bool:
    return any(db.alias == DEFAULT_DB_ALIAS for db in databases)


def _send_jobs(jobs: Sequence[Held]) -> None:
    sends, payloads = [job.tops[0].job for job in jobs], [job.tops[0].payload for job in jobs]
    unanswered = iter(jobs)

    def record(batch: Sent) -> None:
        for _, job_id, answer in zip(*batch, strict=True):
            held = next(unanswered)
            if isinstance(answer, EchoMQError):
                held.error = answer
            elif isinstance(answer, Admitted):
                held.handles[0].internal_sent_as(answer.id, is_duplicate=answer.verdict is Admission.DUPLICATE)
            elif job_id != held.id:
                held.handles[0].internal_sent_as(job_id, is_duplicate=False)

    chunks = ((sends[start:end], payloads[start:end]) for start, end in bulk_ranges(payloads))
    send_batches(mq, chunks, record, (job.id for job in jobs))


def _send_flows(flows: Sequence[Held]) -> None:
    for held in flows:
        try:
            sent = handles_of(mq, held.tops, send_flow(mq, held.tops, held.id))
        except EchoMQError as error:
            held.error = error
            continue
        # A duplicate flow has only the handle of the job that holds its key.
        for handle, job in zip(held.handles, (job for flow in sent for job in flow), strict=False):
            handle.internal_sent_as(job.id, is_duplicate=job.duplicate)
