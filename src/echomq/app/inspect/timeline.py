"""A job's timeline: its runs, the waits between them, and what it has recorded in each.

Nothing is stored for this but times. The runs come from the failed attempts, the row's `started` and, if the job
resumes, its `runs`. What lies between two runs is a wait until the job was due, and then its time in the queue.
Whatever is not known is left out. `timeline_axis.py` says where to draw it all.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from math import inf
from typing import Final

from echomq.app.inspect.error_parts import headline
from echomq.app.inspect.overview import envelope_of
from echomq.app.payload.encoding import Envelope, first_due_ms
from echomq.identity.text import counted
from echomq.identity.times import instant, utc_datetime
from echomq.protocol.errors import is_stall
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import FailedAttempt, JobDetails
from echomq.protocol.views.memo_view import Recorded, run_times
from echomq.protocol.views.queue_view import number

RECORDED: Final = ("step", "cursor", "sleep", "signal", "gather")
"""The kinds whose names the job has chosen."""

_SAME_START_MS: Final = 5_000
"""A run's start is reported twice, with its first step and with its end, and either report may arrive late."""
_WORDS: Final = {
    "scheduled": "scheduled",
    "children": "waits for its children",
    "backoff": "waits for its retry",
    "queued": "in the queue",
}


@dataclass(frozen=True, slots=True)
class SpanInfo:
    """One bar of a job's timeline."""

    kind: str
    """`"scheduled"`, `"children"`, `"queued"`, `"run"` or `"backoff"`, or the `kind` of a `StepInfo`."""
    name: str
    """The name of a step or a wait. For the other kinds, words such as "attempt 2"."""
    start: datetime | None
    """When it began. None if that is not known, and for a moment, such as the arrival of an early signal."""
    end: datetime
    """When it ended, or the present if it is `ongoing`."""
    ongoing: bool = False
    """Whether the job is still in it."""
    error: str | None = None
    """The first line of the error that it has failed with."""
    remark: str = ""
    """What else there is to say, such as "timed out", or a run's worker."""


@dataclass(slots=True)
class _Run:
    start: int | None
    end: int = 0
    then: str = "scheduled"
    """The kind of the wait after it. `memo` stands for a sleep, a signal or a gather."""
    name: str = "run"
    worker: str | None = None
    failure: FailedAttempt | None = None
    left_out: int = 0
    """How many failed attempts before this one were not kept."""

    @property
    def first_ms(self) -> int:
        return self.start or self.end


def timeline(seen: JobDetails, entries: Sequence[Recorded]) -> tuple[SpanInfo, ...]:
    """Return a job's spans in order. A run is followed by its steps. `entries` are those of its memo."""
    runs, waits = _runs(seen, entries), _Waits(seen, entries)
    spans: list[SpanInfo] = []
    for before, run in zip([None, *runs], runs, strict=False):
        spans += waits.between(before, run)
        spans.append(_run_span(seen, run, is_last=run is runs[-1]))
        if run.failure and (step := run.failure.step):
            began = min(run.first_ms + step.after_ms, run.failure.failed_ms)
            ended = min(began + step.took_ms, run.failure.failed_ms)
            spans.append(_span("step", step.name, began, ended, error=headline(run.failure.error)))
    if seen.job.state not in (State.ACTIVE, State.COMPLETED):
        spans += waits.between(runs[-1] if runs else None, None)
    return _with_entries(spans, waits.unused)


def _span(kind: str, name: str, start: int | None, end: int, error: str | None = None, remark: str = "") -> SpanInfo:
    return SpanInfo(kind, name, instant(start), utc_datetime(max(end, start or 0)), error=error, remark=remark)


def _run_span(seen: JobDetails, run: _Run, *, is_last: bool) -> SpanInfo:
    error, remark = headline(run.failure.error) if run.failure else None, f"on {run.worker}" if run.worker else ""
    span = _span("run", run.name, run.start, run.end, error, remark)
    return replace(span, ongoing=is_last and seen.job.state is State.ACTIVE)


