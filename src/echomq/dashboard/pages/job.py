"""One job: why it is where it is, its attempts, its arguments and its flow."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from echomq.app.inspect import send_again
from echomq.app.inspect.jobs import JobInfo, described, info_of_details
from echomq.app.inspect.queue_names import queues_with
from echomq.app.inspect.search import Search, places_of
from echomq.dashboard import charts, edit_and_resend, page_parts, shared_reads
from echomq.dashboard.arguments import arguments, masked, result, writer
from echomq.dashboard.job_filter import JobFilter
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import dot, duration, link, moment, section
from echomq.identity.text import counted, cut, cut_to, first_line
from echomq.identity.times import instant
from echomq.protocol.call import Plan
from echomq.protocol.composition import together
from echomq.protocol.limits import MAX_LOG_LINE, MAX_TEXT, listed
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import LONG, Field, JobDetails, details
from echomq.protocol.views.memo_view import recorded

_CHILDREN: Final = 20
_QUEUES: Final = 50
"""In how many of the app's queues a child is looked for."""
_LARGEST: Final = 4 << 20
"""Of a payload or result with more bytes, only the size is shown."""
_FOLDED: Final = 5_000
_STEPS: Final = 100
_RUN_NOW: Final = {"": "Run now", "sleep": "End its sleep now", "signal": "Go on without the signal"}
"""By the kind of its wait. Only its children can end a gather."""


class _Family(NamedTuple):
    parent: JobInfo
    children: list[tuple[JobInfo, Html]]
    total: int
    results: dict[str, bytes]


def page(visit: Visit) -> Page:
    job_id = visit.param("id")
    queue = visit.queue or visit.read(("queue of", job_id), lambda: visit.mq.queue_of(job_id)) or visit.mq.default_queue
    job, seen = visit.read(("job", queue, job_id), lambda: _read(queue, job_id, whole=True))
    if job.state is State.ABSENT:
        gone = page_parts.empty("This job has completed and left nothing, was deleted, or was never sent.")
        return Page(job_id, gone, place="jobs", status=404)
    payload = seen.payload
    log = "\n".join(cut_to(line, MAX_LOG_LINE) for line in seen.logs)
    story = {
        "Arguments": _box("\n".join(arguments(visit, payload)) if payload else ""),
        "Steps": _steps(visit, seen),
        "Failed attempts": _attempts(job),
        "Last error": _box(cut_to(job.error or "", MAX_TEXT)),
        "Result": _box(result(visit, seen.result)),
        "Meta": _box("\n".join(f"{name}={masked(visit, name, value)}" for name, value in (job.meta or {}).items())),
        "Log" if seen.log_lines == len(seen.logs) else "End of the log": _box(log),
    }
    aside = {"Job": _facts(visit, job), "Flow": _flow(visit, job, seen)}
    body = html(
        '<div class="head"><p class="typed">{} {}</p><div class="acts">{}</div></div>'
        '<div class="job typed"><div>{}</div><div>{}</div></div>',
        dot(job.state.value),
        _verdict(visit, job),
        join(_buttons(visit, job, seen)),
        *(join(section(title, each) for title, each in column.items() if each) for column in (story, aside)),
    )
    return Page(page_parts.short(job.name or job.id), body, place="jobs", live=len(body.text) < LONG)


def _read(queue: str, job_id: str, *, whole: bool = False) -> Plan[tuple[JobInfo, JobDetails]]:
    seen: JobDetails = yield details(queue, job_id, logs=100 if whole else 1, children=_CHILDREN)
    if whole and LONG < max(each.size for each in (seen.result, *seen.row.values())) <= _LARGEST:
        seen = yield details(queue, job_id, logs=100, children=_CHILDREN, whole=True)
    return (yield from info_of_details(seen)), seen


def _verdict(visit: Visit, job: JobInfo) -> Html:
    if job.state is State.DEAD:
        tried = f" after {counted(job.attempts, 'attempt')}" if job.attempts else ""
        when = page_parts.relative(visit, job.finished)
        return html('<span class="soft">{}{}:</span> {}', when, tried, cut(first_line(job.error)))
    if job.why:
        return html('<span class="soft">·</span> {}', page_parts.sentence(cut(job.why, 600)))
    when = page_parts.relative(visit, job.finished or job.started)
    if job.state is State.COMPLETED and job.finished and job.started:
        return html('<span class="soft">{}, in {}</span>', when, duration(job.finished - job.started))
    if job.state is State.COMPLETED and job.name is None:
        return html('<span class="soft">Only its result is kept, because the job has no keep_info.</span>')
    return html('<span class="soft">{}{}</span>', "started " if when and not job.finished else "", when)


