"""A zone in use gets one warning if the system's rules for it are older than those of the package `tzdata`."""

from __future__ import annotations

import sys
import zoneinfo
from datetime import UTC, datetime
from importlib.resources import files

import pytest

from echomq import Cron, EchoMQ, Hours
from echomq.app import times
from echomq.scheduling import time_zones
from echomq.scheduling.zone_data import outdated_warning, warn_once_if_outdated
from support.apps import burst, live_worker
from support.servers import wait_until
from support.subprocesses import python

OUTDATED = "America/Phoenix"


def forget_zones():
    zoneinfo.ZoneInfo.clear_cache(only_keys=[OUTDATED])
    time_zones._zone.cache_clear()
    warn_once_if_outdated.cache_clear()
    times._check_zone_data.cache_clear()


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
    ("file", "text", "warns"),
    [
        ("tzdata.zi", "# version 2019a-rearguard\n", True),
        ("+VERSION", "2019a\n", True),
        ("tzdata.zi", "# version 2999a\n", False),
        ("tzdata.zi", "", False),
        ("zone.tab", "", False),
    ],
)
def test_other_rules_are_outdated_only_if_the_system_states_an_older_version(system, file, text, warns):
    (system / "tzdata.zi").unlink()
    (system / file).write_text(text)
    assert bool(outdated_warning(OUTDATED)) == warns


@pytest.mark.parametrize("name", ["America/Denver", "Asia/Tokyo", "UTC", "", "No/Where", "../tzdata.zi"])
def test_zone_with_the_same_rules_or_without_system_data_gets_no_warning(name):
    assert outdated_warning(name) is None


def test_package_without_a_version_gives_no_warning_and_no_error(monkeypatch):
    monkeypatch.delattr("tzdata.IANA_VERSION")
    assert outdated_warning(OUTDATED) is None


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue, tz=OUTDATED) as mq:
        yield mq


def warnings_in(caplog):
    return [message for message in caplog.messages if OUTDATED in message and "PYTHONTZPATH" in message]


def test_starting_worker_warns_once_of_the_zone_of_its_schedules(mq, caplog):
    report = mq.job(name="report", schedule=Cron("0 9 29 2 *"))(lambda: None)
    report.cron("0 8 29 2 *", name="early").register()
    assert warnings_in(caplog) == []
    with live_worker(mq):
        wait_until(lambda: warnings_in(caplog))
    assert len(warnings_in(caplog)) == 1


@pytest.mark.slow
def test_running_worker_warns_when_a_new_schedule_fires(mq, caplog):
    report = mq.job(name="report")(lambda: None)
    with live_worker(mq):
        report.enqueue().get(timeout=50)
        report.cron("* * * * * *", name="often").register()
        wait_until(lambda: warnings_in(caplog))


def test_worker_warns_once_of_the_zone_of_hours(mq, caplog):
    call = mq.job(name="call", during=Hours("00:00-24:00", tz=OUTDATED))(lambda: None)
    mq.enqueue_many([call.s(), call.s()])
    burst(mq)
    assert len(warnings_in(caplog)) == 1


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
    assert caplog.messages == []
    for day in (1, 2):
        use(remind, datetime(2090, 7, day, tzinfo=zoneinfo.ZoneInfo(OUTDATED)))
    assert len(warnings_in(caplog)) == 1


def test_datetime_with_a_zone_can_be_sent_when_nothing_can_be_imported_as_at_exit(mq, monkeypatch):
    monkeypatch.setitem(sys.modules, "echomq.scheduling.zone_data", None)
    when = datetime(2090, 7, 1, tzinfo=zoneinfo.ZoneInfo(OUTDATED))
    assert mq.job(name="remind")(lambda: None).at(when).enqueue().info().due == when


@pytest.mark.slow
def test_cron_command_warns_until_the_remedy_is_applied(system):
    def cron(path):
        return python("-m", "echomq", "cron", "0 9 1 7 *", "--tz", OUTDATED, "--json", PYTHONTZPATH=path)

    outdated, mended = cron(str(system)), cron("")
    assert (outdated.returncode, outdated.stderr.count("PYTHONTZPATH"), "09:00:00-06:00" in outdated.stdout) == (
        0,
        1,
        True,
    )
    assert (mended.stderr, "09:00:00-07:00" in mended.stdout) == ("", True)
