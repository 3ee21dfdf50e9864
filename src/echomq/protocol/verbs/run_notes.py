"""Record on a job who runs it, its failed attempts, and what is kept after it completes (protocol §3)."""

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
    """The step in which a run has failed. It began `after_ms` after the run."""

    name: str
    after_ms: int
    took_ms: int


class RunNote(NamedTuple):
    """A run that began `age_ms` ago. It has failed with `error`, or its row is to be kept for `keep_ms`, or neither."""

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
            in_step = _kept(f"{step.after_ms} {step.took_ms} {step.name}") if step else b""
            args += (job.id, job.attempts, age_ms, _kept(error), _kept(error_class), in_step, keep_ms)
        calls.append(
            Call("record_run_info", (keys(queue).active,), tuple(args), as_int, _RECORD_RUN_INFO, subject=queue)
        )
    return calls


def _kept(text: str) -> bytes:
    return text[:MAX_ERROR].encode("utf-8", "backslashreplace")
