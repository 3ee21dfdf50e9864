"""Schedules and hours follow the newer of the system's zone data and `tzdata`. An outdated datetime gets a warning."""

from __future__ import annotations

import errno
import pickle
import sys
import zoneinfo
from datetime import UTC, datetime, timedelta
from importlib.resources import files

import pytest

from echomq import Cron, EchoMQ, Hours
from echomq.app import time_arguments
from echomq.timetables import hours_opening, time_zones, zone_data
from support.apps import burst
from support.subprocesses import python

OUTDATED = "America/Phoenix"


def forget_zones():
    zoneinfo.ZoneInfo.clear_cache(only_keys=[OUTDATED])
    for cached in (time_zones._zone, zone_data.newer_zone, zone_data._warn_once, time_arguments._zone_data_check):
        cached.cache_clear()
    hours_opening._opening.cache_clear()


def summer_offset(tz=OUTDATED):
    return Cron("0 9 1 7 *", tz=tz).preview(1)[0].utcoffset() / timedelta(hours=1)


@pytest.fixture(autouse=True)
def system(tmp_path):
    """The folder of a system's zone data, in which Phoenix has the summer time of Denver."""
    (tmp_path / "America").mkdir()
    for name in (OUTDATED, "America/Denver"):
        (tmp_path / name).write_bytes((files("tzdata") / "zoneinfo/America/Denver").read_bytes())
    (tmp_path / "tzdata.zi").write_text("# version 2019a\n")
    zoneinfo.reset_tzpath([tmp_path])
    forget_zones()
    yield tmp_path
    zoneinfo.reset_tzpath()
    forget_zones()


@pytest.mark.parametrize(
    ("file", "text", "offset"),
    [
        ("tzdata.zi", "# version 2019a-rearguard\n", -7),
        ("+VERSION", "2019a\n", -7),
        ("tzdata.zi", "# version 2999a\n", -6),
        ("tzdata.zi", "", -6),
        ("zone.tab", "", -6),
    ],
)
def test_package_counts_only_if_the_system_states_an_older_version(system, file, text, offset):
    (system / "tzdata.zi").unlink()
    (system / file).write_text(text)
    assert summer_offset() == summer_offset(zoneinfo.ZoneInfo(OUTDATED)) == offset


def test_system_counts_if_the_package_has_no_version(monkeypatch):
    monkeypatch.delattr("tzdata.IANA_VERSION")
    assert summer_offset() == -6


def test_system_counts_for_a_zone_that_the_package_lacks(system):
    (system / OUTDATED).copy(system / "America/Newtown")
    assert summer_offset("America/Newtown") == -6


def test_start_without_a_named_zone_keeps_its_instant():
    start = datetime(2090, 7, 1, 9, tzinfo=UTC)
    schedule = Cron("FREQ=DAILY", start=start)
    assert (schedule.preview(1), schedule.timing.definition.tz) == ([start], "UTC")


def test_package_that_cannot_be_read_just_now_is_read_again(monkeypatch):
    def no_files(_):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr("importlib.resources.files", no_files)
        with pytest.raises(time_zones.UnreadableZoneError):
            summer_offset()
        time_arguments.unix_ms("at", datetime(2090, 7, 1, tzinfo=zoneinfo.ZoneInfo(OUTDATED)))
    assert summer_offset() == -7


def test_hours_open_by_the_newer_data_and_keep_the_programs_zone_where_it_is_right():
    own = zoneinfo.ZoneInfo(OUTDATED)
    winter, summer = (Hours("09:00-10:00", tz=own).next_open(datetime(2090, month, 1, tzinfo=UTC)) for month in (1, 7))
    assert [f"{at:%H:%M%z}" for at in (winter, summer)] == ["09:00-0700"] * 2
    assert winter.tzinfo is own
    assert pickle.loads(pickle.dumps(summer)) == summer


@pytest.mark.parametrize("line", ["0 9 * * *", "FREQ=DAILY"])
def test_start_and_end_in_the_schedules_zone_keep_their_local_time(line, caplog):
    start, end = (datetime(2090, 7, day, 9, tzinfo=zoneinfo.ZoneInfo(OUTDATED)) for day in (1, 2))
    runs = Cron(line, tz=OUTDATED, start=start, end=end).preview()
    assert [f"{at:%d %H:%M%z}" for at in runs] == ["01 09:00-0700", "02 09:00-0700"]
    assert caplog.messages == []


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, tz=OUTDATED) as mq:
        yield mq


def warnings_in(caplog):
    return [message for message in caplog.messages if OUTDATED in message and "PYTHONTZPATH" in message]


def test_worker_follows_the_newer_data_without_a_warning(mq, caplog):
    report = mq.job(name="report", schedule=Cron("0 9 1 7 *"), during=Hours("00:00-24:00", tz=OUTDATED))(lambda: None)
    report.enqueue()
    burst(mq)
    assert mq.schedule("report").info().next_run.astimezone(UTC).hour == 16
    assert warnings_in(caplog) == []


@pytest.mark.parametrize(
    "use",
    [
        lambda job, when: job.at(when),
        lambda job, when: job.after(hours=1).enqueue().reschedule(when),
        lambda job, when: job.every(hours=1, name="hourly", anchor=when),
        lambda job, when: job.cron("@daily", name="daily", tz="UTC", end=when),
    ],
    ids=["at", "reschedule", "anchor", "end"],
)
def test_datetime_in_an_outdated_zone_gets_one_warning(mq, caplog, use):
    remind = mq.job(name="remind")(lambda: None)
    for zone in (UTC, zoneinfo.ZoneInfo("America/Denver")):
        use(remind, datetime(2090, 7, 1, tzinfo=zone))
    use(remind, datetime(2090, 1, 1, tzinfo=zoneinfo.ZoneInfo(OUTDATED)))  # both agree on the winter
    assert caplog.messages == []
    for day in (1, 2):
        use(remind, datetime(2090, 7, day, tzinfo=zoneinfo.ZoneInfo(OUTDATED)))
    assert len(warnings_in(caplog)) == 1


def test_datetime_with_a_zone_can_be_sent_when_nothing_can_be_imported_as_at_exit(mq, monkeypatch):
    monkeypatch.setitem(sys.modules, "echomq.timetables.zone_data", None)
    when = datetime(2090, 7, 1, tzinfo=zoneinfo.ZoneInfo(OUTDATED))
    assert mq.job(name="remind")(lambda: None).at(when).enqueue().info().due == when


@pytest.mark.slow
def test_cron_command_follows_the_newer_data_without_a_warning(system):
    words = ("cron", "0 9 1 7 *", "--tz", OUTDATED, "--start", "2090-07-01 9:00", "--json")
    done = python("-m", "echomq", *words, PYTHONTZPATH=str(system))
    assert (done.stderr, "2090-07-01T09:00:00-07:00" in done.stdout) == ("", True)
