"""Helpers for commands that search jobs: the time range flags, a hint for `--name`, and a progress line."""

from __future__ import annotations

import sys
import time
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

import typer

from echomq.cli import chosen_app

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from echomq.app.inspect.searching.time_range import TimeRange

_PROGRESS_INTERVAL_S: Final = 0.25

Since: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--since",
        metavar="TIME",
        description="Select only jobs that finished (or were sent, if unfinished) since this time, such as 12h (ago), "
        "22:00, yesterday or '2027-01-04 9:00'.",
    ),
]
Until: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--until",
        metavar="TIME",
        description="Select only jobs that finished (or were sent, if unfinished) by this time. "
        "A date without a time includes that whole day.",
    ),
]
Zone: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--tz",
        metavar="ZONE",
        description="The time zone for --since and --until. Default: the app's time zone, or UTC.",
    ),
]


def chosen_times(since: str | None, until: str | None, tz: str | None) -> TimeRange:
    """Parse `--since`, `--until` and `--tz` into a time range."""
    from echomq.app.inspect.searching.time_range import typed_range
    from echomq.timetables.time_zones import zone

    return typed_range(since, until, datetime.now(zone(tz or chosen_app.zone())), "--")


def name_hint(name: str) -> str | None:
    """Return a hint with the full job name for a `--name` that matched nothing, or None.

    The name is not expanded automatically, because jobs may really have the short name.
    """
    if (mq := chosen_app.app()) is None:
        longer = None if "." in name else f"tasks.{name}"
    else:
        longer = next((full_name for full_name in mq.jobs if full_name.endswith(f".{name}")), None)
    return longer and f"--name takes a job's full name, such as {longer}"


@contextmanager
def progress() -> Generator[Callable[[int], None]]:
    """Yield a callback that shows the number of jobs searched so far on a terminal. The line is erased on exit."""
    shown, next_at = "", time.monotonic() + _PROGRESS_INTERVAL_S

    def show(looked_at: int) -> None:
        nonlocal shown, next_at
        if time.monotonic() >= next_at and sys.stderr.isatty():
            shown, next_at = f"searching: {looked_at:,} jobs so far", time.monotonic() + _PROGRESS_INTERVAL_S
            print(f"\r{shown}", end="", file=sys.stderr, flush=True)

    try:
        yield show
    finally:
        if shown:
            print(f"\r{' ' * len(shown)}\r", end="", file=sys.stderr, flush=True)
