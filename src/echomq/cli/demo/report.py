"""Check that every file was hashed exactly once, and report the result as text or JSON."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import msgspec

from echomq.cli.demo.files import ListedFile, Listing, printable_path
from echomq.cli.demo.records import RecordKind, RunRecord, hash_once, path_as_text, path_of

FEW = 10
"""The most file names that the text report lists per category. The JSON report lists all of them."""

TIMED = 20
"""The number of files that are hashed by jobs scheduled for a later time."""
CHECK_BYTES = 256 * 1024 * 1024
"""How many bytes the demo reads again to verify the hashes."""


@dataclass(frozen=True, slots=True)
class Roles:
    """Which file goes to which kind of job. If there are too few files, some jobs run without one."""

    flaky: str
    snoozed: str
    timed: tuple[str, ...]
    plain: tuple[str, ...]

    @property
    def targets(self) -> tuple[str, ...]:
        """The targets (files or placeholder names) of all jobs. Each must finish exactly once."""
        return (self.flaky, self.snoozed, *self.timed, *self.plain)


def assign_roles(files: Sequence[ListedFile]) -> Roles:
    targets = [path_as_text(found.path) for found in files]
    flaky = targets.pop(0) if targets else "flaky"
    snoozed = targets.pop(0) if targets else "snoozed"
    timed = tuple(targets[:TIMED]) or ("timed",)
    return Roles(flaky, snoozed, timed, tuple(targets[TIMED:]))


class Lateness(msgspec.Struct, frozen=True):
    """How late the scheduled jobs started, in milliseconds on this host's clock."""

    jobs: int
    median: int
    worst: int
    earliest: int