def _runs(seen: JobDetails, entries: Sequence[Recorded]) -> list[_Run]:
    job, runs = seen.job, list[_Run]()
    for letter, at_ms in run_times(seen):
        if letter == "R":
            runs.append(_Run(at_ms))
        elif letter == "W":
            if not runs or runs[-1].end:
                runs.append(_Run(None))
            runs[-1].end, runs[-1].then = at_ms, "memo"

    def ended(start: int | None, end: int, worker: str | None) -> _Run:
        """Return the run that has ended then. It is new, unless it has used its memo."""
        known = [each for each in runs if each.first_ms <= end]
        run = max(reversed(known), key=lambda each: each.first_ms, default=None)
        if run is None or run.end or (start or 0) > run.first_ms + _SAME_START_MS:
            runs.append(run := _Run(start))
        run.end, run.worker = end, worker
        return run

    for failure, (name, left_out) in zip(seen.attempts, _names_of_attempts(seen), strict=True):
        run = ended(failure.started_ms, failure.failed_ms, failure.worker)
        run.failure, run.name, run.left_out = failure, name, left_out
        run.then = "queued" if is_stall(failure.error, failure.error_class) else "backoff"
    if job.state in (State.ACTIVE, State.COMPLETED):
        ended(job.started_ms, job.finished_ms or job.now_ms, job.worker)
    runs.sort(key=lambda each: (each.first_ms, each.end or inf))
    times = [0, *(each.at_ms or 0 for each in entries if each.kind != "signal")]
    for run, limit in zip(runs, [*(each.first_ms for each in runs[1:]), inf], strict=False):
        # Of a run that was snoozed or handed back, only its last record tells how long it went on.
        run.end = run.end or max(run.first_ms, times[bisect_left(times, limit) - 1])
    return runs


def _names_of_attempts(seen: JobDetails) -> Iterator[tuple[str, int]]:
    """Number the failed attempts as `max_attempts` does. Stalls don't count, nor do those from before a `retry()`."""
    counts = [not is_stall(each.error, each.error_class) for each in seen.attempts]
    missing = seen.job.failures - sum(counts)
    for at, is_counted in enumerate(counts):
        attempt = sum(counts[: at + 1]) + (missing if at else min(missing, 0))
        name = f"attempt {attempt}" if attempt > 0 else "earlier attempt"
        yield name if is_counted else "run", max(missing, 0) if at == 1 else 0


