"""Sends encoded calls: one at a time or in batches, blocking or awaited, to the server or to eager mode.

Every path takes the same steps: add the expiry, mint an id, and try the simplest verb. Any reply other than a plain
acceptance goes to `_Tries`, which alone decides whether to resend. Finally the job is announced.

For a send's options, see `send_options.py`; for flows, `flow_sending.py`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, TypeAlias, cast

from msgspec.structs import replace

from echomq.app.client.backend import Connected
from echomq.app.client.concurrent_sends import bulk_ranges
from echomq.app.client.flow_sending import FlowSent, asend_flow, flow_plan, send_flow
from echomq.app.client.own_id_conflicts import own_id_conflict, unless_conflict
from echomq.app.client.planned import Planned, Send
from echomq.app.client.send_options import NO_OPTIONS
from echomq.app.client.send_order import any_ordered, sections
from echomq.app.client.sender_events import announce_added, is_observed, observed
from echomq.app.client.watched_sends import WatchedSend, is_watched
from echomq.helpers import interruptions
from echomq.identity.id_format import unix_ms
from echomq.identity.minter import mint, minter, wall_clock_ms
from echomq.protocol.call import Call, Plan
from echomq.protocol.composition import together
from echomq.protocol.errors import DisconnectedError, EchoMQError, ReplicationError, WireError
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import jobs
from echomq.protocol.verbs.admission import Admitted, accepted, admit_many, fresh_ids, name_id
from echomq.wire.calls import run_plan, run_plan_blocking
from echomq.wire.gevent_patches import connections_need_their_thread
from echomq.wire.replicated_calls import REMEMBER_IDS_MS

BATCH_SIZE: Final = 2_000
"""Jobs per round trip."""
BATCH_BYTES: Final = 16 * 1024 * 1024
PART_SIZE: Final = 200
"""An async batch is sent in parts of this many jobs, so that the server works on one while the next is prepared."""

_MAX_REPEATS: Final = 10
"""The limit on resends, in case the send itself makes the server or a proxy close the connection."""
_ADMITTED: Final = Admission.ADMITTED
_SCHEDULED: Final = Admission.SCHEDULED
_DUPLICATE: Final = Admission.DUPLICATE

Answer: TypeAlias = Admission | Admitted | EchoMQError


Chunk: TypeAlias = tuple[list[Send], list[bytes]]
"""The jobs of a batch, and their envelopes without expiry."""
Sent: TypeAlias = tuple[list[Send], list[str], list[Answer]]
"""The jobs of a finished batch, the id that each was last sent under, and the outcome of each send."""


def send(mq: Connected, job: Send, payload: bytes, in_watch: bool = False) -> Admitted:
    """Enqueue an envelope that has no expiry yet. The reply has a new id, or that of the job holding the dedup key."""
    # If a job may be interrupted, or a middleware wants the outcome of each send, repeat this call inside a block for
    # that. A wrapper function would do the same, but would add a function call to every send.
    if interruptions.thread is not None and interruptions.is_allowed():
        with interruptions.Deferral():
            return send(mq, job, payload, in_watch)
    if mq.send_hooks and not in_watch and is_watched(mq):
        with WatchedSend(mq, [job]) as watch:
            return watch.admitted(send(mq, job, payload, in_watch=True))
    backend, queue, options = mq.backend, job.queue, job.options
    if options.expires_ms is not None:
        payload = options.with_expiry(payload, mq.server_ms())
    if backend.eager is not None:
        return unless_conflict(mq, job, backend.eager.admit(queue, payload, options))
    conn = backend.connections.blocking()
    minted, tries, admitted = mint(), None, None
    job_id = options.id or minted
    while admitted is None:
        try:
            if options is NO_OPTIONS or options.is_bulk:
                answer: Any = conn.admit(queue, job_id, payload)
            else:
                call: Call[Any] = options.admit(queue, job_id, payload)
                answer = conn.run(call)
        except EchoMQError as error:
            answer = error
        admitted = Admitted(answer, job_id) if answer is _ADMITTED else accepted(answer, job_id)
        if admitted is None:
            tries = tries or _Tries(mq, job, minted, job_id)
            admitted, job_id = tries.outcome_or_raise(answer), tries.id
    if (mq.events or is_observed()) and (publication := announce_added(queue, admitted, events=mq.events)):
        with suppress(EchoMQError):  # the job is enqueued even if publishing fails
            conn.run(publication)
    return admitted if options.own_id is None else unless_conflict(mq, job, admitted)


async def asend(mq: Connected, job: Send, payload: bytes, in_watch: bool = False) -> Admitted:
    """Async version of `send`. Concurrent sends that fit a bulk call share one, and so do their repeats."""
    if mq.send_hooks and not in_watch and is_watched(mq):
        with WatchedSend(mq, [job]) as watch:
            return watch.admitted(await asend(mq, job, payload, in_watch=True))
    backend, queue, options = mq.backend, job.queue, job.options
    if options.expires_ms is not None:
        payload = options.with_expiry(payload, await mq.aserver_ms())
    if backend.eager is not None:
        return unless_conflict(mq, job, await backend.eager.aadmit(queue, payload, options))
    while (sends := backend.connections.concurrent_sends()) is None:
        await backend.connections.for_this_loop()
    minted, tries, admitted = mint(), None, None
    job_id = options.id or minted
    while admitted is None:
        try:
            if options is NO_OPTIONS or options.is_bulk:
                answer: Any = await sends.send(queue, job_id, payload)
            else:
                call: Call[Any] = options.admit(queue, job_id, payload)
                answer = await sends.flushed().submit(call)
        except EchoMQError as error:
            answer = error
        admitted = Admitted(answer, job_id) if answer is _ADMITTED else accepted(answer, job_id)
        if admitted is None:
            tries = tries or _Tries(mq, job, minted, job_id)
            admitted, job_id = tries.outcome_or_raise(answer), tries.id
    if (mq.events or is_observed()) and (publication := announce_added(queue, admitted, events=mq.events)):
        with suppress(EchoMQError):
            await sends.flushed().submit(publication)
    return admitted if options.own_id is None else unless_conflict(mq, job, admitted)


def may_have_run(answer: object) -> bool:
    """Return whether this is the error of a call that was written but not answered."""
    return isinstance(answer, DisconnectedError) and answer.sent


class _Tries:
    """Decides what to do when the server has not accepted a job.

    If the id is taken, the job gets a new id, unless the sender chose it. If the reply was lost, the job is resent
    under the same id, provided that the server would still recognize that id. The server remembers an id while the job
    exists, and afterwards while its result is kept (protocol §3). So a resend that arrives within `result_ttl` of the
    first try never creates a second job.
    """

    def __init__(self, mq: Connected, job: Send, minted: str, job_id: str) -> None:
        self.id = job_id
        """The id of the next try."""
        self._minted = minted
        """An id created just before `self.id` was first sent. The timestamp in it shows how long ago that was."""
        self._mq = mq
        self._job = job
        self._other_ids = fresh_ids(f"job {job.name!r}", mint)
        self._lost: EchoMQError | None = None
        """The error of the first try whose reply was lost."""
        self._repeats = 0

    def outcome(self, answer: Answer) -> Admitted | EchoMQError | None:
        """Handle a reply that is not an acceptance. Return the send's outcome, or None if it should be tried again."""
        if not isinstance(answer, EchoMQError):
            return self._id_taken()
        error = ReplicationError(str(answer), self.id) if isinstance(answer, ReplicationError) else answer
        if self._lost is None:
            self._lost = answer
        elif isinstance(answer, ReplicationError):  # the connector has already waited for its `patience`
            return error
        else:
            self._repeats += 1
            error = DisconnectedError(f"{self._lost}, and repeating it failed ({answer})", sent=True)
            error.__cause__ = answer
        return None if may_have_run(answer) and self._may_repeat() else error

    def outcome_or_raise(self, answer: Answer) -> Admitted | None:
        """Like `outcome`, but raise an error instead of returning it. A `WireError` gets the job's id as a note."""
        outcome = self.outcome(answer)
        if isinstance(outcome, WireError):
            name_id(outcome, f"job {self._job.name!r}", self.id)
        if isinstance(outcome, EchoMQError):
            raise outcome
        return outcome

    def _id_taken(self) -> Admitted | EchoMQError | None:
        if self._lost is not None:  # the resend found the job that the first try added
            return Admitted(_SCHEDULED if self._job.options.when.is_given else _ADMITTED, self.id)
        if self._job.options.id:
            return Admitted(_DUPLICATE, self.id)
        try:
            self.id = self._minted = next(self._other_ids)
        except EchoMQError as error:
            return error
        return None

    def _may_repeat(self) -> bool:
        """Return whether another try is safe, and within the app's `patience` time limit."""
        dedup, limits = self._job.options.dedup, self._mq.backend.connections.options()
        # A send that replaces a job's payload stores no new id, so the server could not recognize a resend.
        if dedup is not None and dedup.replace:
            return False
        age_s = max(0, wall_clock_ms() - unix_ms(self._minted)) / 1_000
        if self._repeats and (age_s >= (limits.patience or 0) or self._repeats >= _MAX_REPEATS):
            return False
        known_ms = max(self._job.result_ttl_ms, REMEMBER_IDS_MS if limits.replicas else 0)
        return age_s + limits.longest_call_s < known_ms / 1_000


