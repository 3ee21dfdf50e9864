"""The demo's check finds missing, duplicate and wrong hashes, and tolerates files that change."""

from __future__ import annotations

import hashlib
import os
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from echomq.cli.demo.files import SKIPPED_FOLDERS, Listing, default_folder, list_files, printable_path
from echomq.cli.demo.records import RecordKind, RecordReader, RecordWriter, RunRecord, hash_once, path_as_text, path_of
from echomq.cli.demo.report import TIMED, DeadJob, DemoCheck, DemoReport, Ended, Lateness, assign_roles, sum_up
from echomq.cli.demo.run import run_demo
from echomq.cli.demo.view import silent
from support.embedded import IDLE, folder
from support.requirements import require_linux


@pytest.fixture
def files(tmp_path: Path) -> Path:
    root = tmp_path / "files"
    root.mkdir()
    for number in range(30):
        (root / f"{number:02}").write_bytes(os.urandom(100))
    return root


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", IDLE)
    with folder("h") as path:
        yield path


def summed(
    listing: Listing, records: list[RunRecord], *, done: int | None = None, dead: int = 1, left: int = 0
) -> DemoReport:
    check = DemoCheck.of(listing.files)
    for record in [*records, RunRecord(RecordKind.SNOOZED, "x", 1), RunRecord(RecordKind.TICK, "tick", 1)]:
        check.add(record)
    finished = sum(record.kind.final for record in records) + 1
    dead_jobs = (DeadJob("JOB00000000000", 2, "always fails"),)
    return sum_up(listing, check, Ended("q", 1.0, finished if done is None else done, dead, left, dead_jobs))


def hashed(listing: Listing) -> list[RunRecord]:
    return [hash_once(path_as_text(found.path), 1) for found in listing.files]


def test_report_is_ok_when_every_file_was_hashed_once(files: Path) -> None:
    listing = list_files(files)
    answer = summed(listing, hashed(listing))
    assert answer.problems == ()
    assert answer.ok
    assert answer.compared == answer.hashed_once == 30


def test_schedule_tick_records_its_lateness_but_does_not_count_as_progress() -> None:
    check = DemoCheck.of([])
    check.add(RunRecord(RecordKind.TICK, "tick", 5_200, 4_000))
    assert check.lateness == Lateness(1, 1_200, 1_200, 1_200)
    assert (check.moved, check.ends) == (0, {})


def test_file_that_was_never_hashed_is_reported_as_missing(files: Path) -> None:
    listing = list_files(files)
    answer = summed(listing, hashed(listing)[:-1])
    assert not answer.ok
    assert answer.missing == (str(files / "29"),)


def test_file_that_was_hashed_twice_is_reported_as_repeated(files: Path) -> None:
    listing = list_files(files)
    records = hashed(listing)
    answer = summed(listing, [*records, records[3]])
    assert not answer.ok
    assert answer.repeated == (f"{files / '03'} (2 times)",)
    assert answer.hashed_once == 29


def test_wrong_hash_is_reported_as_differing(files: Path) -> None:
    listing = list_files(files)
    records = hashed(listing)
    records[5] = RunRecord(RecordKind.HASHED, records[5].target, 1, 0, "00" * 32, records[5].size, records[5].mtime_ns)
    answer = summed(listing, records)
    assert not answer.ok
    assert answer.differing == (str(files / "05"),)


@pytest.mark.parametrize(("done", "dead", "left"), [(30, 1, 0), (32, 1, 0), (31, 0, 0), (31, 2, 0), (31, 1, 1)])
def test_report_is_not_ok_when_job_counts_do_not_add_up(files: Path, done: int, dead: int, left: int) -> None:
    listing = list_files(files)
    assert summed(listing, hashed(listing), done=31).ok
    assert not summed(listing, hashed(listing), done=done, dead=dead, left=left).ok


@pytest.mark.parametrize("count", [0, 1, 2, 3, 10, TIMED + 2, TIMED + 3, 100])
def test_assign_roles_gives_every_file_exactly_one_job(count: int, files: Path) -> None:
    found = list_files(files).files[:1] * count
    targets = assign_roles(found).targets
    assert sum(target.startswith("/") for target in targets) == count