def _buttons(visit: Visit, job: JobInfo, seen: JobDetails) -> Iterator[Html]:
    if job.state is State.DEAD:
        in_flow = seen.failed.total or (seen.job.parent and not seen.may_fail)  # then it may take others along
        yield page_parts.job_button(visit, "Run again", "ask" if in_flow else "act", "retry", job)
    if send_again.why_not(seen) is None:
        yield page_parts.job_button(visit, "Send again", "ask", "resend", job)
    if job.state in (State.DEAD, State.COMPLETED) and edit_and_resend.editable(visit, seen):
        yield page_parts.button(visit, "Run a changed copy", job.name, "ask", "copy", queue=job.queue, id=job.id)
    if job.state is State.SCHEDULED and (text := _RUN_NOW.get((seen.job.waits or "").partition(":")[0])):
        yield page_parts.job_button(visit, text, "ask" if seen.job.waits else "act", "promote", job)
    if job.state not in (State.DEAD, State.COMPLETED):
        yield page_parts.job_button(visit, "Cancel", "ask", "cancel", job)
    if job.state not in (State.ACTIVE, State.COMPLETED):
        yield page_parts.job_button(visit, "Delete", "ask", "remove", job)


def _box(text: str) -> Html:
    if len(text) <= _FOLDED:
        return html('<pre class="box">{}</pre>', text) if text else Html()
    return html(
        '<pre class="box">{}</pre><details><summary>All {:,} characters</summary><pre class="box">{}</pre></details>',
        cut(text, 500),
        len(text),
        text,
    )


def _steps(visit: Visit, seen: JobDetails) -> Html:
    entries = visit.read(("steps", seen.job.queue, seen.job.id, len(seen.memo_fields)), lambda: recorded(seen))
    values, shown = writer(visit), entries[-_STEPS:]
    items = [
        html(
            '<li class="done"><b>{}</b> <span class="soft">{}, {}</span><div>{}</div></li>',
            each.name,
            each.kind,
            moment(instant(each.at_ms)),
            html("<code>{}</code>", cut(values.result(Field(len(each.value), each.value[:LONG]), each.name), 600))
            if each.is_users
            else html('<span class="soft">{}</span>', each.remark),
        )
        for each in shown
    ]
    if earlier := len(entries) - len(shown):
        items.insert(0, html('<li class="wait">{:,} earlier: <code>echomq job</code> lists all</li>', earlier))
    return html('<ol class="steps">{}</ol>', join(items)) if items else Html()


def _attempts(job: JobInfo) -> Html:
    runs = job.failed_attempts or ()
    left_out = (job.failures or 0) + (job.stalled or 0) - len(runs)
    items: list[Html] = []
    for at, run in enumerate(runs):
        if at == 1 and left_out > 0:
            items.append(html('<li class="wait">{} not kept</li>', counted(left_out, "attempt")))
        elif at and run.started and (before := runs[at - 1].finished):
            items.append(html('<li class="wait">waited {}</li>', duration(run.started - before)))
        where = f" on {page_parts.short(run.worker)}" if run.worker else ""
        took = f", failed after {duration(run.finished - run.started)}" if run.started and run.finished else ""
        items.append(
            html(
                '<li><b>Attempt {}</b> <span class="soft">{}{}</span><div>{}</div></li>',
                at + 1 + (max(left_out, 0) if at else 0),
                moment(run.started or run.finished),
                where + took,
                cut(run.error, 600),
            )
        )
    line = charts.attempts([(run.started or run.finished, run.finished) for run in runs if run.finished])
    return html('{}<ol class="steps">{}</ol>', line, join(items)) if items else Html()


