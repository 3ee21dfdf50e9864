"""Finds out, by reading only, whether a server is a replica, refuses writes or is moving a queue's hash slot.

`refused_writes.py` tries a write instead, which is exact.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from echomq.app.inspect.queue_names import Scope, some_listed
from echomq.helpers.text import cut
from echomq.protocol.call import Call, Plan
from echomq.protocol.cluster_nodes import IS_REPLICA, primaries_by_address
from echomq.protocol.composition import together
from echomq.protocol.errors import (
    HALF_MOVED,
    MOVING_SLOT_ADVICE,
    ConnectError,
    DisconnectedError,
    ServerError,
    refusal_of,
)
from echomq.protocol.keys import keys
from echomq.protocol.replies import ignored
from echomq.wire.call_kinds import SLOT_CHECK
from echomq.wire.server_warnings import parse_info


class ServerProblem(NamedTuple):
    """What is wrong with a server, and the cause or the remedy."""

    headline: str
    detail: str

    def __str__(self) -> str:
        return f"{self.headline}: {self.detail}"


REPLICA: Final = ServerProblem(
    "the server is a replica",
    "its data may be out of date, and senders and workers need the address of the primary",
)


def server_problems(scope: Scope) -> Plan[list[ServerProblem]]:
    """Return the problems of the server, or of each primary of a cluster."""
    if (yield IS_REPLICA):
        return [REPLICA]
    homes = yield from primaries_by_address()
    found = yield from together(_problem_of_primary(address, home) for address, home in homes.items())
    if any(homes):  # only a cluster's primaries have addresses
        prefix, own = scope
        with suppress(ConnectError, DisconnectedError):  # the primary with the list of queues may be down
            queues = sorted({*own, *(yield from some_listed(prefix))})
            found.append(reshard_problem((yield from moving_queues(queues))))
    return [problem for problem in found if problem is not None]


def moving_queues(queues: Sequence[str]) -> Plan[list[str]]:
    """Return those of the queues whose hash slot is moving. This does not wait for the move to end."""
    # During a move, the slot's old primary redirects every call for a key that it lacks.
    answers = yield [Call(SLOT_CHECK, (f"{keys(queue).base}-",), (), ignored, command="EXISTS") for queue in queues]
    return [queue for queue, answer in zip(queues, answers, strict=True) if refusal_of(answer) in HALF_MOVED]


def reshard_problem(moving: Sequence[str]) -> ServerProblem | None:
    """Describe the result of `moving_queues`, unless it is empty."""
    return ServerProblem(f"a reshard has stopped {cut(', '.join(moving))}", MOVING_SLOT_ADVICE) if moving else None


def _problem_of_primary(address: str, home: str) -> Plan[ServerProblem | None]:
    info: dict[str, str] = {}
    server = f"the primary {address}" if address else "the server"
    try:
        for section in ("persistence", "replication"):
            info |= yield Call("survey writes", (), (section,), parse_info, command="INFO", home=home)
    except ServerError:  # the server may hide `INFO`
        return None
    except ConnectError, DisconnectedError:
        if not address:
            raise
        return ServerProblem(f"{server} is unreachable", "the numbers of all queues may be out of date")
    if info.get("aof_enabled") == "1" and info.get("aof_last_write_status") == "err":
        return ServerProblem(f"{server} refuses writes", "it could not write its append-only file: check its disk")
    if info.get("min_slaves_good_slaves") == "0":  # the field exists only with `min-replicas-to-write`
        return ServerProblem(f"{server} refuses writes", "min-replicas-to-write is set, and no replica is up to date")
    if info.get("rdb_last_bgsave_status") == "err":  # `INFO` does not show `save` and `stop-writes-on-bgsave-error`
        return ServerProblem(f"{server} may refuse writes", "its last snapshot failed: check its disk and its log")
    return None
