"""Count a queue's jobs that wait because a worker has declined them (protocol §5, §7)."""

from __future__ import annotations

from typing import Final

from echomq.protocol.call import Call, Reply
from echomq.protocol.fast_values import Record
from echomq.protocol.keys import keys
from echomq.protocol.replies import as_int, as_list
from echomq.protocol.scripts import script
from echomq.protocol.views.queue_view import text_or_none

_VIEW_DECLINED: Final = script("view_declined")


class DeclinedJobs(Record, frozen=True):
    """The jobs that a decline is delaying. Counts above 200 are estimates."""

    scheduled: int = 0
    """How many of the jobs count as scheduled. The others are pending in ordered lanes."""
    servable: int = 0
    """How many of the jobs could start under the pauses and limits of their lanes."""
    oldest: str | None = None
    """The id of the servable job that has been due for the longest time."""
    due_ms: int | None = None


NO_DECLINED_JOBS: Final = DeclinedJobs()


def read(queue: str) -> Call[DeclinedJobs]:
    """Count the queue's declined jobs."""

    def decode(reply: Reply) -> DeclinedJobs:
        scheduled, servable, oldest, due_ms = as_list(reply)
        return DeclinedJobs(as_int(scheduled), as_int(servable), text_or_none(oldest), as_int(due_ms) or None)

    return Call("survey declined", (keys(queue).declined,), (), decode, _VIEW_DECLINED, subject=queue)
