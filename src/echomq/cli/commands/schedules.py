"""`echomq schedules`: list a queue's schedules, or run, pause, resume or cancel one."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Final

import typer

from echomq.cli.schedule_flags import Next
from echomq.cli.shared import (
    Fence,
    Json,
    NotNowError,
    Queue,
    Url,
    WireText,
    chosen_action,
    connected,
    integer,
    known_queue,
    report,
)
from echomq.identity.errors import InvalidInputError
from echomq.identity.text import counted
from echomq.identity.times import format_duration, utc_datetime

if TYPE_CHECKING:
    from echomq.app.schedules.schedule_handle import ScheduleInfo
    from echomq.protocol.views.schedule_view import ScheduleView
    from echomq.wire import Connector

HEADINGS: Final = ("name", "every", "next run", ">in", ">late", "last run", "job", "in words")


def register(app: typer.Typer) -> None:
    app.command("schedules")(schedules)
    app.command("repeats", hidden=True)(schedules)


def schedules(
    queue: Queue,
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", help="One schedule, by its name.", show_default=False)
    ] = None,
    count: Next = None,
    now: Annotated[bool, typer.Option("--now", help="Run it once now, besides its regular runs.")] = False,
    pause: Annotated[bool, typer.Option("--pause", help="Pause the schedule.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Resume from the next slot.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Delete it; jobs already enqueued are kept.")] = False,
    limit: Annotated[int, typer.Option("--limit", "-n", metavar="N", parser=integer(1), help="How many to list.")] = 50,
    payload: Annotated[
        bool, typer.Option("--payload", help="Show the templates, which may hold private data.")
    ] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List a queue's schedules, or act on one.

    The next to run comes first, and times are in each schedule's zone. `echomq send` creates and changes schedules.

    If your app registers a schedule at startup, it will come back after --cancel: remove
    it from the code too, or use --pause, which survives restarts.

    Exit codes: 0 success; 1 the schedule cannot be run or resumed, or server unreachable; 2 invalid arguments or no
    such queue or schedule.

    \b
    Examples:
      echomq schedules mail
      echomq schedules mail digest --next 10
      echomq schedules mail digest --now
      echomq schedules mail digest --pause
      echomq schedules mail digest --resume
      echomq schedules mail digest --cancel
    """
    from echomq.app.schedules.schedule_handle import preview
    from echomq.cli import output
    from echomq.protocol import discovery

    action = chosen_action({"--next": count, "--now": now, "--pause": pause, "--resume": resume, "--cancel": cancel})
    if action and name is None:
        raise InvalidInputError(
            f"{action} acts on one schedule: echomq schedules {queue} NAME {action} {count or ''}".rstrip()
        )
    with connected(url, fence, wire, mints=now) as conn:
        known_queue(conn, queue)
        if action and name is not None and count is None:
            act = {"--now": _run_now, "--pause": _pause, "--resume": _resume, "--cancel": _cancel}[action]
            outcome, sentence = act(conn, queue, name)
            about: dict[str, object] = {"queue": queue, "recurrence": name, "action": action[2:]}
            report(about | outcome, sentence, json=json)
            return
        total, found = _all(conn, queue, limit) if name is None else (1, [_named(conn, queue, name)])
        now_ms = conn.run(discovery.clock(queue))
        listed = [(each, _info(queue, each, cron, now_ms)) for each, cron in found]
        runs = None if name is None or count is None else conn.run(preview(queue, name, count))
    if json:
        shown = [_as_json(each, info, now_ms, runs, payload=payload) for each, info in listed]
        about = {"queue": queue, "now_ms": now_ms, "total": total}
        output.document({**about, "schedules": shown, "repeats": shown}, whole=name is not None)
    elif name is None:
        _list(listed, now_ms, payload=payload)
        output.line(f"{len(found):,} listed, of {counted(total, 'schedule')} in queue {queue}")
    else:
        _show(*listed[0], now_ms, runs, payload=payload)


