"""Runs the reminders recipe for Django through the mishaps that it claims to survive: `python -m` this, in its project.

Each scenario makes a booking and returns the times that it must have been reminded of. `find_due()` stands for a run of
the schedule whose jobs are still waiting when the booking changes.
"""

import io
import json
import sys
from contextlib import redirect_stdout
from datetime import timedelta

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.utils.timezone import now

from support.apps import burst
from support.servers import Server


def in_hours(hours):
    return now() + timedelta(hours=hours)


def move(booking, hours):
    booking.starts = in_hours(hours)
    booking.save(update_fields=["starts"])
    return booking.starts


class Scenarios:
    def __init__(self, server):
        from shop import models, tasks

        self._server, self._tasks, self._bookings = server, tasks, models.Booking.objects

    def _book(self, hours):
        booking = self._bookings.create(starts=in_hours(hours))
        self._tasks.find_due()
        return booking

    def _a_minute_passes(self):
        mq = self._tasks.mq
        burst(mq)  # stores the schedule, unless the server has it
        (schedule,) = mq.schedules()
        mq.schedule(schedule.name, queue=schedule.queue).run_now()
        burst(mq)

    def _reminders(self, scenario):
        """Return the times that were reminded of, and those that should have been."""
        with redirect_stdout(io.StringIO()) as out:
            wanted = scenario()
            self._a_minute_passes()
            self._a_minute_passes()
        self._bookings.all().delete()
        return [line.partition(" at ")[2] for line in out.getvalue().splitlines()], list(map(str, wanted))

    def moved(self):
        booking = self._book(12)
        move(booking, 48)
        self._a_minute_passes()
        return [move(booking, 6)]

    def move_rolled_back(self):
        booking = self._book(12)
        first = booking.starts
        with transaction.atomic():
            move(booking, 48)
            transaction.set_rollback(True)
        return [first]

    def moved_after_its_reminder(self):
        booking = self._book(12)
        self._a_minute_passes()
        return [booking.starts, move(booking, 18)]

    def moved_by_update(self):
        self._book(12)
        self._bookings.update(starts=(starts := in_hours(6)))
        return [starts]

    def deleted(self):
        self._book(12).delete()
        return []

    def booked_during_an_outage(self):
        self._server.kill9()
        booking = self._bookings.create(starts=in_hours(12))
        self._server.start()
        return [booking.starts]

    def server_loses_its_data(self):
        booking = self._book(12)
        self._server.restart()
        assert not self._tasks.mq.schedules()
        return [booking.starts]


def main():
    with Server() as server:
        settings.configure(
            INSTALLED_APPS=["echomq.django", "shop"],
            DATABASES={"default": json.loads(sys.argv[1])},
            TASKS={"default": {"BACKEND": "echomq.django.Backend", "OPTIONS": {"url": server.url}}},
        )
        django.setup()
        call_command("migrate", run_syncdb=True, verbosity=0)
        scenarios = Scenarios(server)
        names = [name for name in vars(Scenarios) if not name.startswith("_")]
        print(json.dumps({name: scenarios._reminders(getattr(scenarios, name)) for name in names}))


if __name__ == "__main__":
    main()
