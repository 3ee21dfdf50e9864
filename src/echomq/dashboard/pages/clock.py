"""The schedule clock page, with a row for each queue and schedule, and a table of upcoming jobs and runs.

static/clock.js draws the timeline from that table.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from echomq.app.inspect.overview import envelope_of, job_name
from echomq.app.inspect.queues import QueueInfo
from echomq.app.payload.encoding import Envelope
from echomq.app.schedules.upcoming import ComingRuns, Part, Timeline, Unlisted, timelines
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import digest, moment, short, time_tabs
from echomq.helpers.text import cut
from echomq.protocol.limits import listed
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView
from echomq.times.milliseconds import as_ms, format_duration, utc_datetime

_MAX_QUEUES: Final = 100
_PER_PAGE: Final = 20
"""The number of schedules per page. A queue without schedules counts as one."""
_KINDS: Final = {"job": "job", "retry": "retry", "slot": "run", "maybe": "run, if the previous one has finished"}
_WITHOUT_WORKER: Final = "run, if the queue has a worker by then"
_WAITS: Final = {
    "sleep": "the end of its sleep",
    "signal": "the timeout of its wait for a signal",
    "gather": "the next check of its children",
}

_PICTURE: Final = """<div id="clock">
<div class="head" id="controls" data-keep>
<p class="big" id="told"></p>
<fieldset class="pick"><legend class="out">Zoom</legend>
<label><input type="radio" name="zoom" value="900"><b>15 min</b></label>
<label><input type="radio" name="zoom" value="3600"><b>1 h</b></label>
<label><input type="radio" name="zoom" value="21600" checked><b>6 h</b></label>
<label><input type="radio" name="zoom" value="86400"><b>24 h</b></label></fieldset>
<p class="soft hint">Drag the clock to see which jobs would be pending if no worker took any. No job is affected.</p>
</div>
<div id="chart"><svg id="line" role="group" aria-label="Timeline, also listed in the table below" data-keep></svg>
<ul id="rows">{}</ul></div>
<ul class="legend"><li class="dot solid">Scheduled job</li><li class="dot">Retry</li>
<li class="solid">Run of a schedule</li><li>Run that may not be created</li></ul>
<div class="beside" id="facts" data-keep>
<section><h2 id="which">Next job due</h2><dl class="typed">
<dt>Job</dt><dd id="mark-job"></dd><dt>Due</dt><dd id="mark-due"></dd>
<dt>Time set by</dt><dd id="mark-by"></dd><dt>Id</dt><dd><a id="mark-id"></a></dd></dl></section>
<details id="pricing"><summary>How a new job&rsquo;s due time is set</summary>
<label><span>Delay: <b id="delay-says"></b></span><input type="range" id="delay" min="0" max="13" value="5"></label>
<label><span>Suppose that the caller&rsquo;s clock is <b id="off-says"></b></span>
<input type="range" id="off" min="-30" max="30" value="0"></label>
<dl><dt><code>after</code></dt><dd><b id="good"></b><small>the server&rsquo;s time + delay</small></dd>
<dt><code>at</code></dt><dd><b id="other"></b> <span id="gap"></span>
<small>the caller&rsquo;s time + delay, sent as a timestamp</small></dd>
<dt>Score</dt><dd><span id="mark-score"></span>
<small>the selected job&rsquo;s sort key on the server</small></dd>
</dl></details></div></div>"""


@dataclass(frozen=True, slots=True)
class _Mark:
    """A job or an upcoming schedule run on the timeline.

    `score` is None for a pending job. A run that has not been created yet has no `id`.
    """

    row: str
    kind: str
    name: str
    created_ms: int
    score: int | None
    clock: str
    in_lane: bool
    priority: int
    id: str = ""


def clock(visit: Visit) -> Page:
    """Render the clock for the selected queue or for all queues, listing those with scheduled work first."""
    queues = sorted(shared_reads.queues(visit), key=lambda queue: not (queue.scheduled or queue.schedules))
    total = sum(queue.schedules or 1 for queue in queues)
    places, pager = page_parts.paged(visit, range(total), _PER_PAGE)
    parts = tuple(_parts(queues, places[0], places[-1] + 1)) if places else ()
    # Build the cache key from the queues' names and schedules only. If it included their job counts, it would change on
    # every refresh of a busy queue, and the cache would never be used.
    key = ("timelines", *((part.queue.name, part.schedules) for part in parts))
    lines = visit.read(key, lambda: timelines(parts))
    body = html(
        '{}<form class="choose" action="{}"><label><span>Queue</span>{}</label><button>Show</button></form>{}{}{}',
        time_tabs(visit, "time"),
        visit.url("time"),
        _queue_field(visit.queue, visit.queues()),
        pager and html('<div class="lead soft">The counts cover only the rows on this page.{}</div>', pager),
        html(_PICTURE, join(row for line in lines for row in _rows(visit, line))),
        _table(visit, lines),
    )
    return Page("Time", body, scripts=("drawing.js", "clock.js"))


def _parts(queues: Sequence[QueueInfo], start: int, end: int) -> Iterator[Part]:
    for queue in queues:
        size = queue.schedules or 1
        if places := range(max(start, 0), min(end, size)):
            yield Part(queue, places)
        start, end = start - size, end - size


def _queue_field(queue: str | None, queues: tuple[str, ...]) -> Html:
    if len(queues) > _MAX_QUEUES:
        return html('<input id="queue" name="queue" value="{}" placeholder="all" data-keep>', queue)
    options = (
        html('<option value="{}"{}>{}</option>', listed(name), html(" selected" if name == queue else ""), short(name))
        for name in sorted({queue or "", *queues} - {""})
    )
    return html('<select id="queue" name="queue" data-keep><option value="">all</option>{}</select>', join(options))


def _row_id(queue: str, schedule: ComingRuns | None = None) -> str:
    return "r" + digest(queue, schedule and (schedule.schedule.kind, schedule.schedule.name))


def _as_json(unlisted: Sequence[Unlisted]) -> str:
    return json.dumps([asdict(item) for item in unlisted])


def _rows(visit: Visit, line: Timeline) -> Iterator[Html]:
    """Yield the row labels of a queue's timeline: first the queue's, then one for each of its schedules."""
    queue = line.queue
    yield html(
        '<li id="{}" class="queue" data-undrawn="{}" data-unlisted="{}">{}<small class="slow">{}</small><b></b></li>',
        _row_id(queue.name),
        max(queue.pending - sum(job.state is State.PENDING for job in line.jobs), 0),
        _as_json(line.unlisted),
        page_parts.queue_link(visit, queue.name),
        "cannot be read" if queue.error else "paused" if queue.paused else None if queue.workers else "no worker",
    )
    for runs in line.schedules:
        info = runs.schedule
        state = "resting" if info.resting else "paused" if info.paused else "ended" if info.over else None
        yield html(
            '<li id="{0}" data-unlisted="{1}" data-next="{2}"{3}>{4}<small class="{5}" title="{6}">{6}</small></li>',
            _row_id(queue.name, runs),
            _as_json(runs.unlisted),
            None if queue.paused else as_ms(info.next_run),
            html("" if runs.most_pending is None else " data-bounded"),
            page_parts.schedule_link(visit, queue.name, info.name),
            "slow" if info.paused else "",
            state or cut(info.text or "unreadable", 100),
        )


def _table(visit: Visit, lines: Sequence[Timeline]) -> Html:
    rows: list[tuple[int, Html]] = []
    for line in lines:
        marks = [
            *map(_job_mark, line.jobs),
            *(mark for runs in line.schedules for mark in _run_marks(runs, line.now_ms)),
        ]
        in_claim_order = sorted(marks, key=lambda mark: (-mark.priority, mark.created_ms, mark.id))
        rows += ((mark.score or 0, _row(visit, line, mark, rank)) for rank, mark in enumerate(in_claim_order))
    partly = any(line.unlisted or any(runs.unlisted for runs in line.schedules) for line in lines)
    return html(
        """<section id="as-table"><details><summary>As a table: {:,} pending, and {}{:,} due within 24 hours</summary>
