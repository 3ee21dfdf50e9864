"""The page for one schedule: its arguments and options, its next runs, and the outcomes of its recent runs."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from echomq.app.inspect.jobs import JobInfo
from echomq.app.inspect.schedule_runs import last_runs
from echomq.app.schedules.backfill import lane_of
from echomq.app.schedules.schedule_handle import ScheduleInfo, preview, schedule_info
from echomq.dashboard import backfill_progress, page_parts, run_history
from echomq.dashboard.arguments import arguments
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import below, dot, duration, empty, link, moment, section, short
from echomq.dashboard.pages import schedules
from echomq.helpers.text import counted, cut
from echomq.protocol.call import Plan
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.replies import State
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.views import queue_view
from echomq.protocol.views.job_details import LONG, Field
from echomq.times.milliseconds import format_duration, instant

_NEXT_RUNS_SHOWN: Final = 5
_OVERLAPS: Final = {
    "allow": "runs even if the previous run has not finished",
    "skip": "skips a run if the previous run has not finished",
    "wait": "waits for the previous run to finish",
    "cancel": "cancels the previous run if it has not finished",
}
_CATCH_UPS: Final = {
    "one": "makes up for the latest missed run",
    "all": "makes up for the latest {:,} missed runs",
    "skip": "skips missed runs",
}


class _Details(NamedTuple):
    info: ScheduleInfo
    coming: list[datetime]
    last: list[JobInfo]
    queue_paused: bool
    backfill: backfill_progress.Progress | None


def page(visit: Visit) -> Page:
    queue, name = visit.queue or visit.mq.default_queue, visit.param("name")
    found = visit.read(("schedule", queue, name), lambda: _read(queue, name)) if name else None
    if found is None:
        gone = empty(f"Queue {short(queue)} has no such schedule.")
        return Page(short(name), gone, place="schedules", status=404)
    info, definition = found.info, found.info.definition
    template = definition and Field(len(definition.template), definition.template[:LONG])
    given = "\n".join(arguments(visit, template)) if template else ""
    paused = page_parts.note(
        "The queue is paused.", "This schedule will create no jobs until the queue is resumed.", bad=False
    )
    skipped = f"So far, this schedule has skipped {counted(info.skipped, 'run')}." if info.skipped else None
    jobs = link(visit.url("jobs", queue=queue, name=info.job), "Show jobs")
    backfill = page_parts.button(visit, "Backfill", name, "ask", "backfill-schedule", queue=queue, name=name)
    body = html(
        '<div class="head"><p class="typed">{}</p><div class="acts">{}</div></div>{}{}'
        '<div class="job typed"><div>{}{}{}{}</div><div>{}</div></div>{}',
        page_parts.sentence(cut(info.text or "this schedule's definition cannot be read", 600)),
        schedules.buttons(visit, info) + (backfill if definition and not definition.after_end else Html()),
        page_parts.note("The last run is retrying.", skipped) if info.last_retrying else None,
        paused if found.queue_paused else None,
        definition
        and found.backfill
        and backfill_progress.drawn(visit, queue, lane_of(name, definition), found.backfill),
        section("Arguments", html('<pre class="box">{}</pre>', given) if given else empty("None.")),
        section(
            "Next runs", _next_runs(visit, found), link(visit.url("time", queue=queue), "Show on the schedule clock")
        ),
        section("Last runs", _recent_runs(visit, found)),
        section("Schedule", _facts(visit, info)),
        info.job and run_history.of_job(visit, queue, info.job, visit.param("period", "month"), jobs),
    )
    return Page(f"Schedule {short(name)}", body, place="schedules")


def _read(queue: str, name: str) -> Plan[_Details | None]:
    store, coming = ScheduleStore(queue), list[datetime]()
    if (info := (yield from schedule_info(store, name))) is None:
        return None
    with suppress(InvalidInputError):  # if this host cannot parse the timing, show only the next run
        coming = yield from preview(store, name, _NEXT_RUNS_SHOWN)
    last = yield from last_runs(queue, (info.last_id, *info.earlier_ids))
    backfill = None
    with suppress(ServerError):  # show the rest of the page even if a job set is corrupt
        backfill = yield from backfill_progress.read(queue, name)
    return _Details(info, coming, last, (yield queue_view.queue(queue)).paused, backfill)


def _next_runs(visit: Visit, found: _Details) -> Html:
    first = schedules.next_run(visit, found.info, [found.info.queue] if found.queue_paused else [])
    if found.info.next_run is None:
        return html("<p>{}</p>", first)
    rows = {at: [moment(run.astimezone(UTC))] for at, run in enumerate(found.coming or [found.info.next_run])}
    return html('<p class="lead">Next run: {}</p>', first) + page_parts.table("Next runs", {"Time": "name"}, rows)


def _recent_runs(visit: Visit, found: _Details) -> Html:
    def row(run: JobInfo) -> list[object]:
        took = run.started and run.finished and duration(run.finished - run.started)
        if run.state is State.ABSENT:
            return [
                moment(run.enqueued) + below("This run completed or was deleted, and is no longer kept."),
                "",
                dot("gone"),
            ]
        remark = run.cause if run.state is not State.COMPLETED else None
        when = link(visit.url("job", queue=run.queue, id=run.id), moment(run.enqueued))
        state = "retrying" if found.info.last_retrying and run.id == found.info.last_id else run.state.value
        return [
            when + below(remark or run.internal_explanation.without_utc),
            took,
            dot(state) + page_parts.progress(run),
        ]

    rows = {run.id: row(run) for run in found.last}
    columns = {"Sent": "name", "Ran for": "n m", "State": "n"}
    return page_parts.table("Last runs", columns, rows) if rows else empty("None yet.")


def _facts(visit: Visit, info: ScheduleInfo) -> Html:
    options = info.definition or ScheduleDefinition(b"")
    catch_up = html("{}{}", options.catch_up, below(_CATCH_UPS[options.catch_up].format(options.catch_up_limit)))
    overlap = html("{}{}", options.overlap, below(_OVERLAPS[options.overlap]))
    facts: dict[str, object] = {
        "Job": info.job and page_parts.wrapping(short(info.job)),
        "Queue": page_parts.queue_link(visit, info.queue),
        "Lane": options.lane and link(visit.url("lanes", queue=info.queue, lane=options.lane), short(options.lane)),
        "Priority": options.priority,
        "Cron line": info.line and html("<code>{}</code>", cut(info.line, 600)),
        "Time zone": info.tz and short(info.tz),
        "Jitter": options.jitter_ms and format_duration(options.jitter_ms),
        "Start": moment(instant(options.start_ms)),
        "End": moment(instant(options.end_ms)),
        "Overlap": info.definition and not options.after_end and overlap,
        "Catch up": info.definition and not options.after_end and catch_up,
        "Runs": info.runs is not None and f"{info.runs:,}" + (f" of {options.max_runs:,}" if options.max_runs else ""),
        "Skipped": info.skipped and f"{info.skipped:,}",
        "Lateness": info.lateness is not None and f"{duration(info.lateness)} at the last run",
        "Declared by": info.declared_by and short(info.declared_by),
    }
    return html("<dl>{}</dl>", join(html("<dt>{}</dt><dd>{}</dd>", *fact) for fact in facts.items() if fact[1]))
