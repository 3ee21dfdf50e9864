"""The project's app can backfill a schedule, whose jobs know their interval and may use the database."""

from datetime import UTC, datetime

from django.contrib.auth.models import Group

from cases.base import InTransaction
from echomq import current_job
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
