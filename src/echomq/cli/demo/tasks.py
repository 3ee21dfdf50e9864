"""The demo's app and its job functions."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from echomq import EchoMQ, Snooze, current_job
from echomq.app.jobs.job_function import PlainJob
from echomq.app.time_arguments import instant_ms
from echomq.cli.demo.records import RecordKind, RecordWriter, RunRecord, hash_once
from echomq.identity.minter import wall_clock_ms

FLAKY_FAILURES = 2
DEAD_FAILURES = 2
SNOOZE_MS = 1_000
RETRY_MS = 300


@dataclass(frozen=True, slots=True)
class DemoJobs:
    """The app and its jobs. The schedule has its own queue, so that a backlog cannot delay it."""

    mq: EchoMQ
    hash_file: PlainJob[[str, int], None]
    hash_flaky: PlainJob[[str], None]
    hash_snoozed: PlainJob[[str], None]
    never_works: PlainJob[[], None]
    tick: PlainJob[[], None]


def demo_jobs(queue: str, home: Path, records: Path) -> DemoJobs:
    """Define the jobs for one run. The producer and the worker each call this."""
    mq = EchoMQ(home=home, embedded=True)
    writer = RecordWriter(records)
    tries: Counter[str] = Counter()

    def note(kind: RecordKind, target: str, due_ms: int = 0) -> None:
        writer.write(RunRecord(kind, target, wall_clock_ms(), due_ms))

    def hash_or_run(target: str, due_ms: int = 0) -> None:
        start_ms = wall_clock_ms()
        has_file = target.startswith("/")
        writer.write(
            hash_once(target, start_ms, due_ms) if has_file else RunRecord(RecordKind.RAN, target, start_ms, due_ms)
        )

    @mq.job(name="demo.hash_file", queue=queue)
    def hash_file(target: str, due_ms: int) -> None:
        hash_or_run(target, due_ms)

    @mq.job(name="demo.hash_flaky", queue=queue, backoff=RETRY_MS / 1_000)
    def hash_flaky(target: str) -> None:
        tries[target] += 1
        if tries[target] <= FLAKY_FAILURES:
            note(RecordKind.FAILED, target)
            raise RuntimeError(f"failure {tries[target]} of {FLAKY_FAILURES}; the next try succeeds")
        hash_or_run(target)

    @mq.job(name="demo.hash_snoozed", queue=queue)
    def hash_snoozed(target: str) -> None:
        tries[target] += 1
        if tries[target] == 1:
            note(RecordKind.SNOOZED, target)
            raise Snooze(milliseconds=SNOOZE_MS)
        hash_or_run(target)

    @mq.job(name="demo.never_works", queue=queue, max_attempts=DEAD_FAILURES, backoff=RETRY_MS / 1_000)
    def never_works() -> None:
        note(RecordKind.FAILED, "dead")
        raise RuntimeError("this job always fails, to show a dead job")

    @mq.job(name="demo.tick", queue=f"{queue}-clock")
    def tick() -> None:
        slot = current_job().slot
        note(RecordKind.TICK, "tick", instant_ms("a slot", slot) if slot else 0)

    return DemoJobs(mq, hash_file, hash_flaky, hash_snoozed, never_works, tick)