<table id="marks" data-now="{}">
<thead><tr><th scope="col">Job</th><th scope="col" class="m">Kind</th><th scope="col">Due</th>
<th scope="col" class="m">Queue</th><th scope="col">Time set by</th><th scope="col" class="w">Id</th></tr>
</thead><tbody>{}</tbody></table></details></section>""",
        sum(line.queue.pending for line in lines),
        "the first " if partly else "",
        len(rows) - sum(job.state is State.PENDING for line in lines for job in line.jobs),
        max((line.now_ms for line in lines), default=visit.now_ms),
        join(row for _, row in sorted(rows, key=lambda pair: pair[0])),
    )


def _row(visit: Visit, line: Timeline, mark: _Mark, rank: int) -> Html:
    at_ms = line.now_ms if mark.score is None else max(mark.score, 0)
    link = mark.id and visit.url("job", queue=line.queue.name, id=mark.id)
    return html(
        '<tr data-row="{}" data-at="{}" data-rank="{}" data-kind="{}" data-lane="{}" data-score="{}">'
        '<th scope="row" class="typed">{}</th><td class="m">{}</td><td>{}</td><td class="m typed">{}</td>'
        '<td class="typed">{}</td><td class="w">{}</td></tr>',
        mark.row,
        at_ms,
        rank,
        mark.kind,
        "yes" if mark.in_lane else "",
        -mark.priority if mark.score is None else mark.score,
        mark.name,
        _WITHOUT_WORKER if mark.kind == "maybe" and not line.queue.workers else _KINDS[mark.kind],
        moment(utc_datetime(at_ms)),
        short(line.queue.name),
        mark.clock,
        html('<a id="{0}" href="{1}"><code>{0}</code></a>', mark.id, link) if link else "not created yet",
    )


def _job_mark(job: JobView) -> _Mark:
    return _Mark(
        row=_row_id(job.queue),
        kind="retry" if job.failures and not job.waits else "job",
        name=short(job_name(job)),
        created_ms=job.created_ms or 0,
        score=job.at_ms if job.state is State.SCHEDULED else None,
        clock=_timed_by(job),
        in_lane=bool(job.lane_id),
        priority=job.priority,
        id=job.id,
    )


def _timed_by(job: JobView) -> str:
    if job.state is not State.SCHEDULED:
        return "nothing: the job is already pending"
    if job.waits:
        return _WAITS.get(job.waits.partition(":")[0], "unknown")
    if job.failures:
        return f"server: now + backoff, after attempt {job.attempt}"
    if job.attempts:
        return f"server: now + a delay, after run {job.attempts}"
    envelope = envelope_of(job.payload)
    if isinstance(envelope, Envelope) and type(envelope.at_ms) is int:
        return "caller: sent with a timestamp" if envelope.at_ms == job.at_ms else "rescheduled since it was sent"
    if isinstance(envelope, Envelope) and type(envelope.delay_ms) is int:
        return f"server: sent with a delay of {format_duration(envelope.delay_ms)}"
    return "unknown"


def _run_marks(runs: ComingRuns, now_ms: int) -> Iterator[_Mark]:
    info, row = runs.schedule, _row_id(runs.schedule.queue, runs)
    if (timing := info.definition) is None:
        return
    when = f"every {format_duration(timing.every_ms)}" if timing.every_ms else f"{timing.line} in {timing.tz}"
    for n, due_ms in enumerate(runs.due_ms):
        yield _Mark(
            row=row,
            kind="slot" if runs.most_pending is None or n < runs.most_pending else "maybe",
            name=f"{short(info.job)}, schedule {short(info.name)}",
            created_ms=max(due_ms, now_ms),
            score=due_ms,
            clock=f"server: {cut(when, 100)}{', with jitter' if timing.jitter_ms else ''}",
            in_lane=bool(timing.group),
            priority=timing.priority,
        )
