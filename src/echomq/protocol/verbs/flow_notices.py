"""Delivers children's notices to parents in other queues, at least once and idempotently (protocol §8).

An entry is removed, by value, only after the parent's server has accepted it, so processes can deliver concurrently and
crash at any point. If the parent has already recorded a child's death and is waiting again, the notice is delivered
only if it is still true, since the child may have been retried. If a parent dies as a result, its own parent in a third
queue is notified in the same round.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from echomq.protocol.call import Plan
from echomq.protocol.composition import in_turn
from echomq.protocol.errors import EchoMQError, InvalidInputError, ServerError
from echomq.protocol.keys import check_queue
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.flows import Doubted, Relayed

BATCH: Final = 100
"""Entries that one round delivers."""

_MOST_STUCK: Final = 10_000


class Delivery:
    """Empties one queue's outbox, as often as it is asked to. A subclass hears what becomes of each entry."""

    def __init__(self, queue: str, *, batch: int = BATCH) -> None:
        self._queue = check_queue(queue)
        self._batch = batch
        self.stuck = 0
        """The number of entries that the parent's server refuses. They stay, without blocking newer ones."""
        self.delivered = 0
        self.rejected = 0
        """The number of malformed entries set aside."""
        self._stirred: set[str] = set()
        """The queues in which a parent has died of a delivery, and left notices of its own."""
        self._refusal: ServerError | None = None
        self._failure: EchoMQError | None = None

    def plan(self, join: Callable[[Iterable[Plan[bool]]], Plan[list[bool]]]) -> Plan[ServerError | None]:
        """Try each entry once, and return the first refusal. An unreachable server is raised after its round.

        `join` runs the deliveries of a round: `together` or `in_turn`.
        """
        self._refusal = self._failure = None
        stuck: set[bytes] = set()
        while True:
            limit = self._batch + min(self.stuck, _MOST_STUCK)
            entries: tuple[bytes, ...] = yield flows.outbox(self._queue, limit=limit)
            fresh = [entry for entry in entries if entry not in stuck]
            gone = yield from join(self._deliver(Relayed(self._queue, entry)) for entry in fresh)
            if self._failure:
                raise self._failure
            stuck.update(entry for entry, is_gone in zip(fresh, gone, strict=True) if not is_gone)
            self.stuck = len(entries) - sum(gone)
            if len(entries) < limit or not fresh:
                break
        while self._stirred and not self._failure:  # a shared child leaves more notices than a reply names
            queue = self._stirred.pop()
            with suppress(EchoMQError):  # that queue's own workers see to them
                entries = yield flows.outbox(queue, limit=flows.MOST_SHARING)
                yield from join(self._deliver(Relayed(queue, entry), 1) for entry in entries if entry not in stuck)
        return self._refusal

    def _deliver(self, notice: Relayed, level: int = 0) -> Plan[bool]:
        """Deliver one notice, and those of the parents that die of it. Return whether it has left its outbox."""
        if self._failure:
            return False
        try:
            try:
                offer = flows.offer(notice.entry)
            except InvalidInputError as error:
                self._on_malformed(error)
                removed = yield flows.reject(notice.queue, notice.entry)
                self.rejected += removed
                return True
            answer = yield offer
            if isinstance(answer, Doubted):
                if (yield flows.withdraw(notice.queue, notice.entry, answer.child)):
                    return True
                answer = yield flows.deliver(notice.entry)
            if (yield flows.settle(notice.queue, notice.entry)):
                self.delivered += level == 0
                self._on_delivered(notice)
        except ServerError as error:
            self._refusal = self._refusal or error
            self._on_refused(notice, error)
            return False
        except EchoMQError as error:
            self._failure = error
            return False
        # That notice is in another queue's outbox, whose own workers deliver it if this fails.
        if isinstance(answer, Relayed) and level < flows.MAX_LEVELS and (yield from self._deliver(answer, level + 1)):
            self._stirred.add(answer.queue)
        return True

    def _on_delivered(self, notice: Relayed) -> None:
        """This process was the one to remove a delivered entry."""

    def _on_refused(self, notice: Relayed, error: ServerError) -> None:
        """The entry stays."""

    def _on_malformed(self, error: InvalidInputError) -> None:
        """An entry is set aside."""


def deliver_outbox(queue: str) -> Plan[ServerError | None]:
    """Deliver all notices on the spot. Those that a parent's server refuses stay, and the first refusal is returned.

    A queue whose jobs are being deleted often has no worker, and parents would wait for children that no longer exist.
    """
    return Delivery(queue).plan(in_turn)
