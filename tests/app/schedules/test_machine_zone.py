"""An app gets one warning if a schedule runs in UTC only by default, on a machine in another zone."""

from __future__ import annotations

import sys
import time
from datetime import date
from importlib.machinery import ModuleSpec
from types import SimpleNamespace

import pytest

from echomq import Cron, EchoMQ
from support.apps import burst

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
LONDON = "GMT0BST,M3.5.0/1,M10.5.0"


@pytest.fixture(autouse=True)
def machine(request):
    """Puts the machine in Berlin, or in the zone of the test's parameter."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", getattr(request, "param", BERLIN))
        time.tzset()
        yield
    time.tzset()


@pytest.fixture
def backup(mq):
    return mq.job(name="backup")(lambda: None)


def zone_warnings(caplog):
    return [message for message in caplog.messages if "'backup'" in message and "tz='UTC'" in message]


@pytest.mark.parametrize(
    ("machine", "warnings"), [(BERLIN, 1), (LONDON, 1), ("JST-9", 1), ("UTC0", 0)], indirect=["machine"]
)
def test_time_of_day_stays_in_utc_and_warns_once_unless_the_machine_is_in_utc(backup, caplog, warnings):
    for hour in (9, 17):
        assert backup.cron(f"0 {hour} * * *", name=f"at {hour}").register().next_run.hour == hour
    assert len(zone_warnings(caplog)) == warnings


def test_starting_worker_warns_of_a_declared_schedule(mq, caplog):
    mq.job(name="backup", schedule=Cron("0 9 29 2 *"))(lambda: None)
    assert zone_warnings(caplog) == []
    burst(mq)
    assert len(zone_warnings(caplog)) == 1


@pytest.mark.parametrize(
    ("line", "warnings"),
    [
        ("@daily", 1),
        ("*/5 9-17 * * *", 1),
        ("0 * * * mon", 1),
        (["@hourly", "30 9 * * *"], 1),
        ("FREQ=DAILY", 1),
        ("FREQ=HOURLY;BYHOUR=9", 1),
        ("FREQ=HOURLY;BYDAY=MO", 1),
        ("@hourly", 0),
        ("@every 24h", 0),
        ("*/10 * * * * *", 0),
        ("0 */6 * * *", 0),
        ("0 0-23 * * sun-sat", 0),
        (["@hourly", "*/7 * * * *"], 0),
        ("FREQ=HOURLY;WKST=SU", 0),
        ("CRON_TZ=UTC 0 9 * * *", 0),
    ],
)
def test_only_a_line_that_names_a_day_or_an_hour_warns(backup, caplog, line, warnings):
    backup.cron(line, name="backup").register()
    assert len(zone_warnings(caplog)) == warnings


def test_interval_warns_only_if_it_has_days_off(backup, caplog):
    backup.every(days=1, name="backup").register()
    assert zone_warnings(caplog) == []
    backup.every(days=1, name="backup", exclude=date(2090, 1, 1)).register()
    assert len(zone_warnings(caplog)) == 1


@pytest.mark.parametrize(("of_app", "of_schedule"), [("UTC", None), (None, "UTC"), ("Asia/Tokyo", None)])
def test_named_zone_silences_the_warning(server, queue, caplog, of_app, of_schedule):
    with EchoMQ(server.url, default_queue=queue, tz=of_app) as mq:
        mq.job(name="backup")(lambda: None).cron("0 9 * * *", name="backup", tz=of_schedule).register()
    assert zone_warnings(caplog) == []


def test_app_under_test_gets_no_warning(server, mq, backup, caplog):
    with mq.testing(server.url):
        backup.cron("0 9 * * *", name="backup").register()
    assert zone_warnings(caplog) == []


@pytest.mark.parametrize(("time_zone", "warnings"), [("UTC", 0), (None, 1)])
def test_djangos_time_zone_counts_instead_of_the_machines(backup, caplog, monkeypatch, time_zone, warnings):
    settings = SimpleNamespace(configured=True, TIME_ZONE=time_zone)  # Django is never set up in pytest's process
    conf = SimpleNamespace(settings=settings, __spec__=ModuleSpec("django.conf", None))
    monkeypatch.setitem(sys.modules, "django.conf", conf)
    backup.cron("0 9 * * *", name="backup").register()
    assert len(zone_warnings(caplog)) == warnings
