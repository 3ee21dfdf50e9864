"""The reads behind a job handle: the state, the position, the progress and the payload of one job."""

from __future__ import annotations

from contextlib import suppress

from echomq.protocol.call import Call, Reply
from echomq.protocol.keys import keys
from echomq.protocol.replies import State, as_bytes, as_int, as_list, as_text
from echomq.protocol.scripts import script
from echomq.protocol.validation import check_job

_STATE = script("state")
_POSITION = script("view_position")


def state(queue: str, job_id: str) -> Call[State]:
    """Like `metrics.state`, but `COMPLETED` while the job's result is kept."""
    row = keys(queue).job(check_job(job_id))
    return Call("job state", (row, keys(queue).subkey(job_id, "result")), (job_id,), _state, _STATE, subject=job_id)


def position(queue: str, job_id: str) -> Call[int | None]:
    """Return how many pending jobs of a job's lane come before it, or None if the job is not among them."""
    row = keys(queue).job(check_job(job_id))
    return Call("job position", (row,), (job_id,), _position, _POSITION, subject=job_id)


def progress(queue: str, job_id: str) -> Call[float | str | None]:
    """Like `metrics.progress`, but return a number if the job reported a number."""
    row = keys(queue).job(check_job(job_id))
    return Call("job progress", (row,), ("progress", "progress_number"), _progress, command="HMGET", subject=job_id)


def payload(queue: str, job_id: str) -> Call[bytes]:
    """Return a job's payload; empty if it has no row."""
    row = keys(queue).job(check_job(job_id))
    return Call("job payload", (row,), ("payload",), _payload, command="HGET", subject=job_id)


def kept_payload(queue: str, job_id: str) -> Call[bytes]:
    """Return the payload of a completed job; empty unless the job keeps its info."""
    info = keys(queue).subkey(check_job(job_id), "info")
    return Call("kept payload", (info,), ("payload",), _payload, command="HGET", subject=job_id)


def progress_value(text: str | None, *, number: bool) -> float | str | None:
    """Decode a job's stored progress, as a number if its `number` flag is set.

    If it does not parse as a number, return the text, because another client may have left the flag set.
    """
    if number and text is not None:
        for kind in (int, float):
            with suppress(ValueError):
                return kind(text)
    return text


def _state(reply: Reply) -> State:
    return State(as_text(reply))


def _position(reply: Reply) -> int | None:
    return None if reply is None else as_int(reply)


def _progress(reply: Reply) -> float | str | None:
    text, mark = as_list(reply)
    return None if text is None else progress_value(as_bytes(text).decode("utf-8", "replace"), number=bool(mark))


def _payload(reply: Reply) -> bytes:
    return as_bytes(reply or b"")


def is_dead_or_cancelled(queue: str, job_id: str) -> Call[bool]:
    """Whether the job is dead, or is still running but has been asked to stop."""

    def decode(reply: Reply) -> bool:
        stored_state, cancel_reason = as_list(reply)
        return stored_state == b"dead" or cancel_reason is not None

    return Call("survey job", (keys(queue).job(job_id),), ("state", "cancel"), decode, command="HMGET", subject=job_id)


def sleeps_or_receives(queue: str, job_id: str, ended_claims: int | None = None) -> Call[bool]:
    """Whether the job is in a `sleep` or `receive` wait, which ends if the job is promoted (protocol §15).

    With `ended_claims`, a newer wait does not count, because `run_now.lua` keeps it.
    """

    def decode(reply: Reply) -> bool:
        waits, attempts = as_list(reply)
        is_newer = ended_claims is not None and attempts != b"%d" % ended_claims
        return isinstance(waits, bytes) and not waits.startswith(b"gather:") and not is_newer

    row = keys(queue).job(job_id)
    return Call("survey job", (row,), ("waits", "attempts"), decode, command="HMGET", subject=job_id)
