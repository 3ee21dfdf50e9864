"""Moves jobs from an outbox's table to the server, whichever library reaches the database (protocol §14).

It reads, sends and deletes without locks. Several processes may send one row: the server takes its id once.
Each of them sends the rows of an ordered lane oldest first, so those arrive in order whoever sends them.
"""

from __future__ import annotations

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from datetime import datetime, timedelta
from typing import Final, TypeAlias, TypeVar

from msgspec.structs import replace

from echomq.app.app import App
from echomq.app.client.job_handle import Job
from echomq.app.client.planned import Send
from echomq.app.client.send_order import Lanes, ordered_lanes
from echomq.app.client.sending import Answer, Chunk, Sent, send_batches
from echomq.app.client.stored_call import load_call, store_call
from echomq.app.jobs.flow_tree import CallOrFlow, as_one
from echomq.app.times import Seconds, nonnegative_ms
from echomq.identity.text import cut
from echomq.protocol.errors import EchoMQError, InvalidInputError, ServerFullError, WireError
from echomq.protocol.limits import MAX_ONCE_KEY
from echomq.protocol.validation import new_name
from echomq.wire.outage import is_outage

R = TypeVar("R")
log: Final = logging.getLogger("echomq.outbox")

BATCH_SIZE: Final = 100
SCHEMA_OF_TABLE: Final = (
    "(pg_identify_object_as_address('pg_class'::regclass, 'echomq_outbox'::regclass, 0)).object_names[1]"
)
"""Where PostgreSQL's search_path finds the table. An INSERT can return this, which saves a round trip."""
BYTE_ORDER: Final = {"postgresql": "C", "sqlite": "BINARY"}
"""For each supported database, the collation that sorts ids by age."""
_REMIND_S: Final = 60.0
_IDS_PER_SORT: Final = 20_000
_IDS_PER_COMMIT: Final = 1_000
"""A commit does not look for older rows in a larger backlog."""

Calls: TypeAlias = dict[str, tuple[Send, bytes]]
"""The job and the payload of each row by its id, oldest first."""


class Table(ABC):
    """The committed rows of `echomq_outbox`. No connection is held from one call to the next."""

    @abstractmethod
    def ids_after(self, job_id: str, limit: int) -> Sequence[str]:
        """Return the next ids, in the database's own order."""

    @abstractmethod
    def oldest_ids(self, limit: int) -> Sequence[str]:
        """Return the first ids in `BYTE_ORDER`. The table's index may not have that order, so this can be slow."""

    @abstractmethod
    def read(self, ids: Sequence[str]) -> dict[str, str]:
        """Return the stored calls of those that are there."""

    @abstractmethod
    def delete(self, ids: Sequence[str]) -> None:
        """Delete these rows, and commit."""

    def send(self, mq: App, chunks: list[Chunk], record: Callable[[Sent], None]) -> None:
        """Send batches. A table that is awaited awaits this too."""
        send_batches(mq, chunks, record)


