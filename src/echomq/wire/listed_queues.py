"""Tracks which queues a connection has put into the server's index of queues (protocol §2).

The index is in a different hash slot from every queue, so a queue's own scripts cannot write it. Instead, the pipeline
sends a call that adds the queue to the index just before the first call that may create the queue. It goes in the same
round trip, and its reply is ignored.
"""

from __future__ import annotations

from time import monotonic
from typing import Final

from echomq.protocol import queue_index
from echomq.protocol.call import Call
from echomq.protocol.errors import Refusal
from echomq.protocol.keys import ANY_QUEUE, queue_of

MAY_CREATE_QUEUE: Final = frozenset(
    {
        "enqueue",
        "enqueue_many",
        "admit",
        "admit_many",
        "schedule",
        "flow_add",
        "cron_put",
        "repeat_register",
        "repeat_upsert",
        "settings",
        "lane_limit",
        "lane_pause",
        "lane_weight",
        "worker_heartbeat",
        "flow_add_rest",
        "flow_upload",
        "declared_write",
    }
)
"""The names of the scripts that may write a queue's first key."""

_MAX_TRACKED: Final = 20_000


class ListedQueues:
    """The queues that one connection has added to the index."""

    __slots__ = ("is_left_to_router", "until")

    def __init__(self) -> None:
        self.until: dict[str, float] = {}
        """When each queue's index entry has to be renewed, in monotonic seconds."""
        self.is_left_to_router = False
        """Whether the router updates the index instead. Set in a cluster, where the index may be on another node."""

    def entry_for(self, call: Call[object]) -> Call[bool] | None:
        """Return the call that adds the queue of `call` to the index, or None if that is not needed now."""
        head, _, key = (call.keys[0] if call.keys else "").partition("}:")
        queue, now = head[5:], monotonic()
        if self.until.get(queue, 0.0) > now or self.is_left_to_router:
            return None
        if queue_of(f"{head}}}:".encode()) is None or not key:
            return None
        if len(self.until) >= _MAX_TRACKED:
            self.until.clear()
        self.until[queue] = now + queue_index.RENEW_MS / 1_000
        if call.verb == "flow add":
            key = ANY_QUEUE.name_of(ANY_QUEUE.subkey(call.subject, "dependencies"))
        return None if queue_index.is_temporary(queue) else queue_index.add([(queue, key)])

    def on_error(self, refusal: Refusal) -> None:
        """If the server is refusing writes, forget which queues were indexed, as recent index writes failed too."""
        if refusal in (Refusal.FULL, Refusal.LOADING, Refusal.WRITES_WAIT):
            self.until.clear()
