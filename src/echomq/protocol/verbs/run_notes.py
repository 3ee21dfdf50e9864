"""Record a job's worker, its failed attempts, and the details to keep after it completes (protocol §3)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.protocol.call import Arg, Call
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claimed, as_int
from echomq.protocol.scripts import script

MAX_ERROR: Final = 500
"""How many characters of a failed attempt's error are kept."""

_PER_CALL: Final = 100
_RECORD_RUN_INFO = script("record_run_info")


class FailedStep(NamedTuple):
    """The step in which a run failed. It started `after_ms` after the start of the run."""

    name: str
    after_ms: int
    took_ms: int


class RunNote(NamedTuple):
    """Details to record about a run that began `age_ms` ago.

    `error` is set if the run failed. `keep_ms` is how long to keep a copy of the row if it completed.
    """

    job: Claimed
    age_ms: int
    error: str = ""
    keep_ms: int = 0
    error_class: str = ""
    step: FailedStep | None = None


def record_run_info(queue: str, worker: str, notes: Sequence[RunNote]) -> list[Call[int]]:
    """Build the calls that store these notes. They must precede the jobs' settlements, and are safe to repeat."""
    calls: list[Call[int]] = []
    for first in range(0, len(notes), _PER_CALL):
        args: list[Arg] = [worker]
        for job, age_ms, error, keep_ms, error_class, step in notes[first : first + _PER_CALL]:
            in_step = _truncated(f"{step.after_ms} {step.took_ms} {step.name}") if step else b""
            args += (job.id, job.attempts, age_ms, _truncated(error), _truncated(error_class), in_step, keep_ms)
        calls.append(
            Call("record_run_info", (keys(queue).active,), tuple(args), as_int, _RECORD_RUN_INFO, subject=queue)
        )
    return calls


def _truncated(text: str) -> bytes:
    return text[:MAX_ERROR].encode("utf-8", "backslashreplace")