class _Waits:
    """Finds what a job did between its runs. `unused` are the entries of its memo that no wait has stood for."""

    def __init__(self, seen: JobDetails, entries: Sequence[Recorded]) -> None:
        self._seen, self._entries = seen, [each for each in entries if each.at_ms]
        self._times = [each.at_ms or 0 for each in self._entries]
        self.unused = dict.fromkeys(self._entries)
        self._run_times = run_times(seen)
        self._due_ms = number(seen.row["due_ms"].value) if "due_ms" in seen.row else None

    def between(self, before: _Run | None, after: _Run | None) -> list[SpanInfo]:
        """Return the spans between two runs. None stands for the job's beginning, and for its death or the present."""
        job = self._seen.job
        is_dead = job.state is State.DEAD
        end = after.first_ms if after else (is_dead and job.died_ms) or job.now_ms
        start = min(before.end if before else job.created_ms or end, end)
        kind = before.then if before else "children" if self._is_parent else "scheduled"
        if not after and is_dead and kind != "memo" and before and (self._due_ms or 0) <= start:
            return []  # it died of that run
        is_due = bool(after) or not (job.state is State.AWAITING_CHILDREN or (job.at_ms or self._due_ms or 0) > end)
        due = self._due(start, end, is_first=kind == "scheduled" and not before) if is_due else None
        if kind == "scheduled" and before and is_due and due is None:
            kind = "queued"  # a snooze would have set a time, so the run was handed back
        elif kind == "memo" and self._has_run(start, due or end):
            kind = "scheduled"  # a worker before 0.4 has run it since, and has noted no times
        spans = self._wait(kind, before, after, start, due or end, has_due=due is not None)
        if due is not None and (due < end or not after):
            spans.append(_span("queued", _WORDS["queued"], due, end))
        if spans and not after:
            spans[-1] = replace(spans[-1], ongoing=not is_dead, error=headline(job.last_error) if is_dead else None)
        return spans

    @property
    def _is_parent(self) -> bool:
        return self._seen.outstanding is not None and "child_news" not in self._seen.row

    def _due(self, start: int, end: int, *, is_first: bool) -> int | None:
        """Return when the job became due between these times, if that is known."""
        known = [self._due_ms, *(at_ms for letter, at_ms in self._run_times if letter == "D")]
        if found := [each for each in known if each and start <= each <= end]:
            return found[0]
        if not is_first:
            return None
        sent = envelope_of(self._seen.job.payload)
        due = max(start, (isinstance(sent, Envelope) and first_due_ms(self._seen.job.id, sent)) or 0)
        return due if due <= end and not self._has_run(due, end) else None

    def _has_run(self, start: int, end: int) -> bool:
        """Whether there were runs between these times, of which only what they have recorded is left."""
        return any(each.kind != "signal" for each in self._recorded(start + 1, end - 1))

    def _recorded(self, first_ms: int, last_ms: float) -> list[Recorded]:
        return self._entries[bisect_left(self._times, first_ms) : bisect_right(self._times, last_ms)]

    def _wait(
        self, kind: str, before: _Run | None, after: _Run | None, start: int, end: int, *, has_due: bool
    ) -> list[SpanInfo]:
        """Return the span in which the job was not due, if there is one to show."""
        if not after and (field := self._seen.row.get("waits")):
            its_kind, _, name = field.text.partition(":")
            entry = next((each for each in self._entries if (each.kind, each.name) == (its_kind, name)), None)
            remark = self._use(entry) if entry and not entry.is_timeout else ""
            return [_span(its_kind, name, start if kind == "memo" else None, end, remark=remark)]
        if kind == "memo" and before and (entry := self._waited_for(before, start, end)):
            return [_span(entry.kind, entry.name, start, end, remark=self._use(entry))]
        if after and after.left_out:
            return [_span("backoff", f"{counted(after.left_out, 'attempt')} not kept", start, end)]
        if self._has_run(start, end) or (has_due and start == end):
            return []
        kind = "scheduled" if kind == "memo" else kind
        return [_span(kind, _WORDS[kind], start, end)]

    def _waited_for(self, run: _Run, start: int, due: int) -> Recorded | None:
        """A signal makes the job due as it arrives. The next run records a sleep or a timeout, but not a gather."""
        next_wait = next((at_ms for letter, at_ms in self._run_times if letter == "W" and at_ms > start), inf)
        for each in filter(self.unused.__contains__, self._recorded(run.first_ms, next_wait)):
            at_ms = each.at_ms or 0
            if each.kind == "sleep" or each.is_timeout:
                if due <= at_ms:
                    return each
            elif each.kind == "signal" and (at_ms == due or at_ms <= due == start):
                return each
        gathers = [each for each in self._recorded(0, start) if each.kind == "gather"]
        return gathers[-1] if gathers else None

    def _use(self, entry: Recorded) -> str:
        self.unused.pop(entry, None)
        return "" if entry.is_users or entry.kind == "sleep" else entry.remark


def _with_entries(spans: list[SpanInfo], entries: Iterable[Recorded]) -> tuple[SpanInfo, ...]:
    """Put each step after the run that it ended in, and each early signal after the span that it arrived in."""
    placed = list(enumerate(spans))
    starts = [span.start or span.end for span in spans]
    runs = [place for place, span in placed if span.kind == "run"]
    for each in entries:
        end = each.at_ms or 0
        start = None if each.took_ms is None else end - each.took_ms
        span = _span(each.kind, each.name, start, end, remark="" if each.is_users else each.remark)
        place, run = bisect_right(starts, span.end) - 1, bisect_left(runs, span.end, key=lambda at: spans[at].end)
        if each.kind != "signal" and run < len(runs) and runs[run] <= place:
            place = runs[run]
        placed.append((place, span))
    return tuple(span for _, span in sorted(placed, key=lambda each: each[0]))
