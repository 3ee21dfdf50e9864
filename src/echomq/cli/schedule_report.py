"""Format the run times of a schedule or job, both in its time zone and relative to now."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta, tzinfo

from echomq.app.inspect.jobs import JobInfo
from echomq.app.schedules.schedule_handle import ScheduleInfo
from echomq.app.time_arguments import instant_ms
from echomq.identity.errors import InvalidInputError
from echomq.protocol.replies import State
from echomq.times.instants import in_zone
from echomq.times.milliseconds import as_ms, format_duration
from echomq.timetables.time_zones import zone


def zone_or_utc(name: str | None) -> tzinfo:
    """Return a stored schedule's zone, or UTC if it has none or this host lacks it."""
    try:
        return zone(name or "UTC")
    except InvalidInputError:
        return UTC


def why_no_run(info: ScheduleInfo | None) -> str:
    """Return what to show for a schedule that has no next run."""
    if info is None:
        return "-"
    if info.resting:
        return "resting, paused" if info.paused else "resting"
    if info.paused:
        return "paused"
    return f"after {info.waits_for} ends" if info.waits_for else "over" if info.over else "-"


def run_text(when: datetime, tz: tzinfo, now: datetime) -> str:
    """Write an instant as `Mon 2027-01-04 09:00:00 CET, in 3d 2h`."""
    delta_ms = round((when.astimezone(UTC) - now) / timedelta(seconds=1)) * 1_000
    span = format_duration(abs(delta_ms))
    return f"{in_zone(when, tz)}, " + ("now" if not delta_ms else f"in {span}" if delta_ms > 0 else f"{span} ago")


def run_fields(runs: Sequence[datetime], tz: tzinfo, now: datetime, *, otherwise: str) -> list[tuple[str, str]]:
    """Return the lines for `output.fields` that list the next runs."""
    first, *rest = [run_text(run, tz, now) for run in runs] or [otherwise]
    return [("next runs" if rest else "next run", first), *(("", line) for line in rest)]


def last_run_fields(info: ScheduleInfo, runs: Sequence[JobInfo], tz: tzinfo, now: datetime) -> list[tuple[str, str]]:
    """Return the lines for `output.fields` that show the outcomes of the most recent runs."""
    words = {State.DEAD: "died", State.ABSENT: "gone"}
    retrying = info.last_id if info.last_retrying else None
    lines = [
        f"{run_text(when, tz, now)}, {'retrying' if run.id == retrying else words.get(run.state, run.state.value)}: "
        f"{run.id}"
        for run in runs
        if (when := info.last_run if run.id == info.last_id else run.enqueued)
    ]
    # A schedule that was moved from another queue or name has no run history, only the time of its last run.
    first, *rest = lines or [run_text(info.last_run, tz, now) if info.last_run else ""]
    return [("last runs" if rest else "last run", first), *(("", line) for line in rest)]


def last_runs_json(runs: Sequence[JobInfo]) -> list[dict[str, object]]:
    times = ("enqueued", "started", "finished")
    return [
        {"id": run.id, "state": run.state.value, **{f"{name}_ms": as_ms(getattr(run, name)) for name in times}}
        for run in runs
    ]


def runs_json(runs: Sequence[datetime], tz: tzinfo) -> dict[str, object]:
    return {
        "next_runs": [run.astimezone(tz).isoformat() for run in runs],
        "next_runs_ms": [instant_ms("run", run) for run in runs],
    }