class _Batch:
    """Jobs sent in one round trip, each with a new id. As far as their options allow, they share bulk calls."""

    def __init__(
        self, mq: Connected, sends: list[Send], payloads: list[bytes], ids: Iterator[str] | None = None
    ) -> None:
        self._sends = sends
        self._minted = minter.mint_many(len(sends))
        self._ids = self._minted.copy() if ids is None else list(islice(ids, len(sends)))
        self._answers: list[Answer] = [_ADMITTED] * len(sends)
        self._mq = mq
        self._payloads = payloads
        self._calls: list[tuple[Sequence[int], Call[Any]]] = []
        """The calls of the next round trip, each with the indexes of its jobs."""
        self._flows: list[int] = []
        first = sends[0]
        if first.options.is_bulk and not first.children and sends.count(first) == len(sends):
            for start, end in bulk_ranges(payloads):
                call = jobs.enqueue_fresh(first.queue, self._ids[start:end], payloads[start:end])
                self._calls.append((range(start, end), call))
        else:
            self._add_calls(range(len(sends)))

    def _add_calls(self, job_indexes: Iterable[int]) -> None:
        """Build the calls for the jobs at these indexes.

        Within a queue, the jobs that have options are sent in the given order. That matters for jobs in lanes, because
        lanes take turns in the order in which their first jobs arrived.
        """
        plain: defaultdict[str, list[int]] = defaultdict(list)
        with_options: defaultdict[str, dict[int, bytes]] = defaultdict(dict)
        for at in job_indexes:
            job = self._sends[at]
            if job.children:
                self._flows.append(at)
            elif job.options.is_bulk:
                plain[job.queue].append(at)
            elif (packed := job.options.packed()) is not None:
                with_options[job.queue][at] = packed
            else:
                if job.queue in with_options:
                    self._add_admissions(job.queue, with_options.pop(job.queue))
                self._ids[at] = job.options.id or self._ids[at]
                self._calls.append(((at,), job.options.admit(job.queue, self._ids[at], self._payloads[at])))
        for queue, options in with_options.items():
            self._add_admissions(queue, options)
        for queue, indexes in plain.items():
            for part, ids, payloads in self._parts(indexes):
                self._calls.append((part, jobs.enqueue_fresh(queue, ids, payloads)))

    def _add_admissions(self, queue: str, options: dict[int, bytes]) -> None:
        for part, ids, payloads in self._parts([*options]):
            call = admit_many(queue, ids, payloads, [options[at] for at in part])
            for at in part:
                self._sends[at].options.record_for_tests(self._ids[at])
            self._calls.append((part, call))

    def _parts(self, indexes: list[int]) -> Iterator[tuple[list[int], list[str], list[bytes]]]:
        """Split jobs into bulk calls. Yield the indexes, ids and payloads of each."""
        ids, payloads = [self._ids[at] for at in indexes], [self._payloads[at] for at in indexes]
        for start, end in bulk_ranges(payloads):
            yield indexes[start:end], ids[start:end], payloads[start:end]

    @property
    def may_overlap(self) -> bool:
        """Whether to prepare the next batch while this one is being sent.

        Without flows, true if this batch is full, since otherwise it is probably the last. With flows, true unless one
        of them uses an ordered lane, because the next batch's ids must then be created after that flow's.
        """
        if self._flows:
            return not any_ordered(self._sends[at] for at in self._flows)
        return len(self._sends) >= BATCH_SIZE or sum(map(len, self._payloads)) >= BATCH_BYTES

    def plan(self) -> Plan[Sent]:
        """Send the jobs until each has an outcome, then announce them.

        The plan yields only lists of calls, whose errors come back as values, so it never raises.
        """
        tries: dict[int, _Tries] = {}
        while self._calls:
            replies = yield [call for _, call in self._calls]
            again: list[int] = []
            for at, answer in self._by_job(replies):
                outcome: Answer | None = answer if answer is _SCHEDULED else accepted(answer, self._ids[at])
                if outcome is None:
                    job_tries = tries.get(at) or _Tries(self._mq, self._sends[at], self._minted[at], self._ids[at])
                    tries[at] = job_tries
                    outcome, self._ids[at] = job_tries.outcome(answer), job_tries.id
                if outcome is None:
                    again.append(at)
                elif isinstance(outcome, Admitted):
                    self._answers[at] = own_id_conflict(self._mq, self._sends[at], outcome) or outcome
                else:
                    self._answers[at] = outcome
            self._calls = []
            self._add_calls(again)
        if publications := self._announce():
            yield publications
        yield from together(map(self._add_flow, self._flows))
        return self._sends, self._ids, self._answers

    def _add_flow(self, at: int) -> Plan[None]:
        job = self._sends[at]
        self._ids[at] = job.options.id or self._ids[at]
        plan = flow_plan(
            self._mq.backend, [Planned(job, job.options.without_expiry(self._payloads[at]))], self._ids[at]
        )
        try:
            _, admitted = yield from cast("Plan[FlowSent]", observed(plan, events=self._mq.events))
            self._answers[at] = unless_conflict(self._mq, job, admitted)
        except EchoMQError as error:
            self._answers[at] = error

    def _by_job(self, replies: Sequence[Any]) -> Iterator[tuple[int, Answer]]:
        """Yield each job's index and answer, but skip the bulk calls that have admitted all their jobs."""
        for (indexes, _), reply in zip(self._calls, replies, strict=True):
            if not isinstance(reply, tuple):
                for at in indexes:
                    yield at, reply
            elif (verdicts := cast("tuple[Answer, ...]", reply)).count(_ADMITTED) != len(indexes):
                yield from zip(indexes, verdicts, strict=True)

    def _announce(self) -> list[Call[Any]]:
        events = self._mq.events
        if not events and not is_observed():
            return []
        return [
            call
            for job, job_id, answer in zip(self._sends, self._ids, self._answers, strict=True)
            if not job.children  # a flow announces its own jobs
            and (admitted := accepted(answer, job_id))
            and (call := announce_added(job.queue, admitted, events=events))
        ]