@pytest.mark.slow
@pytest.mark.usefixtures("quick_demo")
def test_files_changed_or_removed_after_listing_are_reported_without_failing(files: Path, home: Path) -> None:
    listing = list_files(files)
    (files / "10").unlink()
    (files / "11").unlink()
    os.mkfifo(files / "11")
    (files / "12").unlink()
    (files / "12").symlink_to(files / "13")
    (files / "14").unlink()
    (files / "14").mkdir()
    (files / "15").write_bytes(b"something else")
    answer = run_demo(listing, home, silent)
    assert answer.ok, answer.problems
    assert [Path(text.partition(":")[0]).name for text in answer.vanished] == ["10", "11", "12", "14"]
    assert [Path(text).name for text in answer.changed] == ["15"]
    assert (answer.hashed, answer.hashed_once) == (26, 26)
    assert any("removed before hashing" in line for line in answer.lines())


def test_a_file_that_cannot_be_read_is_reported_with_the_reason() -> None:
    require_linux("a file in /proc that not even root can read")
    record = hash_once("/proc/self/mem", 1)
    assert record.kind is RecordKind.UNREADABLE
    assert record.error


def test_a_hash_is_the_files_sha256(files: Path) -> None:
    record = hash_once(path_as_text(str(files / "07")), 5, 4)
    assert (record.kind, record.start_ms, record.due_ms) == (RecordKind.HASHED, 5, 4)
    assert record.sha256 == hashlib.sha256((files / "07").read_bytes()).hexdigest()


@pytest.mark.parametrize(
    "name", [b"/a/plain", b"/two\nlines", b"/\xff\xfe", "/gr\u00fc\u00df".encode(), b"/" + bytes(range(1, 256))]
)
def test_any_file_name_round_trips_through_a_run_record(name: bytes, tmp_path: Path) -> None:
    path = os.fsdecode(name)
    writer, reader = RecordWriter(tmp_path / "r"), RecordReader(tmp_path / "r")
    writer.write(RunRecord(RecordKind.HASHED, path_as_text(path), 1))
    (record,) = reader.new()
    assert path_of(record.target) == path
    assert printable_path(path).isprintable()
    writer.close()
    reader.close()


def test_half_written_record_is_read_only_once_complete(tmp_path: Path) -> None:
    path = tmp_path / "r"
    path.write_bytes(b'{"kind":"tick","target":"t"')
    reader = RecordReader(path)
    assert list(reader.new()) == []
    with path.open("ab") as file:
        file.write(b',"start_ms":7}\n')
    assert [record.start_ms for record in reader.new()] == [7]
    reader.close()


def test_default_folder_is_the_stdlib_without_site_packages_or_pycache() -> None:
    assert default_folder() == Path(sysconfig.get_path("stdlib"))
    listing = list_files(default_folder(), without=SKIPPED_FOLDERS)
    names = {Path(found.path).relative_to(listing.root).parts for found in listing.files}
    assert ("os.py",) in names
    assert not any({"site-packages", "__pycache__"} & set(parts) for parts in names)


def test_explicit_folder_is_listed_including_pycache(tmp_path: Path) -> None:
    (tmp_path / "__pycache__").mkdir()
    (tmp_path / "__pycache__" / "x.pyc").write_text("")
    assert len(list_files(tmp_path).files) == 1


def test_a_folder_that_cannot_be_read_is_reported() -> None:
    with TemporaryDirectory() as name:
        folder = Path(name).resolve()
        folder.chmod(0o755)
        closed = folder / "closed"
        closed.mkdir(0)
        root = os.geteuid() == 0
        if root:
            os.seteuid(65534)  # root reads everything; nobody does not
        try:
            unreadable = list_files(folder).unreadable
        finally:
            if root:
                os.seteuid(0)
            closed.chmod(0o700)
        assert [text.partition(":")[0] for text in unreadable] == [str(closed)]