@dataclass(slots=True)
class DemoCheck:
    """Collects the records that the demo's jobs write, to check that each listed file is hashed exactly once."""

    roles: Roles
    files: dict[str, ListedFile]
    ends: dict[str, list[RunRecord]] = field(default_factory=dict)
    runs: dict[RecordKind, int] = field(default_factory=lambda: dict.fromkeys(RecordKind, 0))
    late_ms: list[int] = field(default_factory=list)
    moved: int = 0
    """The number of job runs so far, used to detect a stall.

    The schedule's runs are not counted, because they continue even if everything else is stuck.
    """

    @classmethod
    def of(cls, files: Sequence[ListedFile]) -> DemoCheck:
        return cls(assign_roles(files), {path_as_text(found.path): found for found in files})

    def add(self, record: RunRecord) -> None:
        self.runs[record.kind] += 1
        if record.due_ms:
            self.late_ms.append(record.start_ms - record.due_ms)
        if record.kind is RecordKind.TICK:
            return
        self.moved += 1
        if record.kind.final:
            self.ends.setdefault(record.target, []).append(record)

    @property
    def waiting(self) -> int:
        """The number of unfinished targets."""
        return len(self.roles.targets) - len(self.ends)

    @property
    def lateness(self) -> Lateness | None:
        """How late the scheduled jobs and the schedule's runs have started so far."""
        if not self.late_ms:
            return None
        late = sorted(self.late_ms)
        return Lateness(len(late), late[len(late) // 2], late[-1], late[0])

    def missing(self) -> list[str]:
        """Return the targets that never finished."""
        return [_name(target) for target in self.roles.targets if target not in self.ends]

    def repeated(self) -> list[str]:
        """Return the targets that finished more than once, with their counts."""
        return sorted(f"{_name(target)} ({len(ends)} times)" for target, ends in self.ends.items() if len(ends) > 1)

    def ended_as(self, kind: RecordKind) -> list[str]:
        """Return the files with this outcome, each with its error."""
        return sorted(
            f"{_name(target)}: {ends[0].error}" if ends[0].error else _name(target)
            for target, ends in self.ends.items()
            if ends[0].kind is kind
        )

    def changed(self) -> list[str]:
        """Return the files that changed between listing and hashing."""
        return [
            _name(target)
            for target, found in self.files.items()
            for record in self.ends.get(target, ())[:1]
            if record.kind is RecordKind.HASHED and (record.size, record.mtime_ns) != (found.size, found.mtime_ns)
        ]

    def compare(self) -> tuple[int, list[str]]:
        """Rehash up to `CHECK_BYTES` of files. Return how many were compared, and those that differ.

        Files that changed after their job ran are skipped.
        """
        limit, compared, differing = CHECK_BYTES, 0, list[str]()
        for target, found in self.files.items():
            recorded = self.ends.get(target, [None])[0]
            if recorded is None or recorded.kind is not RecordKind.HASHED:
                continue
            limit -= found.size
            if limit < 0:
                break
            rehashed = hash_once(target, 0)
            if (rehashed.kind, rehashed.size, rehashed.mtime_ns) != (
                RecordKind.HASHED,
                recorded.size,
                recorded.mtime_ns,
            ):
                continue
            compared += 1
            if rehashed.sha256 != recorded.sha256:
                differing.append(_name(target))
        return compared, differing


def _name(target: str) -> str:
    return printable_path(path_of(target)) if target.startswith(os.sep) else f"({target}, without a file)"


class DeadJob(msgspec.Struct, frozen=True):
    """A dead job, as the report shows it."""

    job: str
    failures: int
    error: str


class JobTotals(msgspec.Struct, frozen=True):
    """How the queue's jobs ended, by the server's counts and by the jobs' own records."""

    done: int
    dead: int
    failures: int
    snoozes: int
    occurrences: int


class Ended(msgspec.Struct, frozen=True):
    """The state of the queue when the run ended."""

    queue: str
    seconds: float
    done: int
    dead: int
    left: int
    """Jobs still pending, scheduled or active when the demo stopped waiting."""
    dead_jobs: tuple[DeadJob, ...]
    trouble: tuple[str, ...] = ()


class DemoReport(msgspec.Struct, frozen=True):
    """The full report. Its fields are the output of `--json`."""

    ok: bool
    problems: tuple[str, ...]
    folder: str
    queue: str
    seconds: float
    jobs_per_second: float
    files: int
    bytes: int
    hashed: int
    hashed_once: int
    compared: int
    missing: tuple[str, ...]
    repeated: tuple[str, ...]
    differing: tuple[str, ...]
    changed: tuple[str, ...]
    vanished: tuple[str, ...]
    unreadable: tuple[str, ...]
    links: int
    special: int
    left_out: tuple[str, ...]
    jobs: JobTotals
    morgue: tuple[DeadJob, ...]
    lateness_ms: Lateness | None

    def json(self) -> str:
        return msgspec.json.encode(self).decode()

    def lines(self) -> Iterator[str]:
        yield f"{self.files:,} files ({self.bytes / 2**20:,.1f} MiB) under {self.folder}"
        yield f"  hashed exactly once        {self.hashed_once:,}"
        yield f"  hashes verified            {self.compared - len(self.differing):,} of {self.compared:,}"
        yield f"  jobs done                  {self.jobs.done:,}, {self.jobs_per_second:,.0f} a second on average"
        yield f"  failed attempts            {self.jobs.failures:,}"
        yield f"  snoozed                    {self.jobs.snoozes:,}"
        yield f"  schedule runs (1 a second) {self.jobs.occurrences:,}"
        yield f"  dead                       {len(self.morgue):,}"
        for dead in self.morgue[:FEW]:
            yield f"    {dead.job}, {dead.failures} failures: {printable_path(dead.error)}"
        if late := self.lateness_ms:
            when = f"{late.median} ms late (median), {late.worst} ms at worst"
            yield f"  scheduled jobs             {late.jobs:,}, {when}"
        if self.links or self.special:
            yield f"  skipped                    {self.links:,} links, {self.special:,} pipes, sockets and devices"
        for heading, names in (
            ("skipped (the server's data folder)", self.left_out),
            ("unreadable", self.unreadable),
            ("removed before hashing", self.vanished),
            ("changed before hashing", self.changed),
            ("NOT HASHED", self.missing),
            ("HASHED MORE THAN ONCE", self.repeated),
            ("WRONG HASH", self.differing),
        ):
            if names:
                yield f"  {heading}: {len(names):,}"
            yield from (f"    {name}" for name in names[:FEW])
            if len(names) > FEW:
                yield f"    ... and {len(names) - FEW:,} more"
        if self.ok:
            subject = "every file that could be read was" if self.unreadable or self.vanished else "every file was"
            yield f"ok: {subject} hashed exactly once, in {self.seconds:.1f} s"
        else:
            yield f"failed: {'; '.join(self.problems)}"


def sum_up(listing: Listing, check: DemoCheck, ended: Ended) -> DemoReport:
    """Check the run against the listing and build the report."""
    compared, differing = check.compare()
    missing, repeated = check.missing(), check.repeated()
    hashed = sum(1 for ends in check.ends.values() if ends[0].kind is RecordKind.HASHED)
    once = sum(1 for ends in check.ends.values() if len(ends) == 1 and ends[0].kind is RecordKind.HASHED)
    expected = len(check.ends) + check.runs[RecordKind.TICK]
    problems = [
        *ended.trouble,
        *_if(missing, f"{len(missing):,} of {len(check.roles.targets):,} jobs did not finish"),
        *_if(repeated, f"{len(repeated):,} files were hashed more than once"),
        *_if(differing, f"{len(differing):,} hashes are wrong"),
        *_if(ended.dead != 1, f"{ended.dead} jobs are dead instead of 1"),
        *_if(ended.left, f"{ended.left:,} jobs were left in the queue"),
        *_if(
            ended.done != expected,
            f"the server counted {ended.done:,} completed jobs, but the jobs recorded {expected:,}",
        ),
        *_if(check.runs[RecordKind.SNOOZED] != 1, f"{check.runs[RecordKind.SNOOZED]} snoozes instead of 1"),
        *_if(not check.runs[RecordKind.TICK], "the schedule never fired"),
    ]
    return DemoReport(
        ok=not problems,
        problems=tuple(problems),
        folder=printable_path(listing.root),
        queue=ended.queue,
        seconds=round(ended.seconds, 3),
        jobs_per_second=round(ended.done / ended.seconds, 1) if ended.seconds > 0 else 0.0,
        files=len(listing.files),
        bytes=listing.size,
        hashed=hashed,
        hashed_once=once,
        compared=compared,
        missing=tuple(missing),
        repeated=tuple(repeated),
        differing=tuple(differing),
        changed=tuple(check.changed()),
        vanished=tuple(check.ended_as(RecordKind.GONE)),
        unreadable=(*listing.unreadable, *check.ended_as(RecordKind.UNREADABLE)),
        links=listing.links,
        special=listing.special,
        left_out=tuple(printable_path(folder) for folder in listing.left_out),
        jobs=JobTotals(
            ended.done,
            ended.dead,
            check.runs[RecordKind.FAILED],
            check.runs[RecordKind.SNOOZED],
            check.runs[RecordKind.TICK],
        ),
        morgue=ended.dead_jobs,
        lateness_ms=check.lateness,
    )


def _if(condition: object, problem: str) -> list[str]:
    return [problem] if condition else []