def batch_size(mq: Connected) -> int:
    """Return the maximum number of jobs in a chunk. In eager mode it is 1, so each job runs before the next is sent."""
    return BATCH_SIZE if mq.backend.eager is None else 1


def send_batches(
    mq: Connected, chunks: Iterable[Chunk], record: Callable[[Sent], None], ids: Iterator[str] | None = None
) -> None:
    """Send each chunk of jobs as a batch, and pass the outcome to `record`.

    The next batch is prepared while the previous one is being sent. If the jobs' handles exist already, `ids` has the
    id that each job is to try first.
    """
    with WatchedSend(mq) as watch:
        _send_batches(mq, map(watch.reads, chunks), partial(watch.records, record), ids)


def _send_batches(
    mq: Connected, chunks: Iterable[Chunk], record: Callable[[Sent], None], ids: Iterator[str] | None
) -> None:
    from concurrent.futures import ThreadPoolExecutor

    def run(batch: _Batch) -> Sent:
        return run_plan_blocking(batch.plan(), mq.run, partial(_run_many, mq))

    if mq.backend.eager is not None:
        for (given,), (payload,) in chunks:
            job = given if ids is None else replace(given, options=replace(given.options, id=next(ids)))
            admitted = send_flow(mq, [Planned(job, payload)])[1] if job.children else send(mq, job, payload)
            record(([job], [admitted.id], [admitted]))
        return
    batches = (
        _Batch(mq, sends, _with_expiry(sends, payloads, mq.server_ms()) if _any_expires(sends) else payloads, ids)
        for chunk in chunks
        for sends, payloads in _in_sections(*chunk)
    )
    if (batch := next(batches, None)) is None:
        return
    mq.backend.connections.blocking()  # raise a connection error directly, since nothing has been sent
    while batch is not None:
        if not batch.may_overlap or connections_need_their_thread():
            record(run(batch))
            batch = next(batches, None)
            continue
        with ThreadPoolExecutor(1, "echomq-enqueue-many") as sender:
            while batch is not None and batch.may_overlap:
                sending = sender.submit(run, batch)
                batch = next(batches, None)
                record(sending.result())


