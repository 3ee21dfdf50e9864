"""Finds a job by the id that its sender gave it."""

from __future__ import annotations

from collections.abc import Sequence

from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.verbs.admission import holder_of


def find(own_id: str, queues: Sequence[str], choose: str = "queue=") -> Plan[tuple[str, str] | None]:
    """Return the job's queue and id. Raises `InvalidInputError` if several of the queues have such a job."""
    plans = [one(holder_of(queue, own_id)) for queue in queues]
    answers = yield from together(plans if len(plans) == 1 else map(or_refusal, plans))
    found = {queue: answer for queue, answer in zip(queues, answers, strict=True) if isinstance(answer, str)}
    if len(found) > 1:
        where = ", ".join(sorted(found))
        raise InvalidInputError(f"the own id {own_id!r} exists in several queues ({where}): choose one with {choose}")
    return found.popitem() if found else None
