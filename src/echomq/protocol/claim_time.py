"""Adds the time of a job's claim, on the server's clock, to the call that settles the job (protocol §6).

The server needs it to refund the right window of a rate, and to end an ordered lane's wait at the job's expiry.
"""

from __future__ import annotations

from msgspec.structs import replace

from echomq.protocol.call import Call
from echomq.protocol.replies import Completion, RetryReply


def for_put_off(call: Call[RetryReply | None], claimed_ms: int, *, refund: bool) -> Call[RetryReply | None]:
    """Extend a call of `jobs.put_off`. With `refund`, the job spends no rate."""
    return replace(call, args=(*call.args, claimed_ms, int(refund)))


def for_retry_in_order(call: Call[RetryReply], claimed_ms: int) -> Call[RetryReply]:
    """Extend a call of `jobs.retry` that has `in_order`."""
    return replace(call, args=(*call.args[:-1], claimed_ms))


def for_forwarded(call: Call[Completion], claimed_ms: int) -> Call[Completion]:
    """Extend a call of `jobs.complete` that has no callback. The job spends no rate."""
    return replace(call, args=(*call.args, "", "", "", claimed_ms))


def for_refunded_release(call: Call[RetryReply | None], claimed_ms: int) -> Call[RetryReply | None]:
    """Extend a call of `jobs.release`. The job spends no rate."""
    return replace(call, args=(*call.args, claimed_ms))