async def asend_batches(mq: Connected, chunks: Iterable[Chunk | None], record: Callable[[Sent], None]) -> None:
    """Async version of `send_batches`. It sends each batch in parts.

    A None in `chunks` holds no jobs, and only lets the event loop run other tasks.
    """
    send_chunks = _asend_batches if mq.backend.eager is None else _asend_eagerly
    with WatchedSend(mq) as watch:
        await send_chunks(mq, map(watch.reads, chunks), partial(watch.records, record))


async def _asend_eagerly(mq: Connected, chunks: Iterable[Chunk | None], record: Callable[[Sent], None]) -> None:
    for (job,), (payload,) in filter(None, chunks):
        admitted = (await asend_flow(mq, [Planned(job, payload)]))[1] if job.children else await asend(mq, job, payload)
        record(([job], [admitted.id], [admitted]))


async def _asend_batches(mq: Connected, chunks: Iterable[Chunk | None], record: Callable[[Sent], None]) -> None:
    sending: list[asyncio.Task[Sent]] = []
    try:
        for chunk in chunks:
            if chunk is None:
                await asyncio.sleep(0)
                continue
            if not sending:
                # Raise a connection error directly, since nothing has been sent.
                await mq.backend.connections.for_this_loop()
            while sending:
                record(await sending.pop(0))
            sends, payloads = chunk
            if _any_expires(sends):
                payloads = _with_expiry(sends, payloads, await mq.aserver_ms())
            is_ordered = any_ordered(set(sends))
            for part in _in_parts(sends, payloads):
                if is_ordered and sending:  # sent concurrently, this part could overtake a flow or a resend
                    record(await sending.pop())
                plan = _Batch(mq, *part).plan()
                sending.append(asyncio.ensure_future(run_plan(plan, mq.arun, partial(_arun_many, mq))))
                await asyncio.sleep(0)  # let this part be sent before the next is built
        while sending:
            record(await sending.pop(0))
    finally:
        for task in sending:
            task.cancel()


