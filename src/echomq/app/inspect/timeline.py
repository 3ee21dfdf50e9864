"""A job's timeline: its runs, the waits between them, and the steps that it recorded in each run.

Only timestamps are stored for this. The runs are derived from the failed attempts, the row's `started` and, if the job
resumes, its `runs`. The gap between two runs is a wait until the job was due, followed by its time in the queue.
Unknown parts are left out. `timeline_axis.py` computes where to draw the spans.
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
from echomq.helpers.text import counted
from echomq.protocol.errors import is_stall
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import FailedAttempt, JobDetails
from echomq.protocol.views.memo_view import Recorded, run_times
from echomq.protocol.views.queue_view import number
from echomq.times.milliseconds import instant, utc_datetime

RECORDED: Final = ("step", "cursor", "sleep", "signal", "gather")
"""The kinds of timeline span that come from the job's memo. Such a span has the name that the job's code gave it."""

_SAME_START_MS: Final = 5_000
"""Two reported start times that are at most this far apart are taken to be the start of the same run.

A run's start is reported twice, with its first step and with its end, and either report may arrive late.
"""
_EARLIER: Final = "earlier attempt"
"""The name of an attempt from before the job was dead and was retried by hand."""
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
    """When the span began. None if that is unknown, or for an instant, such as the arrival of an early signal."""
    end: datetime
    """When the span ended, or the current time if it is `ongoing`."""
    ongoing: bool = False
    """Whether the span is still in progress."""
    error: str | None = None
    """The first line of the error, if the span ended in a failure."""
    remark: str = ""
    """Extra detail, such as "timed out", or a run's worker."""


@dataclass(slots=True)
class _Run:
    start: int | None
    end: int = 0
    then: str = "scheduled"
    """The kind of wait that follows the run. `memo` means a sleep, a signal or a gather."""
    then_words: str = ""
    """The name of that wait, if it is not the usual one for its kind."""
    name: str = "run"
    worker: str | None = None
    failure: FailedAttempt | None = None
    left_out: int = 0
    """How many failed attempts before this one were not kept."""

    @property
    def first_ms(self) -> int:
        return self.start or self.end


def timeline(seen: JobDetails, entries: Sequence[Recorded]) -> tuple[SpanInfo, ...]:
    """Return a job's spans in order. Each run is followed by its steps. `entries` are the job's memo entries."""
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
        """Record that a run ended at `end`, and return that run.

        A run that used the job's memo is already in `runs` and is updated. Any other run is appended.
        """
        known = [candidate for candidate in runs if candidate.first_ms <= end]
        run = max(reversed(known), key=lambda candidate: candidate.first_ms, default=None)
        if run is None or run.end or (start or 0) > run.first_ms + _SAME_START_MS:
            runs.append(run := _Run(start))
        run.end, run.worker = end, worker
        return run

    for failure, (name, left_out) in zip(seen.attempts, _names_of_attempts(seen), strict=True):
        run = ended(failure.started_ms, failure.failed_ms, failure.worker)
        run.failure, run.name, run.left_out = failure, name, left_out
        run.then = "queued" if is_stall(failure.error, failure.error_class) else "backoff"
    # The job was dead after its last earlier attempt. Whether it had also died before that is not recorded.
    for n, run in enumerate(run for run in reversed(runs) if run.name == _EARLIER):
        run.then_words = "between attempts" if n else "dead, until it was retried"
    if job.state in (State.ACTIVE, State.COMPLETED):
        ended(job.started_ms, job.finished_ms or job.now_ms, job.worker)
    runs.sort(key=lambda run: (run.first_ms, run.end or inf))
    times = [0, *(entry.at_ms or 0 for entry in entries if entry.kind != "signal")]
    for run, limit in zip(runs, [*(later_run.first_ms for later_run in runs[1:]), inf], strict=False):
        # If a run was snoozed or handed back, its end is unknown, so use the time of its last memo entry.
        run.end = run.end or max(run.first_ms, times[bisect_left(times, limit) - 1])
    return runs


def _names_of_attempts(seen: JobDetails) -> Iterator[tuple[str, int]]:
    """Yield a label such as "attempt 2" for each failed attempt, and how many attempts just before it were not kept.

    Attempts are numbered as `max_attempts` counts them: stalls don't count, nor do attempts from before a `retry()`.
    """
    counts = [not is_stall(failure.error, failure.error_class) for failure in seen.attempts]
    missing = seen.job.failures - sum(counts)
    for at, is_counted in enumerate(counts):
        attempt = sum(counts[: at + 1]) + (missing if at else min(missing, 0))
        name = f"attempt {attempt}" if attempt > 0 else _EARLIER
        yield name if is_counted else "run", max(missing, 0) if at == 1 else 0


