"""Asks whether a server refuses every write, as with a full disk, or lacks a replica that sends wait for.

A server over `maxmemory` still deletes keys, so it doesn't count: see `server_memory`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from echomq.protocol.call import Call
from echomq.protocol.errors import Refusal, ReplicationError, ServerError, refusal_of
from echomq.protocol.keys import VERSION, keys
from echomq.protocol.replies import ignored
from echomq.wire import Connector
from echomq.wire.call_kinds import WRITE_CHECK
from echomq.wire.daemon_threads import start_call


def refusals(conn: Connector, by_primary: Sequence[Sequence[str]]) -> dict[str, str]:
    """Return a sentence for each queue to which no job can be sent at present.

    `by_primary` has one group of queues for each primary. Without queues, the check is about the keys that all queues
    share, and its sentence is under the name "".

    The check deletes a key that never exists. A replica, and a user who may not write, get other errors, which are
    ignored.
    """
    # Ask all primaries at once, because each one that lacks a replica takes a second to answer.
    checks = [
        start_call(partial(_refusals_of_primary, conn, queues), uses_connector=True) for queues in by_primary or [[""]]
    ]
    return {queue: sentence for check in checks for queue, sentence in check.result().items()}


def _refusals_of_primary(conn: Connector, queues: Sequence[str]) -> dict[str, str]:
    prefixes = (keys(queue).base if queue else VERSION for queue in queues)
    answers = conn.run_many(Call(WRITE_CHECK, (f"{prefix}-",), (), ignored, command="DEL") for prefix in prefixes)
    found: dict[str, str] = {}
    for queue, answer in zip(queues, answers, strict=True):
        if isinstance(answer, ReplicationError):
            found[queue] = str(answer)
        elif isinstance(answer, ServerError) and refusal_of(answer) is Refusal.WRITES_WAIT:
            found[queue] = f"the server refuses writes: {answer.reply}"
    return found
