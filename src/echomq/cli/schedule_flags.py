"""The options that `echomq send`, `echomq cron` and `echomq schedules` share."""

from __future__ import annotations

from datetime import datetime, time, tzinfo
from typing import Annotated, Any, Final, TypeAlias

import typer

from echomq.cli.shared import integer
from echomq.times.instants import parse_instant

_END_OF_DAY: Final = time(23, 59, 59, 999_000)

Zone: TypeAlias = Annotated[
    str | None, typer.Option("--tz", metavar="ZONE", description="The time zone for all times, such as Europe/Berlin.")
]
Next: TypeAlias = Annotated[
    int | None,
    typer.Option("--next", metavar="N", parser=integer(1, 1_000), description="Show the schedule's next N runs."),
]
Start: TypeAlias = Annotated[
    str | None, typer.Option("--start", metavar="TIME", description="Do not run the schedule before this time.")
]
End: TypeAlias = Annotated[
    str | None, typer.Option("--end", metavar="TIME", description="Do not run the schedule after this time or date.")
]
Exclude: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--exclude",
        metavar="DAYS",
        description="Skip the runs on a date (2026-12-24), in a range of dates (2026-12-27..2026-12-31), or matching a "
        "cron "
        "expression. May be repeated.",
    ),
]


def zone_of(lines: list[str] | None, tz: str | None, default: str) -> tzinfo:
    """Return the time zone for parsing and displaying times: from `--tz` or a cron line, otherwise `default`."""
    from echomq.timetables.cron_argument import typed_lines
    from echomq.timetables.time_zones import zone

    return zone((typed_lines(lines, tz).tz if lines else tz) or default)


def calendar_options(now: datetime, *, start: str | None, end: str | None, exclude: list[str] | None) -> dict[str, Any]:
    """Convert `--start`, `--end` and `--exclude` to options for `cron` and `every`, in the time zone of `now`."""
    return {
        "start": None if start is None else parse_instant("--start", start, now),
        "end": None if end is None else parse_instant("--end", end, now, day_at=_END_OF_DAY),
        "exclude": exclude or None,
    }
