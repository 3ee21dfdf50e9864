"""What a worker records about its runs: the history of each job name, failed attempts, and `keep_info`."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from echomq.app.client.server_clock import QueueClock
from echomq.app.errors import split_traceback
from echomq.app.payload.encoding import name_in
from echomq.protocol.call import Call
from echomq.protocol.verbs import history
from echomq.protocol.verbs.run_notes import FailedStep, RunNote, record_run_info
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.outcomes import Bury, Done, Lapsed, Retry
from echomq.worker.execution.job_log import End, LogEntry, end_of
from echomq.worker.execution.job_run import Run

UNKNOWN: Final = "(unknown)"
"""The name recorded for all jobs unknown to the worker, so that senders cannot grow the history without limit."""

_NAMES_PER_CALL: Final = 50


@dataclass(slots=True)
class _Tally:
    """The statistics of one job name since the worker last wrote them to the server."""

    runs: int = 0
    run_s: float = 0.0
    max_run_s: float = 0.0
    sample_at: int = 1
    """The number of the next run for which the time spent waiting in the queue is measured.

    Measuring takes microseconds, so after the first eight runs only a sample is measured, with growing gaps.
    """
    sample_gap: int = 1
    not_run: int = 0
    failed: int = 0
    dead: int = 0
    waits: int = 0
    wait_ms: int = 0
    max_wait_ms: int = 0

    def sample_wait(self, run: LogEntry, now_ms: int) -> None:
        weight, self.sample_gap = self.sample_gap, max(1, self.runs // 4)
        self.sample_at += self.sample_gap
        self.add_wait(run, now_ms, weight)

    def add_wait(self, run: LogEntry, now_ms: int, weight: int = 1) -> None:
        if (wait_ms := run.lateness_ms(now_ms, time.perf_counter())) is not None:
            self.waits += weight
            self.wait_ms += weight * wait_ms
            self.max_wait_ms = max(self.max_wait_ms, wait_ms)

    def totals(self) -> history.Totals:
        return history.Totals(
            completed=self.runs + self.not_run - self.failed,
            failed=self.failed,
            dead=self.dead,
            runs=self.runs,
            run_us=round(self.run_s * 1e6),
            waits=self.waits,
            wait_ms=self.wait_ms,
            max_run_us=round(self.max_run_s * 1e6),
            max_wait_ms=self.max_wait_ms,
        )


_NO_TALLY: Final = _Tally()


class RunRecorder:
    """The `Recorder` for one of a worker's queues.

    `known` holds the worker's job names, and `kept` the names of the jobs with `keep_info`.
    """

    def __init__(
        self,
        queue: str,
        worker: str,
        known: Collection[str],
        kept: Collection[str],
        *,
        counts: bool,
        now_ms: QueueClock,
    ) -> None:
        self._now_ms = now_ms
        self.kept: Collection[object] = kept
        self._queue = queue
        self._worker = worker
        self._known = known
        self._counts = counts
        self._tallies = defaultdict[str, _Tally](_Tally)

    def notes(self, ended: list[ActiveJob]) -> list[Call[int]]:
        notes: list[RunNote] = []
        now = time.monotonic()
        for active in ended:
            run, outcome, age_ms = active.run, active.outcome, active.age_ms(now)
            if isinstance(outcome, Done):
                if outcome.result_ttl_ms and isinstance(run, Run) and run.job.name in self.kept:
                    notes.append(RunNote(active.job, age_ms, keep_ms=outcome.result_ttl_ms))
            elif isinstance(outcome, Retry | Bury | Lapsed):
                note = RunNote(active.job, age_ms, split_traceback(outcome.error)[0].strip() or "failed")
                if not isinstance(outcome, Lapsed):
                    step = FailedStep(*outcome.internal_step) if outcome.internal_step else None
                    note = note._replace(error_class=outcome.error_class, step=step)
                notes.append(note)
        return record_run_info(self._queue, self._worker, notes)

    def completed(self, done: list[ActiveJob]) -> None:
        if not self._counts:
            return
        job, tally = None, _NO_TALLY
        for active in done:  # this loop runs for every completed job, so keep it fast
            run: Run | None = active.run  # type: ignore[assignment]  # a cast would cost a call per job
            if run is None:
                continue
            if run.job is not job:
                job = run.job
                tally = self._tallies[job.name]
            took_s = run.took_s or 0.0
            tally.run_s += took_s
            if took_s > tally.max_run_s:
                tally.max_run_s = took_s
            tally.runs += 1
            if tally.runs == tally.sample_at:
                tally.sample_wait(run, self._now_ms(self._queue))

    def settled(self, active: ActiveJob, verdict: object) -> None:
        end, run = end_of(active, verdict), active.run
        if not self._counts or end in (None, End.DONE):
            return
        if end not in (End.FAILED, End.DEAD, End.LAPSED):
            # The run neither completed nor failed (it snoozed, for example), so the history does not count it. Still
            # record how long the job waited to start, because that is known only in its first run.
            if isinstance(run, Run) and active.job.attempts == 1:
                self._tallies[run.job.name].add_wait(run, self._now_ms(self._queue))
            return
        if isinstance(run, Run):
            run.stop_timer()
            self.completed([active])  # record the run's times; `totals` won't count a failed run as completed
            tally = self._tallies[run.job.name]
        else:
            name = name_in(active.job.payload, len(active.job.payload))
            tally = self._tallies[name if name and name in self._known else UNKNOWN]
            tally.not_run += 1
        tally.failed += 1
        tally.dead += end is End.DEAD

    def has_counts(self) -> bool:
        return bool(self._tallies)

    def take_counts(self) -> list[Call[int]]:
        totals = [(name, tally.totals()) for name, tally in self._tallies.items()]
        self._tallies.clear()
        firsts = range(0, len(totals), _NAMES_PER_CALL)
        return [history.add(self._queue, totals[first : first + _NAMES_PER_CALL]) for first in firsts]
