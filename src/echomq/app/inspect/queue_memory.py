"""Estimates the bytes of each queue's waiting jobs, dead jobs and results. For the total, see `server_memory`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.protocol import key_search
from echomq.protocol.call import Call, Plan
from echomq.protocol.cluster_nodes import primaries_by_address
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int, as_list
from echomq.protocol.scripts import script

_KEYS_PER_CALL: Final = 200

_VIEW_MEMORY: Final = script("view_memory")


class QueueBytes(NamedTuple):
    """A queue's estimated bytes. `waiting` covers every job that has not ended."""

    waiting: int = 0
    dead: int = 0
    results: int = 0


class Estimate(NamedTuple):
    """The bytes of the queues that could be measured, largest first, and the server's refusal for each other queue."""

    queues: dict[str, QueueBytes]
    refusals: dict[str, str]
    sampled_share: float
    """The share of the keys that was examined; on a cluster, the lowest among the primaries."""

    @property
    def basis(self) -> str:
        """A sentence that says what the figures are based on."""
        if self.sampled_share == 1:
            return "Estimated from all keys of these queues."
        return f"Estimated from about {self.sampled_share * 100:.3g}% of the keys, so a few large ones may be missed."

    @property
    def refusal_note(self) -> str:
        """A sentence about the queues that could not be measured, or an empty string."""
        if not self.refusals:
            return ""
        queue, reply = next(iter(self.refusals.items()))
        more = f" and {len(self.refusals) - 1:,} more" if len(self.refusals) > 1 else ""
        return f"the server does not allow measuring queue {queue}{more}, which requires SCAN and MEMORY USAGE: {reply}"


def estimate(queues: Sequence[str]) -> Plan[Estimate]:
    """Measure a bounded sample of the queues' keys on each primary."""
    homes = (yield from primaries_by_address()) if queues else {}
    samples = yield from together(
        or_refusal(key_search.sample(queues, home, is_cluster=bool(address))) for address, home in homes.items()
    )
    sizes, refusals, weight = dict.fromkeys(queues, QueueBytes()), dict[str, str](), 1.0
    for sample in samples:
        if isinstance(sample, ServerError):
            return Estimate({}, dict.fromkeys(queues, sample.reply), 0)
        weight = max(weight, sample.weight)
        answers = yield from together(or_refusal(_measure(*found, sample.weight)) for found in sample.keys.items())
        for queue, answer in zip(sample.keys, answers, strict=True):
            if isinstance(answer, ServerError):
                refusals[queue] = answer.reply
            else:
                sizes[queue] = answer
    largest_first = sorted(sizes, key=lambda queue: -sum(sizes[queue]))
    return Estimate({queue: sizes[queue] for queue in largest_first if queue not in refusals}, refusals, 1 / weight)


def _measure(queue: str, names: Sequence[bytes], weight: float) -> Plan[QueueBytes]:
    totals = [0, 0, 0]
    for start in range(0, len(names), _KEYS_PER_CALL):
        relative = tuple(name.partition(b"}:")[2] for name in names[start : start + _KEYS_PER_CALL])
        sizes = yield Call("survey memory", (keys(queue).pending,), relative, as_list, _VIEW_MEMORY, subject=queue)
        totals = [total + as_int(size) for total, size in zip(totals, sizes, strict=True)]
    return QueueBytes(*(round(total * weight) for total in totals))


def format_bytes(count: int) -> str:
    """Return a size in kB or MB. The units are binary, like those of `maxmemory 100mb`."""
    if not count:
        return "0"
    return f"{count / 2**10:,.1f} kB" if count < 2**20 else f"{count / 2**20:,.1f} MB"