def _facts(visit: Visit, job: JobInfo) -> Html:
    facts: dict[str, object] = {
        "Id": html("<code>{}</code>", job.id),
        "Own id": job.own_id and html("<code>{}</code>", job.own_id),
        "Name": job.name and job.name != page_parts.short(job.name) and _box(listed(job.name)),
        "Queue": link(visit.url("queue-info", queue=job.queue), listed(job.queue)),
        "Lane": job.lane and link(visit.url("lanes", queue=job.queue, lane=job.lane), listed(job.lane)),
        "Priority": str(job.priority) if job.priority else None,
        "Sent": moment(job.enqueued),
        "Due": moment(job.due),
        "Started": moment(job.started),
        "Ended": moment(job.finished),
        "Worker": job.worker,
        "Progress": cut(job.progress, 600) if isinstance(job.progress, str) else page_parts.progress(job),
        "Attempts": job.attempts,
        "Backoff": job.name in visit.mq.jobs and link(visit.url("backoff", job=job.name), "See its curve"),
    }
    return html("<dl>{}</dl>", join(html("<dt>{}</dt><dd>{}</dd>", *fact) for fact in facts.items() if fact[1]))


def _flow(visit: Visit, job: JobInfo, seen: JobDetails) -> Html:
    """Draw the job among its siblings, and above its children."""

    def name(each: JobInfo) -> Html:
        if each.id == job.id:
            return html("<b>{}</b>", page_parts.short(job.name))
        return (
            link(visit.url("job", id=each.id), each.id)
            if each.state is State.ABSENT
            else page_parts.job_link(visit, each)
        )

    def gave(stored: bytes | None) -> Html:
        text = stored and ("(long)" if len(stored) >= LONG else result(visit, Field(len(stored), stored)))
        return html("<small>returned <code>{}</code></small>", cut(text, 80)) if text else Html()

    def tree(queue: str, parent_id: str) -> Html:
        parent, children, total, results = visit.read(
            ("family", queue, parent_id, job.queue), lambda: _family(queue, parent_id, job.queue, visit.mq.scope()[1])
        )
        items = [html("<li>{} {}{}</li>", name(child), state, gave(results.get(child.id))) for child, state in children]
        if total > len(items):
            rest = link(visit.url("jobs", parent=parent_id), "find the unfinished")
            items.append(html("<li>{:,} more: {}</li>", total - len(items), rest))
        return html(
            '<p class="tree">{} {}</p><ul class="tree">{}</ul>', name(parent), dot(parent.state.value), join(items)
        )

    parent, queue = seen.job.parent, seen.job.parent_queue or job.queue
    above = tree(queue, parent) if parent and queue.startswith(visit.mq.scope()[0]) else Html()
    return above + (tree(job.queue, job.id) if _child_count(seen) else Html())


def _child_count(seen: JobDetails) -> int:
    """A child that failed its parent still counts as outstanding."""
    return max(seen.outstanding or 0, seen.failed.total) + seen.processed.total + seen.ignored.total


def _family(queue: str, parent_id: str, near: str, own: Sequence[str]) -> Plan[_Family]:
    """A parent records only the children that have ended, and not their queues.

    Those are looked for in the app's `own` queues too. The others take a search: of its queue, and of `near`.
    """

    def ended_child(child: str) -> Plan[JobInfo]:
        found = yield from queues_with(child, list(dict.fromkeys([queue, near, *own[:_QUEUES]])))
        return (yield from _read(next(iter(found), queue), child))[0]

    parent, seen = yield from _read(queue, parent_id)
    kinds = (
        (seen.failed, dot("dead")),
        (seen.ignored, dot("dead", "dead, but may fail")),
        (seen.processed, dot("completed")),
    )
    ended = {child: state for kind, state in kinds for child in sorted(kind.some)[:_CHILDREN]}
    children = {job.id: (job, ended[job.id]) for job in (yield from together(map(ended_child, ended)))}
    unfinished = JobFilter((*places_of([]), "awaiting_children"), parent=parent_id)
    for each in {queue, near} if seen.outstanding else ():
        found = yield from Search([each], unfinished).take(_CHILDREN, shared_reads.SCAN)
        children = {job.id: (job, dot(job.state.value)) for job in (yield from described(found))} | children
    return _Family(parent, [children[each] for each in sorted(children)], _child_count(seen), seen.processed.some)
