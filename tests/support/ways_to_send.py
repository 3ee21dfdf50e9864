"""Every way to send one call. Each takes the app, the call and another call, and returns the call's handle."""

from __future__ import annotations

from echomq import flow

WAYS = {
    "enqueue": lambda mq, call, other: call.enqueue(),
    "aenqueue": lambda mq, call, other: mq.wait_for(call.aenqueue()),
    "enqueue_many": lambda mq, call, other: mq.enqueue_many([other, call])[1],
    "aenqueue_many": lambda mq, call, other: mq.wait_for(mq.aenqueue_many([other, call]))[1],
    "flow": lambda mq, call, other: flow(call, [other]).enqueue().job,
    "awaited flow": lambda mq, call, other: mq.wait_for(flow(call, [other]).aenqueue()).job,
    "flow in enqueue_many": lambda mq, call, other: mq.enqueue_many([flow(call, [other])])[0],
}
