"""Deliver a queue's outbox on the spot, after deleting jobs (protocol §8).

Workers deliver the outboxes of their queues. But a queue whose jobs are being deleted often has none, and parents in
other queues would wait for children that no longer exist.
"""

from __future__ import annotations

from typing import Final

from echomq.protocol.call import Plan
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.flows import Doubted, Relayed

_PAGE: Final = 100


def deliver_outbox(queue: str) -> Plan[ServerError | None]:
    """Deliver all notices. Those that a parent's server refuses stay, and the first such refusal is returned."""
    refusals: list[ServerError] = []
    refused: set[bytes] = set()
    while True:
        limit = _PAGE + len(refused)
        entries: tuple[bytes, ...] = yield flows.outbox(queue, limit=limit)
        fresh = [entry for entry in entries if entry not in refused]
        for entry in fresh:
            try:
                yield from _deliver(Relayed(queue, entry))
            except ServerError as error:
                refusals.append(error)
                refused.add(entry)
        if len(entries) < limit or not fresh:
            return refusals[0] if refusals else None


def _deliver(notice: Relayed) -> Plan[None]:
    """Deliver one notice, and those of the parents that die of it."""
    try:
        offer = flows.offer(notice.entry)
    except InvalidInputError:
        yield flows.reject(notice.queue, notice.entry)
        return
    answer = yield offer
    if isinstance(answer, Doubted):
        if (yield flows.withdraw(notice.queue, notice.entry, answer.child)):
            return
        answer = yield flows.deliver(notice.entry)
    yield flows.settle(notice.queue, notice.entry)
    if isinstance(answer, Relayed):
        yield from _deliver(answer)
