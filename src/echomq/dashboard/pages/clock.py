"""The schedule clock: a table of what comes due in a queue, which static/clock.js draws as a line."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Final

from echomq.app.inspect.overview import envelope_of, job_name
from echomq.app.inspect.timeline import ComingRun, Timeline, timeline
from echomq.app.payload.encoding import Envelope
from echomq.dashboard import shared_reads
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import moment, short, time_tabs
from echomq.identity.text import cut
from echomq.identity.times import format_duration, utc_datetime
from echomq.protocol.limits import listed
from echomq.protocol.replies import State
from echomq.protocol.views.job_view import JobView

_MOST_QUEUES: Final = 100
_KINDS: Final = {"job": "job", "retry": "retry", "slot": "occurrence"}

_PICTURE: Final = """<div id="clock" data-keep hidden>
<div class="head">
<p class="big" id="told"></p>
<fieldset class="pick"><legend class="out">Zoom</legend>
<label><input type="radio" name="zoom" value="900"><b>15 min</b></label>
<label><input type="radio" name="zoom" value="3600" checked><b>1 h</b></label>
<label><input type="radio" name="zoom" value="21600"><b>6 h</b></label>
<label><input type="radio" name="zoom" value="86400"><b>24 h</b></label></fieldset>
<p class="soft hint">Pull the clock: what is due by then joins the pending jobs, by priority and age, as if no worker
took any. Nothing is changed. The counts cover the next 24 hours.</p>
</div>
<svg id="line" height="222" role="group" aria-label="Time line; the table below has the same"></svg>
<div class="beside">
<section><h2 id="which">The next to come due</h2><dl class="typed">
<dt>Job</dt><dd id="mark-job"></dd><dt>Due</dt><dd id="mark-due"></dd><dt>Score</dt><dd id="mark-score"></dd>
<dt>Clock</dt><dd id="mark-by"></dd><dt>Id</dt><dd><a id="mark-id"></a></dd></dl></section>
<section><h2>A new job, for later</h2>
<label><span>Delay: <b id="delay-says"></b></span><input type="range" id="delay" min="0" max="13" value="5"></label>
<label><span>If the caller&rsquo;s clock is <b id="off-says"></b></span>
<input type="range" id="off" min="-30" max="30" value="4"></label>
<dl><dt><code>after</code></dt><dd><b id="good"></b><small>the server&rsquo;s now + delay</small></dd>
<dt><code>at</code></dt><dd><b id="other"></b> <span class="slow" id="gap"></span>
<small>the caller&rsquo;s now + delay, sent as a time</small></dd></dl></section>
</div></div>"""


@dataclass(frozen=True, slots=True)
class _Mark:
    """`score` is None once a job is pending. An occurrence has no `id` yet."""

    kind: str
    name: str
    created_ms: int
    score: int | None
    clock: str
    in_lane: bool
    priority: int
    id: str = ""


def clock(visit: Visit) -> Page:
    """Draw the queue in the address, or else the one that has most coming."""
    asked = visit.param("queue") or _most_coming(visit)
    queue = visit.mq.queue_name(asked or visit.mq.default_queue)
    line = visit.read(("timeline", queue), lambda: timeline(queue))
    body = html(
        '{}<form class="choose" action="{}"><label><span>Queue</span>{}</label><button>Show</button></form>{}{}{}',
        time_tabs(visit, "time"),
        visit.url("time"),
        _queue_field(queue, visit.queues()),
        html('<p class="note warn">This queue is paused: jobs come due, but none starts.</p>' if line.paused else ""),
        html(_PICTURE),
        _table(visit, queue, line),
    )
    return Page("Time", body, scripts=("drawing.js", "clock.js"))


def _most_coming(visit: Visit) -> str:
    coming = {each.name: each.scheduled + each.schedules for each in shared_reads.queues(visit) if not each.error}
    return max(coming, key=coming.__getitem__, default="")


def _queue_field(queue: str, queues: tuple[str, ...]) -> Html:
    if len(queues) > _MOST_QUEUES:
        return html('<input id="queue" name="queue" value="{}" data-keep>', queue)
    options = (
        html('<option value="{}"{}>{}</option>', listed(each), html(" selected" if each == queue else ""), short(each))
        for each in sorted({queue, *queues})
    )
    return html('<select id="queue" name="queue" data-keep>{}</select>', join(options))


def _table(visit: Visit, queue: str, line: Timeline) -> Html:
    marks = [*map(_of_job, line.jobs), *(_of_occurrence(each, line.now_ms) for each in line.occurrences)]
    in_claim_order = sorted(marks, key=lambda mark: (-mark.priority, mark.created_ms, mark.id))
    rows = sorted(enumerate(in_claim_order), key=lambda ranked: ranked[1].score or 0)
    pending = sum(mark.score is None for mark in marks)
    return html(
        """<section id="as-table"><details><summary>As a table: {:,} pending, and {}{:,} due within 24 hours</summary>
