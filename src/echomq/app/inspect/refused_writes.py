"""Asks whether a server refuses every write, as it does with a full disk or too few replicas.

A server over `maxmemory` still deletes keys, so it doesn't count: see `server_memory`.
"""

from __future__ import annotations

from collections.abc import Sequence

from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import Refusal, ServerError, refusal_of
from echomq.protocol.replies import ignored
from echomq.wire.call_kinds import WRITE_CHECK


def refusals(prefixes: Sequence[str]) -> Plan[dict[str, str]]:
    """Return the server's reply for each key prefix under which no user can write at present.

    The check deletes a key that never exists. A replica, and a user who may not write, get other errors, which are
    ignored.
    """
    answers = yield [Call(WRITE_CHECK, (f"{prefix}-",), (), ignored, command="DEL") for prefix in prefixes]
    return {
        prefix: answer.reply
        for prefix, answer in zip(prefixes, answers, strict=True)
        if isinstance(answer, ServerError) and refusal_of(answer) is Refusal.WRITES_WAIT
    }
