"""The Schedules page: when each schedule runs next, and the outcome of its last run."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Final

from echomq.app.payload.encoding import name_in
from echomq.app.schedules.schedule_handle import ListedSchedule, ScheduleInfo, by_next_run, info_of_view, with_last_run
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.filters import filter_form
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import below, dot, duration, link, short
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, together
from echomq.protocol.schedule_records import ScheduleKind
from echomq.protocol.views.schedule_view import one_schedule

_LATE: Final = timedelta(seconds=5)
_COLUMNS: Final = {"Schedule": "name", "When": "full typed", "Next run": "", "Last run": "left", "Actions": "acts"}


def page(visit: Visit) -> Page:
    text, needed = visit.param("name").strip().casefold(), (visit.number("page") or 1) * page_parts.ROWS
    # A search by name has to read all schedules. If some queue has many, read a brief listing, which omits their stored
    # fields. Otherwise read them in full, since other pages have already cached that result.
    is_brief = bool(text) and any(queue.schedules > page_parts.ROWS for queue in shared_reads.queues(visit))
    found, total = shared_reads.recurring(visit, brief=is_brief) if text else shared_reads.recurring(visit, needed)
    if not total and not visit.queue:
        return Page(
            "Schedules",
            page_parts.empty(
                "There are no schedules. For example, this runs a job every night:",
                '@mq.job(schedule=Cron("0 3 * * *"))',
            ),
        )
    if text:
        found = [schedule for schedule in found if text in _names(schedule).casefold()]
        total = len(found)
    places, pager = page_parts.paged(visit, range(total))
    listed = [found[at] for at in places if at < len(found)]
    shown = _infos(visit, _with_records(visit, listed) if is_brief else listed)
    paused = shared_reads.paused(visit)
    rows = {
        (schedule.queue, schedule.kind, schedule.name): [
            html(
                "{}<small>{} in {}</small>",
                page_parts.schedule_link(visit, schedule.queue, schedule.name),
                page_parts.wrapping(short(schedule.job)),
                page_parts.queue_link(visit, schedule.queue),
            ),
            _timing(schedule),
            next_run(visit, schedule, paused),
            html('<span class="unit soft">Last run: </span>') + _last_run(visit, schedule),
            buttons(visit, schedule),
        ]
        for schedule in shown
    }
    clock = link(visit.url("time", queue=visit.queue), "Show on the schedule clock")
    lead = html('<p class="lead">{}, sorted by next run. {}</p>', counted(total, "schedule"), clock)
    form = filter_form(visit)
    return Page("Schedules", lead + form + page_parts.table("Schedules", _COLUMNS, rows, "stack schedules") + pager)


def brief(visit: Visit, most: int) -> Html:
    """Return a table of the next schedules to run, for the overview page. Those whose last run failed come first."""
    coming = _infos(visit, shared_reads.recurring(visit, page_parts.ROWS)[0][: page_parts.ROWS])
    paused = shared_reads.paused(visit)
    rows = {
        (schedule.queue, schedule.kind, schedule.name): [
            page_parts.schedule_link(visit, schedule.queue, schedule.name),
            _last_run(visit, schedule),
            next_run(visit, schedule, paused),
        ]
        for schedule in sorted(coming, key=lambda schedule: not (schedule.last_died or schedule.last_retrying))[:most]
    }
    columns = {"Schedule": "name", "Last run": "", "Next run": "n"}
    return page_parts.table("Schedules", columns, rows) if rows else page_parts.empty("There are no schedules.")


def buttons(visit: Visit, schedule: ScheduleInfo) -> Html:
    """Return the buttons that run a schedule now, and pause or resume it. Neither works if it is unreadable."""
    if schedule.definition is None:
        return Html()
    params = {"queue": schedule.queue, "name": schedule.name}
    run = page_parts.button(visit, "Run now", schedule.name, "ask", "run-schedule", **params)
    return run + page_parts.pause_button(visit, "schedule", schedule.name, paused=schedule.paused, **params)


def _names(schedule: ListedSchedule) -> str:
    view = schedule.view
    return f"{view.name} {name_in(view.template, view.template_bytes)}"


def _with_records(visit: Visit, schedules: Sequence[ListedSchedule]) -> list[ListedSchedule]:
    """Read the stored fields of schedules that came from a brief listing, and return the schedules with them."""
    names = tuple((schedule.queue, schedule.view.name, schedule.kind is ScheduleKind.CRON) for schedule in schedules)

    def read() -> Plan[list[ListedSchedule]]:
        pages = yield from together(one(one_schedule(queue, name, cron=cron)) for queue, name, cron in names)
        return [
            schedule._replace(view=page.recurrences[0], now_ms=page.now_ms) if page.recurrences else schedule
            for schedule, page in zip(schedules, pages, strict=True)
        ]

    return visit.read(("schedule records", names), read)


def _infos(visit: Visit, schedules: Sequence[ListedSchedule]) -> list[ScheduleInfo]:
    """Convert listed schedules to `ScheduleInfo`s, including the outcome of each one's last run.

    The outcomes are cached separately, so they may be older or newer than the schedules.
    """
    infos = sorted((info_of_view(*schedule) for schedule in schedules), key=by_next_run)
    runs = tuple((info.queue, info.last_id) for info in infos)
    judged = visit.read(("last runs", runs), lambda: together(map(with_last_run, infos)))
    return [
        replace(info, last_died=outcome.last_died, last_retrying=outcome.last_retrying)
        for info, outcome in zip(infos, judged, strict=True)
    ]


def _timing(schedule: ScheduleInfo) -> Html:
    plain = schedule.definition is None or not (schedule.definition.exclude or schedule.definition.after_end)
    if schedule.line:
        return html("{}<small><code>{}</code></small>", schedule.text or "", short(schedule.line))
    return html("every {}", duration(schedule.every)) if plain and schedule.every else html("{}", schedule.text or "")


def next_run(visit: Visit, schedule: ScheduleInfo, paused_queues: Container[str]) -> Html:
    """Render the time until a schedule's next run, or the reason why it has none."""
    if schedule.resting:
        return html('<span class="soft">{}</span>', "resting, paused" if schedule.paused else "resting")
    if schedule.paused:
        return dot("late", "paused")
    if schedule.queue in paused_queues and not schedule.over:
        return dot("late", "queue paused")
    if schedule.waits_for:
        return link(visit.url("job", queue=schedule.queue, id=schedule.waits_for), "after the previous run")
    if schedule.overdue > _LATE:
        return dot("late", f"{duration(schedule.overdue)} late")
    return page_parts.relative(visit, schedule.next_run) or (
        dot("completed", "ended") if schedule.over else dot("dead", "never")
    )


def _last_run(visit: Visit, schedule: ScheduleInfo) -> Html:
    when = page_parts.relative(visit, schedule.last_run)
    if schedule.last_id:
        when = link(visit.url("job", queue=schedule.queue, id=schedule.last_id), when or schedule.last_id)
    if schedule.last_died or schedule.last_retrying:
        when = html('{} <span class="bad">{}</span>', when, dot("dead" if schedule.last_died else "retrying"))
    skipped = below(f"{counted(schedule.skipped, 'run')} skipped" if schedule.skipped else None)
    return (when or html('<span class="soft">none yet</span>')) + skipped
