"""Keeps an outage from delaying a wait for a result by more than one `call_timeout`.

A call on the app's shared connection may wait for a ping, for other threads, for a DNS lookup, and for `patience`. It
cannot give up earlier without failing the sends that share its round trip. So the call goes on, and only its caller
stops waiting.
"""

from __future__ import annotations

import time
from concurrent.futures import wait
from contextvars import copy_context
from functools import partial
from threading import TIMEOUT_MAX
from typing import Final, TypeVar

from echomq.app.client.backend import Connected
from echomq.helpers.interruptions import uninterrupted
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import DisconnectedError
from echomq.wire.daemon_threads import start_call

T = TypeVar("T")

_INSTANT_S: Final = 0.001


def time_left(seconds: float | None, began: float) -> float | None:
    """Return the remaining seconds of a timeout. `began` is its start time on the monotonic clock."""
    return None if seconds is None else max(0.0, seconds - (time.monotonic() - began))


def remaining_timeout(seconds: float | None, began: float) -> float | None:
    """Like `time_left`, but a positive timeout never becomes zero, which would mean "check once"."""
    return seconds and (time_left(seconds, began) or _INSTANT_S)


def read_limit_s(mq: Connected, timeout_s: float | None) -> float | None:
    """Return how long a wait with this timeout may spend on one read or connect, or None for no limit.

    Even a very short wait gets enough time to read a stored result. A wait that outlasts any call needs no limit.
    An app that has never connected has none, because its caller should see the `ConnectError`.
    """
    connections = mq.backend.connections
    if not timeout_s or mq.backend.eager is not None or not connections.was_connected:
        return None
    call_timeout, longest_call_s = connections.time_limits
    return max(timeout_s, call_timeout) if timeout_s < min(longest_call_s, TIMEOUT_MAX) else None


@uninterrupted
def read_in_time(mq: Connected, read: Call[T] | Plan[T], timeout_s: float | None) -> T:
    """Run a read for a blocking wait, and raise `DisconnectedError` if it exceeds `read_limit_s`."""
    limit_s = read_limit_s(mq, timeout_s)
    # A signal handler may have interrupted a call. Another thread would then wait for that call, which cannot go on.
    if limit_s is None or mq.backend.connections.is_used_by_this_thread():
        return mq.run(read)
    answer = start_call(partial(copy_context().run, lambda: mq.run(read)), uses_connector=True)
    if not wait([answer], limit_s).done:
        raise DisconnectedError(f"the server did not answer within {limit_s:g} s", sent=False)
    return answer.result()
