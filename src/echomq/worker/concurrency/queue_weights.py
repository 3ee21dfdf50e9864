"""Which queues a worker serves, and how they share its concurrency."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Final, Literal, TypeAlias, cast

from echomq.app.app import App
from echomq.app.did_you_mean import nearest
from echomq.app.payload.encoding import envelope_head, name_in
from echomq.helpers.text import MAX_CHARS
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import integer
from echomq.runtime.consumer.reserved_slots import ReservedSlots
from echomq.runtime.consumer.shared_concurrency import MAX_WEIGHT
from echomq.worker.concurrency.concurrency_option import MAX_CONCURRENCY
from echomq.worker.execution.unknown_jobs import IMPORTERS, where_to_list_modules

log: Final = logging.getLogger("echomq.worker")

Order: TypeAlias = Literal["shares", "strict"]
Queues: TypeAlias = Iterable[str] | Mapping[str, int]


def weights_of(mq: App, wanted: Queues | None, order: Order) -> dict[str, int]:
    """Return the weights by full queue name, in order. Raises `InvalidInputError` for invalid queues or weights."""
    if order not in ("shares", "strict"):
        raise InvalidInputError(f"order must be 'shares' or 'strict', not {order!r:.200}")
    known = mq.queues
    if not mq.jobs and not (IMPORTERS and known):  # a framework's importer may load jobs on demand
        raise InvalidInputError(
            "this EchoMQ has no jobs yet: decorate a function with @mq.job, and name its module "
            f"{where_to_list_modules(mq)}"
        )
    if wanted is None and order == "strict":
        raise InvalidInputError(
            "order='strict' needs a list of queues: pass queues=[...], with the most urgent queue first"
        )
    if wanted is None:
        return dict.fromkeys(known, 1)
    if isinstance(wanted, str):
        raise InvalidInputError(f"queues must be a list of names, not a string: write queues=[{wanted!r:.200}]")
    if not isinstance(wanted, Iterable):
        raise InvalidInputError(f"queues must be a list of names, or a dict of names and weights, not {wanted!r:.200}")
    given: Any = wanted
    weights: dict[Any, Any] = dict(given) if isinstance(wanted, Mapping) else dict.fromkeys(given, 1)
    if order == "strict" and any(weight != 1 for weight in weights.values()):
        raise InvalidInputError(
            "queue weights cannot be combined with order='strict': remove that option, or pass only the names, with "
            "the most urgent queue first"
        )
    checked: dict[str, int] = {}
    for queue, weight in weights.items():
        if not isinstance(queue, str):
            raise InvalidInputError(f"each queue name must be a string, not {type(queue).__name__}: {queue!r:.200}")
        if mq.queue_name(queue) not in known:
            _check_former_queue(mq, queue, weights)
        checked_weight = integer(f"the weight of queue {queue!r}", cast("int", weight), least=1, most=MAX_WEIGHT)
        checked.setdefault(mq.queue_name(queue), checked_weight)
    if not checked:
        raise InvalidInputError("a worker needs at least one queue")
    return checked


def _check_former_queue(mq: App, queue: str, wanted: Iterable[object]) -> None:
    """Raise for a queue that the app doesn't use, unless the worker may be draining a former queue.

    That is allowed, with a warning, if the worker also serves one of the app's queues and the name doesn't look like a
    misspelling.
    """
    prefix = mq.scope()[0]
    own = [name.removeprefix(prefix) for name in mq.queues]
    serves_known_queue = any(isinstance(name, str) and mq.queue_name(name) in mq.queues for name in wanted)
    if not serves_known_queue or get_close_matches(queue.removeprefix(prefix)[:MAX_CHARS], own, cutoff=0.7):
        if "*" in queue:
            raise InvalidInputError(
                f"no job function of this app uses queue {queue!r}, and * is no wildcard here; instead of a queue for "
                "each customer, use lanes in one queue, as in @mq.job(lane_by=...), or else list every queue"
            )
        raise InvalidInputError(
            f"no job function of this app uses queue {queue!r} (did you mean {nearest(queue, mq.queues)}?); to serve "
            "it anyway, add it to EchoMQ(queues=[...])"
        )
    log.warning("no job function of this app uses queue %s; this worker will serve it anyway", queue)


def process_queues(mq: App) -> set[str]:
    """Return the queues that have jobs and in which every job has `process=True`."""
    jobs = mq.jobs.values()
    return {job.queue for job in jobs} - {job.queue for job in jobs if not job.defaults.process}


def batch_rooms(mq: App, queues: Iterable[str]) -> dict[str, int]:
    """Return how many jobs a worker may hold at once, for each queue in `queues` that has batch functions."""
    capacities = Counter[str]()
    for job in mq.jobs.values():
        if (batching := job.defaults.batching) is not None:
            # Leave capacity for the jobs of all running calls, plus the next batch.
            capacities[job.queue] += batching.size * (batching.calls + 1)
    return {queue: min(capacities[queue], MAX_CONCURRENCY) for queue in queues if queue in capacities}


def default_lane_weight(mq: App, queue: str) -> int:
    """Return how many jobs a lane gets per turn in `queue`: the largest `size` of a batch function with `lane_by`."""
    options = [job.defaults for job in mq.jobs.values() if job.queue == queue and job.defaults.sends.lane_by]
    return max((defaults.batching.size for defaults in options if defaults.batching is not None), default=1)


def reserved_slots(concurrency: int, queues: int) -> ReservedSlots | None:
    """Return the `ReservedSlots` that keep some slots free of long jobs, or None if no slot can be reserved."""
    if queues <= 1:
        return None
    if concurrency == 1:
        log.info("%d queues share one slot, so a long job in one queue will keep the others waiting", queues)
        return None
    return ReservedSlots(concurrency, queues, _envelope_head_of)


def _envelope_head_of(payload: bytes) -> bytes:
    return envelope_head(name_in(payload, len(payload)) or "")