def _in_sections(sends: list[Send], payloads: list[bytes]) -> list[Chunk]:
    if not any_ordered(set(sends)):
        return [(sends, payloads)]
    return [(sends[section], payloads[section]) for section in sections(sends)]


def _in_parts(sends: list[Send], payloads: list[bytes]) -> Iterator[Chunk]:
    for start in range(0, len(sends), PART_SIZE):
        yield from _in_sections(sends[start : start + PART_SIZE], payloads[start : start + PART_SIZE])


def _any_expires(sends: Sequence[Send]) -> bool:
    """Return whether any of these jobs expires, so that the server's time is needed."""
    return any(job.options.expires_ms is not None for job in set(sends))


def _with_expiry(sends: list[Send], payloads: list[bytes], now_ms: int) -> list[bytes]:
    return [job.options.with_expiry(payload, now_ms) for job, payload in zip(sends, payloads, strict=True)]


def _run_many(mq: Connected, calls: list[Call[Any]]) -> Sequence[object]:
    try:
        return mq.backend.connections.blocking().run_many(calls)
    except EchoMQError as error:  # the connector was closed and cannot be reopened
        return [error] * len(calls)


async def _arun_many(mq: Connected, calls: list[Call[Any]]) -> Sequence[object]:
    try:
        return await (await mq.backend.connections.for_this_loop()).run_many(calls)
    except EchoMQError as error:
        return [error] * len(calls)
