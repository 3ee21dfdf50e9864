"""Lists the queues that exist, and finds the queue that contains a given job."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final, TypeAlias

from echomq.app.payload.encoding import name_in
from echomq.protocol import discovery, queue_index
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.views import handle_view

Scope: TypeAlias = tuple[str, Sequence[str]]
"""Where to look for an app's queues: the prefix of their names, and the queues that the app knows.

The server's queue index may lack the known queues. See `Client.scope`.
"""

EVERY_QUEUE: Final[Scope] = ("", ())

_FEW: Final = 10


def all_queues(prefix: str = "", own: Sequence[str] = (), *, scan_all: bool = False) -> Plan[tuple[str, ...]]:
    """Return the sorted names of the queues that exist, including those that this user may not read.

    The `own` queues are checked even if the server's queue index lacks them, as it does for a test's queues.
    """
    indexed = yield from queue_index.candidates(scan_all=scan_all)
    listed = dict.fromkeys(own, "") | {queue: key for queue, key in indexed.items() if queue.startswith(prefix)}
    answers = yield from together(or_refusal(one(discovery.exists(queue, key))) for queue, key in listed.items())
    gone = [queue for queue, exists in zip(listed, answers, strict=True) if exists is False]
    if stale := [queue for queue in gone if queue in indexed]:
        yield from or_refusal(one(queue_index.forget(stale)))
    return tuple(sorted(listed.keys() - gone))


def some_listed(prefix: str, enough: float = inf) -> Plan[tuple[str, ...]]:
    """Return at least `enough` queue names from the index, if it has that many. The queues may no longer exist."""
    listed = yield from or_refusal(queue_index.entries(prefix, enough))
    return () if isinstance(listed, ServerError) else tuple(sorted(listed))


def first_few(own: Sequence[str], listed: Sequence[str]) -> Plan[tuple[str, ...]]:
    """Return a few existing queues from `own` and a few from `listed`, for when listing all queues takes too long."""
    names = sorted({*own[:_FEW], *listed[:_FEW]})
    answers = yield from together(or_refusal(one(discovery.exists(name))) for name in names)
    return tuple(name for name, exists in zip(names, answers, strict=True) if exists)


def queues_with(job_id: str, queues: Sequence[str]) -> Plan[list[str]]:
    """Return those of the queues that have the job or its result."""
    answers = yield from together(or_refusal(one(discovery.has_job(queue, job_id))) for queue in queues)
    return [queue for queue, answer in zip(queues, answers, strict=True) if answer is True]


def others_listed(prefix: str, own: Sequence[str]) -> Plan[list[str]]:
    """Return the indexed queues that have this prefix but are not in `own`. Some may no longer exist."""
    with suppress(ServerError):  # the user may not have permission to list queues
        listed = yield from queue_index.candidates()
        return sorted({queue for queue in listed if queue.startswith(prefix)}.difference(own))
    return []


def queue_of(job_id: str, prefix: str, own: Sequence[str]) -> Plan[str | None]:
    """Find a job's queue. Check the `own` queues first, in one round trip, and then all others with the prefix."""
    found = yield from queues_with(job_id, own)
    if not found:
        found = yield from queues_with(job_id, (yield from others_listed(prefix, own)))
    if len(found) > 1:
        raise InvalidInputError(
            f"job {job_id} exists in several queues ({', '.join(sorted(found))}): choose one with queue="
        )
    return found[0] if found else None


def queue_of_function(job_id: str, usual: str, is_function: Callable[[str], bool], scope: Scope) -> Plan[str | None]:
    """Find a job in the `usual` queue of its function, or else in a queue where `is_function` accepts its name.

    A completed job that has left only its result has no name, and is accepted.
    """
    if (yield discovery.has_job(usual, job_id)):
        return usual
    prefix, own = scope
    # Read only the index of queues. Web pages ask about jobs that are gone, which must not scan the server's keys.
    others = [queue for queue in dict.fromkeys((*own, *(yield from some_listed(prefix)))) if queue != usual]
    for queue in (yield from queues_with(job_id, others)):
        payload: bytes = (yield handle_view.payload(queue, job_id)) or (yield handle_view.kept_payload(queue, job_id))
        if not payload or is_function(name_in(payload, len(payload)) or ""):
            return queue
    return None