<table id="marks" data-queue="{}" data-now="{}" data-undrawn="{}" data-unlisted="{}">
<thead><tr><th scope="col">Job</th><th scope="col" class="m">Kind</th><th scope="col">Due</th>
<th scope="col" class="m">Score</th><th scope="col">Which clock made it</th><th scope="col" class="w">Id</th></tr>
</thead><tbody>{}</tbody></table></details></section>""",
        line.pending,
        "the first " if line.unlisted else "",
        len(marks) - pending,
        queue,
        line.now_ms,
        max(line.pending - pending, 0),
        json.dumps([asdict(each) for each in line.unlisted]),
        join(_row(visit, queue, mark, rank, line.now_ms) for rank, mark in rows),
    )


def _row(visit: Visit, queue: str, mark: _Mark, rank: int, now_ms: int) -> Html:
    at_ms = now_ms if mark.score is None else max(mark.score, 0)
    link = visit.url("job", queue=queue, id=mark.id)
    return html(
        '<tr data-at="{}" data-rank="{}" data-kind="{}" data-lane="{}"><th scope="row" class="typed">{}</th>'
        '<td class="m">{}</td><td>{}</td><td class="m"><code>{}</code></td>'
        '<td class="typed">{}</td><td class="w">{}</td></tr>',
        at_ms,
        rank,
        mark.kind,
        "yes" if mark.in_lane else "",
        mark.name,
        _KINDS[mark.kind],
        moment(utc_datetime(at_ms)),
        -mark.priority if mark.score is None else mark.score,
        mark.clock,
        html('<a id="{0}" href="{1}"><code>{0}</code></a>', mark.id, link) if mark.id else "made when it fires",
    )


def _of_job(job: JobView) -> _Mark:
    return _Mark(
        kind="retry" if job.failures else "job",
        name=short(job_name(job)),
        created_ms=job.created_ms or 0,
        score=job.at_ms if job.state is State.SCHEDULED else None,
        clock=_which_clock(job),
        in_lane=bool(job.lane_id),
        priority=job.priority,
        id=job.id,
    )


def _which_clock(job: JobView) -> str:
    if job.state is not State.SCHEDULED:
        return "none: it is pending already"
    if job.attempts:
        return f"server: now + {'backoff' if job.failures else 'a delay'}, after attempt {job.attempts}"
    envelope = envelope_of(job.payload)
    if isinstance(envelope, Envelope) and type(envelope.at_ms) is int:
        return "caller: sent as a time" if envelope.at_ms == job.at_ms else "moved since it was sent"
    if isinstance(envelope, Envelope) and type(envelope.delay_ms) is int:
        return f"server: sent for now + {format_duration(envelope.delay_ms)}"
    return "not known"


def _of_occurrence(run: ComingRun, now_ms: int) -> _Mark:
    timing = run.definition
    when = f"every {format_duration(timing.every_ms)}" if timing.every_ms else f"{timing.line} in {timing.tz}"
    return _Mark(
        kind="slot",
        name=f"{short(run.job)}, schedule {short(run.schedule)}",
        created_ms=max(run.due_ms, now_ms),
        score=run.due_ms,
        clock=f"server: {cut(when, 100)}{', with jitter' if timing.jitter_ms else ''}",
        in_lane=bool(timing.group),
        priority=timing.priority,
    )
