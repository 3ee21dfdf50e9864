"""The handles of schedules, imported on first use, because a program that only sends jobs does not need them.

Use them as attributes of this module, in annotations too, so that `typing.get_type_hints` can still resolve them.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["JobSchedule", "Schedule", "ScheduleInfo", "schedules"]

if TYPE_CHECKING:
    from echomq.app.schedules.job_schedule import JobSchedule
    from echomq.app.schedules.schedule_handle import Schedule, ScheduleInfo, schedules
else:

    def __getattr__(name):
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = "job_schedule" if name == "JobSchedule" else "schedule_handle"
        return getattr(import_module(f"echomq.app.schedules.{module}"), name)