class Relay:
    """Makes the rows of an app's outbox, and sends those that were committed."""

    def __init__(self, mq: App) -> None:
        self._mq = mq
        self._refused = set[str]()
        """The rows that have been logged."""
        self._warned = set[str]()
        self._remind_at = 0.0

    def warn(self, message: str) -> None:
        """Log a warning about a setting, once."""
        if message not in self._warned:
            self._warned.add(message)
            log.warning(message)

    def row_of(self, call: CallOrFlow[R]) -> tuple[Job[R], str, bool]:
        """Return the handle and the stored text of a call or a flow, and whether its id is a new one."""
        each = as_one("outbox", call, self._mq)
        job, text = store_call(each.job, each.payload)
        return Job(job.options.id or "", job.name, job.queue, False, self._mq), text, each.job.options.id is None

    def flush(self, table: Table) -> int:
        """Send every row, and return how many were sent. Raises if the database or the server is away."""
        count, last = 0, ""
        # Every pass starts over: rows appear in the order of their commits, not of their ids.
        while ids := table.ids_after(last, BATCH_SIZE):
            calls = self._load(table.read(ids))
            if _lanes_of(calls):
                return count + self._flush_in_order(table)
            count, last = count + self._send(table, calls), ids[-1]
            if len(ids) < BATCH_SIZE:  # or busy senders could keep it going for ever
                break
        return count

    def _flush_in_order(self, table: Table) -> int:
        """Every query starts over, because one that went on could find a row without an earlier commit's."""
        count, tried = 0, set[str]()
        while True:
            oldest = table.oldest_ids(_IDS_PER_SORT + len(self._refused))
            ids, tried = [job_id for job_id in oldest if job_id not in tried], set(oldest)
            for page in _pages(ids):
                count += self._send(table, self._load(table.read(page)))
            if len(ids) < BATCH_SIZE:
                return count

    def sweep(self, table: Table) -> None:
        """Flush for a worker, which goes on whatever happens."""
        with self._logging_errors():
            self.flush(table)

    def send_committed(self, table: Table, ids: Sequence[str]) -> None:
        """Send what an ended transaction has added. The table knows what was rolled back, also by a savepoint."""
        # In eager mode an error is a job's, which the test has asked for.
        with nullcontext() if self._mq.backend.eager else self._logging_errors():
            ordered: Calls = {}
            for page in _pages(ids):
                calls = self._load(table.read(page))
                # A test's database may be the real one, whose older rows it must not take.
                if self._mq.backend.test is None and self._mq.backend.eager is None:
                    ordered |= {job_id: calls.pop(job_id) for job_id in list(calls) if ordered_lanes(calls[job_id][0])}
                self._send(table, calls)
            if ordered and self._send_older(table, ordered):
                for page in _pages(sorted(ordered)):
                    self._send(table, {job_id: ordered[job_id] for job_id in page})

    def _send_older(self, table: Table, own: Calls) -> bool:
        """Send at most one page of the rows that must go before a commit's own. Return whether none is left."""
        limit, newest = _IDS_PER_COMMIT + len(own) + len(self._refused), max(own)
        if len(ids := table.ids_after("", limit)) == limit:
            return False
        older = sorted(each for each in ids if each < newest and each not in own and each not in self._refused)
        calls, is_all = self._load(table.read(older[:BATCH_SIZE]) if older else {}), len(older) <= BATCH_SIZE
        # A few rows of other lanes are usually those that other commits are sending right now.
        if not is_all or _lanes_of(calls) & _lanes_of(own):
            self._send(table, calls)
        return is_all

    def _send(self, table: Table, calls: Calls) -> int:
        if self._mq.backend.eager:  # sending runs the job, which may raise
            for job_id, (job, payload) in calls.items():
                table.delete([job_id])
                table.send(self._mq, [([job], [payload])], lambda _: None)
            return len(calls)
        sent: list[str] = []
        outages: dict[str, EchoMQError] = {}
        while ready := {job_id: calls[job_id] for job_id in _first_in_their_lanes(calls) if job_id not in outages}:
            for job_id, answer in zip(ready, self._answers(table, ready), strict=True):
                if not isinstance(answer, EchoMQError):
                    sent.append(job_id)
                elif isinstance(answer, WireError | ServerFullError) or is_outage(answer):  # no fault of this row
                    outages[job_id] = answer
                else:
                    self._log_refusal(job_id, answer)
            calls = {job_id: call for job_id, call in calls.items() if job_id not in ready or job_id in outages}
        if sent:
            table.delete(sent)
        if outages:
            raise next(iter(outages.values()))
        return len(sent)

    def _answers(self, table: Table, calls: Calls) -> list[Answer]:
        batches: list[Sent] = []
        chunk = [job for job, _ in calls.values()], [payload for _, payload in calls.values()]
        table.send(self._mq, [chunk], batches.append)
        return [answer for _, _, answers in batches for answer in answers]

    def _load(self, rows: dict[str, str]) -> Calls:
        calls: Calls = {}
        for job_id, text in sorted(rows.items()):
            try:
                job, payload = load_call(text)
                calls[job_id] = self._in_own_queues(job), payload
            except InvalidInputError as error:
                self._log_refusal(job_id, error)
        return calls

    def _in_own_queues(self, job: Send) -> Send:
        children = tuple(replace(each, job=self._in_own_queues(each.job)) for each in job.children)
        return replace(job, queue=self._mq.full_queue_name(job.queue), children=children)

    def _log_refusal(self, job_id: str, error: EchoMQError) -> None:
        if job_id not in self._refused:
            self._refused.add(job_id)
            log.error("%s stays in echomq_outbox until it can be sent or you delete it: %s", job_id, _line(error))

    @contextmanager
    def _logging_errors(self) -> Generator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001  (of any database driver)
            if time.monotonic() >= self._remind_at:
                self._remind_at = time.monotonic() + _REMIND_S
                log.warning("the outbox cannot be emptied now, and workers will try again: %s", _line(error))


def _pages(ids: Sequence[str]) -> Iterator[Sequence[str]]:
    return (ids[start : start + BATCH_SIZE] for start in range(0, len(ids), BATCH_SIZE))


def _lanes_of(calls: Calls) -> Lanes:
    return {lane for job, _ in calls.values() for lane in ordered_lanes(job)}


def _first_in_their_lanes(calls: Calls) -> Iterator[str]:
    """Yield the rows that may share a round trip. A server that is full may refuse one of them and take the next."""
    seen: Lanes = set()
    for job_id, (job, _) in calls.items():
        if seen.isdisjoint(lanes := ordered_lanes(job)):
            yield job_id
        seen |= lanes


def _line(error: Exception) -> str:
    """A database's error goes on with the statement."""
    return cut(f"{type(error).__name__}: {error}".partition("\n")[0], 500)


def check_database(kind: str) -> None:
    """Refuse a database that the outbox was not made for."""
    if kind not in BYTE_ORDER:
        raise InvalidInputError(f"the outbox works with PostgreSQL and SQLite, not with {kind}")


def once_key(key: str) -> str:
    """Check a key of `once`."""
    return new_name("the key of once", key, MAX_ONCE_KEY)


def forget_before(now: datetime, older_than: Seconds) -> datetime:
    """Return the instant before which `forget` deletes keys."""
    return now - timedelta(milliseconds=min(nonnegative_ms("older_than", older_than), int(now.timestamp() * 1_000)))
