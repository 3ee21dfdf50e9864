"""Schedules in a Django project: backfills that use the database, and `TIME_ZONE`."""

import os
from datetime import UTC, datetime

from django.contrib.auth.models import Group
from django.test import SimpleTestCase, override_settings

from cases.base import InTransaction
from echomq import EchoMQ, current_job
from echomq.django import drain, mq


@mq.job
def close_the_day():
    Group.objects.create(name=" to ".join(f"{each:%d}" for each in current_job().interval))


class Backfill(InTransaction):
    def test_each_backfilled_run_receives_its_interval(self):
        schedule = close_the_day.cron("@daily", name="close", tz="UTC", paused=True)
        schedule.register()
        schedule.backfill(datetime(2025, 3, 2, tzinfo=UTC), datetime(2025, 3, 4, tzinfo=UTC))
        drain(raise_errors=True)
        assert [each.name for each in Group.objects.order_by("id")] == ["01 to 02", "02 to 03"]


class TimeZone(SimpleTestCase):
    def register(self, line="30 2 * * *", own_tz=None, tz=None):
        """Register a schedule twice in a new app, and return the hour of its next run in UTC."""
        with EchoMQ(os.environ["SERVER"], default_queue="zones", tz=tz) as app:
            schedule = app.job(name="nightly")(lambda: None).cron(line, name="nightly", tz=own_tz)
            schedule.register()
            next_run = schedule.register().next_run
            schedule.cancel()
        return next_run.hour

    def test_app_of_ones_own_stays_in_utc_with_one_warning(self):
        with self.assertLogs("echomq") as logs:
            assert self.register() == 2
        assert sum("TIME_ZONE 'Asia/Tokyo'" in line for line in logs.output) == 1

    def test_no_warning_if_a_zone_was_chosen_or_makes_no_difference(self):
        with self.assertNoLogs("echomq", "WARNING"):
            assert self.register(own_tz="UTC") == self.register(tz="UTC") == 2
            assert self.register("CRON_TZ=Asia/Tokyo 30 2 * * *") == self.register(tz="Asia/Tokyo") == 17
            self.register("@every 1h")
            with override_settings(TIME_ZONE="Etc/UTC"):
                self.register()