def _list(listed: list[tuple[ScheduleView, ScheduleInfo]], now_ms: int, *, payload: bool) -> None:
    """Print a table or, on a terminal that is too narrow for it, one schedule after the other."""
    from echomq.cli import output

    headings = [*HEADINGS, "template"] if payload else HEADINGS
    rows = [_row(each, info, now_ms, payload=payload) for each, info in listed]
    if rows and output.fits(headings, rows):
        output.table(headings, rows)
        return
    for each, info in listed:
        _show(each, info, now_ms, None, payload=payload)
        output.line("")


def _show(each: ScheduleView, info: ScheduleInfo, now_ms: int, runs: list[datetime] | None, *, payload: bool) -> None:
    from echomq.cli import output
    from echomq.cli.job_rows import payload_text
    from echomq.cli.schedule_report import run_fields, run_text, why_no_run, zone_or_utc
    from echomq.scheduling.exclusions import last_calendar_day

    zone, now = zone_or_utc(info.tz), utc_datetime(now_ms)
    last_day = None
    with suppress(InvalidInputError):  # the words say that it is unreadable
        last_day = last_calendar_day(each.record.get("exclude", ""))
    fields = [
        ("schedule", each.name + (f" (job {info.job})" if info.job not in (None, each.name) else "")),
        ("when", info.text or _timing(each, info)),
        ("line", info.line),
        ("calendar", last_day and f"read until {last_day}"),
        ("last run", info.last_run and run_text(info.last_run, zone, now)),
        *run_fields(runs or ([info.next_run] if info.next_run else []), zone, now, otherwise=why_no_run(info)),
        ("template", payload_text(each.template, each.template_bytes) if payload else None),
    ]
    output.fields([(label, value) for label, value in fields if value], wrap=True)


def _all(conn: Connector, queue: str, limit: int) -> tuple[int, list[tuple[ScheduleView, bool]]]:
    """Return the number of schedules and the next `limit` to run, each with whether it is in the cron set."""
    from echomq.protocol.views import schedule_view

    total = 0
    found: list[tuple[ScheduleView, bool]] = []
    for cron in (False, True):
        page = conn.run(schedule_view.first_schedules(queue, limit, cron=cron))
        found += [(each, cron) for each in page.recurrences]
        total += page.total
    found.sort(key=lambda kind: (kind[0].next_ms is None, kind[0].next_ms or 0))
    return total, found[:limit]


def _named(conn: Connector, queue: str, name: str) -> tuple[ScheduleView, bool]:
    from echomq.app.did_you_mean import nearest
    from echomq.protocol.views import schedule_view

    for cron in (False, True):
        if found := conn.run(schedule_view.one_schedule(queue, name, cron=cron)).recurrences:
            return found[0], cron
    _, some = _all(conn, queue, 1_000)
    names = [each.name for each, _ in some]
    raise InvalidInputError(f"queue {queue!r} has no schedule {name!r}; nearest: {nearest(name, names)}")


def _info(queue: str, each: ScheduleView, cron: bool, now_ms: int) -> ScheduleInfo:
    from echomq.app.schedules.schedule_handle import info_of_view
    from echomq.protocol.schedule_records import ScheduleKind

    return info_of_view(queue, ScheduleKind.CRON if cron else ScheduleKind.REPEAT, each, now_ms)


def _run_now(conn: Connector, queue: str, name: str) -> tuple[dict[str, object], str]:
    """Enqueue an extra occurrence, with the same options as the regular ones."""
    from echomq.app.schedules.registration import run_now
    from echomq.protocol.verbs import jobs
    from echomq.protocol.views import schedule_view

    seen, cron = _named(conn, queue, name)
    if _info(queue, seen, cron, 0).definition is not None:
        job_id, _, duplicate = conn.run(run_now(queue, name))
        if duplicate:
            raise NotNowError(f"schedule {name!r} of queue {queue!r} has an unfinished job with its key: {job_id}")
    else:  # registered by another client
        template = conn.run(schedule_view.template(queue, name, cron=cron))
        if template is None:
            raise NotNowError(f"schedule {name!r} of queue {queue!r} has no template: there is nothing to run")
        job_id = conn.mint()
        conn.run(jobs.enqueue(queue, job_id, template))
    return {"outcome": "admitted", "job": job_id}, f"schedule {name} of queue {queue} runs now, as {job_id}"