class _Waits:
    """Builds the spans between a job's runs. `unused` holds the memo entries that no wait span has used yet."""

    def __init__(self, seen: JobDetails, entries: Sequence[Recorded]) -> None:
        self._seen, self._entries = seen, [entry for entry in entries if entry.at_ms]
        self._times = [entry.at_ms or 0 for entry in self._entries]
        self.unused = dict.fromkeys(self._entries)
        self._run_times = run_times(seen)
        self._due_ms = number(seen.row["due_ms"].value) if "due_ms" in seen.row else None

    def between(self, before: _Run | None, after: _Run | None) -> list[SpanInfo]:
        """Return the spans between two runs.

        If `before` is None, start at the job's creation. If `after` is None, end at its death or at the current time.
        """
        job = self._seen.job
        is_dead = job.state is State.DEAD
        end = after.first_ms if after else (is_dead and job.died_ms) or job.now_ms
        start = min(before.end if before else job.created_ms or end, end)
        kind = before.then if before else "children" if self._is_parent else "scheduled"
        if not after and is_dead and kind != "memo" and before and (self._due_ms or 0) <= start:
            return []  # the job died in the run `before`, so no wait follows it
        is_due = bool(after) or not (job.state is State.AWAITING_CHILDREN or (job.at_ms or self._due_ms or 0) > end)
        due = self._due(start, end, is_first=kind == "scheduled" and not before) if is_due else None
        if kind == "scheduled" and before and is_due and due is None:
            # A snoozed job would have a due time, so the worker must have handed this job back to the queue.
            kind = "queued"
        elif kind == "memo" and self._has_run(start, due or end):
            kind = "scheduled"  # the job has since been run by a worker older than 0.4, which records no run times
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
        if found := [due_ms for due_ms in known if due_ms and start <= due_ms <= end]:
            return found[0]
        if not is_first:
            return None
        sent = envelope_of(self._seen.job.payload)
        due = max(start, (isinstance(sent, Envelope) and first_due_ms(self._seen.job.id, sent)) or 0)
        return due if due <= end and not self._has_run(due, end) else None

    def _has_run(self, start: int, end: int) -> bool:
        """Whether memo entries show that the job ran between these times, in runs that are not otherwise recorded."""
        return any(entry.kind != "signal" for entry in self._recorded(start + 1, end - 1))

    def _recorded(self, first_ms: int, last_ms: float) -> list[Recorded]:
        return self._entries[bisect_left(self._times, first_ms) : bisect_right(self._times, last_ms)]

    def _wait(
        self, kind: str, before: _Run | None, after: _Run | None, start: int, end: int, *, has_due: bool
    ) -> list[SpanInfo]:
        """Return the span for the part of a gap between runs in which the job was not yet due, if there is one."""
        if not after and (field := self._seen.row.get("waits")):
            wait_kind, _, name = field.text.partition(":")
            entry = next(
                (candidate for candidate in self._entries if (candidate.kind, candidate.name) == (wait_kind, name)),
                None,
            )
            remark = self._use(entry) if entry and not entry.is_timeout else ""
            return [_span(wait_kind, name, start if kind == "memo" else None, end, remark=remark)]
        if kind == "memo" and before and (entry := self._waited_for(before, start, end)):
            return [_span(entry.kind, entry.name, start, end, remark=self._use(entry))]
        if after and after.left_out:
            return [_span("backoff", f"{counted(after.left_out, 'attempt')} not kept", start, end)]
        if self._has_run(start, end) or (has_due and start == end):
            return []
        kind = "scheduled" if kind == "memo" else kind
        return [_span(kind, (before and before.then_words) or _WORDS[kind], start, end)]

    def _waited_for(self, run: _Run, start: int, due: int) -> Recorded | None:
        """Return the memo entry that the job waited for after `run`, if it can be found.

        The entry is identified by its timestamp. A signal is recorded when it arrives, which is also when the job
        becomes due. A sleep or a timeout is recorded by the next run, whereas a gather is recorded before the wait.
        """
        next_wait = next((at_ms for letter, at_ms in self._run_times if letter == "W" and at_ms > start), inf)
        for entry in filter(self.unused.__contains__, self._recorded(run.first_ms, next_wait)):
            at_ms = entry.at_ms or 0
            if entry.kind == "sleep" or entry.is_timeout:
                if due <= at_ms:
                    return entry
            elif entry.kind == "signal" and (at_ms == due or at_ms <= due == start):
                return entry
        gathers = [entry for entry in self._recorded(0, start) if entry.kind == "gather"]
        return gathers[-1] if gathers else None

    def _use(self, entry: Recorded) -> str:
        self.unused.pop(entry, None)
        return "" if entry.is_users or entry.kind == "sleep" else entry.remark


def _with_entries(spans: list[SpanInfo], entries: Iterable[Recorded]) -> tuple[SpanInfo, ...]:
    """Put each step after the run that it ended in, and each early signal after the span that it arrived in."""
    placed = list(enumerate(spans))
    starts = [span.start or span.end for span in spans]
    runs = [place for place, span in placed if span.kind == "run"]
    for entry in entries:
        end = entry.at_ms or 0
        start = None if entry.took_ms is None else end - entry.took_ms
        span = _span(entry.kind, entry.name, start, end, remark="" if entry.is_users else entry.remark)
        place, run = bisect_right(starts, span.end) - 1, bisect_left(runs, span.end, key=lambda at: spans[at].end)
        if entry.kind != "signal" and run < len(runs) and runs[run] <= place:
            place = runs[run]
        placed.append((place, span))
    return tuple(span for _, span in sorted(placed, key=lambda pair: pair[0]))
