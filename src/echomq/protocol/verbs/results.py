"""Read the status of many jobs at once, for clients that wait for results (protocol §2, `:result`; §10).

Every death, and every completion that stores a result, also publishes the job's id on the queue's `results` channel
(docs/protocol.md). Messages can be lost, so clients poll before they wait and periodically while waiting.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from echomq.protocol.call import Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import State, as_bytes, as_list, text_of, unexpected
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job, integer

MAX_IDS = 1_000
"""The most jobs that one `statuses` call accepts."""

_JOB_STATUSES = script("job_statuses")
_STATES = {state.value.encode(): state for state in State}


@dataclass(frozen=True, slots=True)
class JobStatus:
    """A job's state or outcome.

    `state` is `ABSENT` if the job has no row, as after completion. `result` is None unless a result is currently
    stored. `error`, `failures` and `stalled` are set for dead jobs.
    """

    state: State
    result: bytes | None = None
    error: str = ""
    failures: int = 0
    stalled: int = 0

    @property
    def is_final(self) -> bool:
        """Whether the job is completed, dead or gone."""
        return self.state is State.ABSENT or self.state is State.DEAD


def _status(reply: Reply) -> JobStatus:
    match as_list(reply):
        case [b"completed", result]:
            return JobStatus(State.ABSENT, as_bytes(result))
        case [b"dead", error, failures, stalled]:
            return JobStatus(State.DEAD, error=text_of(error), failures=_count(failures), stalled=_count(stalled))
        case [bytes(state)]:
            return JobStatus(_STATES.get(state, State.UNKNOWN))
        case _:
            raise unexpected(reply, "a job status")


def _count(reply: Reply) -> int:
    text = as_bytes(reply)
    return int(text) if text.isdigit() else 0


def statuses(queue: str, ids: Sequence[str], *, max_bytes: int = 0) -> Call[tuple[JobStatus, ...]]:
    """Atomically read the status of up to 1,000 jobs, in order.

    With `max_bytes`, the reply ends with the job whose result brings the total to that size.
    """
    integer("max_bytes", max_bytes, least=0)
    integer("number of jobs", len(ids), least=1, most=MAX_IDS)
    names = tuple(check_job(job_id) for job_id in ids)

    def decode(reply: Reply) -> tuple[JobStatus, ...]:
        items = as_list(reply)
        if not (1 if max_bytes else len(names)) <= len(items) <= len(names):
            raise unexpected(reply, f"{len(names)} job statuses")
        return tuple(map(_status, items))

    return Call("endings", (keys(queue).pending,), (*names, max_bytes), decode, _JOB_STATUSES, subject=queue)


def ids_in(message: bytes) -> list[str]:
    """Split a message from the `results` channel into ids. The caller ignores any that it does not know."""
    return message.decode("ascii", "replace").split(" ")