def _pause(conn: Connector, queue: str, name: str) -> tuple[dict[str, object], str]:
    from echomq.protocol.verbs import cron
    from echomq.protocol.verbs.cron import Paused

    _named(conn, queue, name)
    if conn.run(cron.pause(queue, name)) is Paused.ABSENT:
        raise NotNowError(f"schedule {name!r} of queue {queue!r} has a record that cannot be read: it does not run")
    return {"outcome": "paused"}, f"schedule {name} of queue {queue} is paused"


def _resume(conn: Connector, queue: str, name: str) -> tuple[dict[str, object], str]:
    from echomq.app.schedules.registration import resume
    from echomq.protocol import discovery

    _named(conn, queue, name)
    conn.run(resume(queue, name))
    found, cron = _named(conn, queue, name)
    info = _info(queue, found, cron, conn.run(discovery.clock()))
    sentence = f"schedule {name} of queue {queue} runs next: {_when(info)}"
    return {"outcome": "resumed", "next_run_ms": _next_ms(found, info)}, sentence


def _cancel(conn: Connector, queue: str, name: str) -> tuple[dict[str, object], str]:
    from echomq.protocol.verbs import cron

    _named(conn, queue, name)
    conn.run(cron.cancel(queue, name))
    return {"outcome": "cancelled"}, f"schedule {name} of queue {queue} is cancelled"


def _timing(each: ScheduleView, info: ScheduleInfo) -> str:
    """Return the period or cron expression, or the raw fields if another client wrote the record."""
    if info.every is not None:
        return format_duration(info.every // timedelta(milliseconds=1))
    if info.line is not None:
        return f"{info.line} {info.tz}"
    return ", ".join(f"{key}={value}" for key, value in sorted(each.record.items())) or "-"


def _when(info: ScheduleInfo) -> str:
    from echomq.cli.instants import in_zone
    from echomq.cli.schedule_report import why_no_run, zone_or_utc

    return why_no_run(info) if info.next_run is None else in_zone(info.next_run, zone_or_utc(info.tz))


def _next_ms(each: ScheduleView, info: ScheduleInfo) -> int | None:
    """Return the next run. The score is not that if it depends on the end of the last run."""
    return _ms(info.next_run) if info.waits_for or "after_end" in each.record else each.next_ms


def _row(each: ScheduleView, info: ScheduleInfo, now_ms: int, *, payload: bool) -> list[str]:
    from echomq.cli.job_rows import payload_text

    next_ms = _next_ms(each, info)
    away = None if next_ms is None else next_ms - now_ms
    ran_ms = _ms(info.last_run)
    cells = [
        each.name,
        _timing(each, info),
        _when(info),
        format_duration(away) if away is not None and away > 0 else "-",
        format_duration(-away) if away is not None and away <= 0 else "-",
        "-" if ran_ms is None else f"{format_duration(max(now_ms - ran_ms, 0))} ago",
        info.job or "-",
        info.text or "-",
    ]
    return [*cells, payload_text(each.template, each.template_bytes)] if payload else cells


def _as_json(
    each: ScheduleView, info: ScheduleInfo, now_ms: int, runs: list[datetime] | None, *, payload: bool
) -> dict[str, object]:
    from echomq.app.inspect.values import as_json
    from echomq.cli.job_rows import payload_json
    from echomq.cli.schedule_report import runs_json, zone_or_utc

    next_ms = _next_ms(each, info)
    document: dict[str, object] = {
        **as_json(info, without=("definition",)),
        "text": info.text,
        "next_run_ms": next_ms,
        **({} if runs is None else runs_json(runs, zone_or_utc(info.tz))),
        "late_ms": max(0, now_ms - next_ms) if next_ms is not None else None,
        "last_late_ms": None if info.lateness is None else info.lateness // timedelta(milliseconds=1),
        "last_job": info.last_id,
        "template_bytes": each.template_bytes,
        "record": each.record,
    }
    return document | payload_json(each.template, each.template_bytes) if payload else document


def _ms(when: datetime | None) -> int | None:
    return None if when is None else (when - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
