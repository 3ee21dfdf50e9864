"""Adds the time of a job's claim, on the server's clock, to the call that settles the job (protocol §6).

The server needs that time for two things. When a claim is refunded to a rate limit, the time identifies the window that
counted it. When an ordered lane waits for a job, the time is used to end that wait when the job expires.
"""

from __future__ import annotations

from msgspec.structs import replace

from echomq.protocol.call import Call
from echomq.protocol.replies import Completion, RetryReply


def for_put_off(call: Call[RetryReply | None], claimed_ms: int, *, refund: bool) -> Call[RetryReply | None]:
    """Add the claim time to a `put_off` or `decline` call. With `refund`, the claim is refunded to the rate limit."""
    return replace(call, args=(*call.args, claimed_ms, int(refund)))


def for_snooze(call: Call[RetryReply | None], claimed_ms: int) -> Call[RetryReply | None]:
    """Add the claim time to a `put_off` call for a run that has snoozed, and let the call clear the job's stalls."""
    return replace(call, args=(*call.args, claimed_ms, 0, 1))


def for_retry_in_order(call: Call[RetryReply], claimed_ms: int) -> Call[RetryReply]:
    """Add the claim time to a `jobs.retry` call that has `in_order`."""
    return replace(call, args=(*call.args[:-1], claimed_ms))


def for_forwarded(call: Call[Completion], claimed_ms: int) -> Call[Completion]:
    """Add the claim time to the `jobs.complete` call of a callback that was forwarded to another queue, not run.

    The server then refunds the claim to the rate limit. The call must not enqueue a callback itself.
    """
    return replace(call, args=(*call.args, "", "", "", claimed_ms))


def for_refunded_release(call: Call[RetryReply | None], claimed_ms: int) -> Call[RetryReply | None]:
    """Add the claim time to a `jobs.release` call. The claim is refunded to the rate limit."""
    return replace(call, args=(*call.args, claimed_ms))
