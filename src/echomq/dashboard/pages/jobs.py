"""A list of jobs, with its filter in the address, and actions on the picked ones or on all that match."""

from __future__ import annotations

from typing import Final, NamedTuple

from echomq.app.inspect.jobs import JobInfo, described
from echomq.app.inspect.search import Search
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.arguments import arguments
from echomq.dashboard.job_filter import FIELDS, job_filter
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import below, field, link, short
from echomq.identity.text import counted, cut, first_line
from echomq.protocol.call import Plan
from echomq.protocol.limits import listed
from echomq.protocol.replies import State
from echomq.protocol.views.job_details import Field
from echomq.protocol.views.job_view import LONG

_COUNTED: Final = {
    "pending": "Pending",
    "active": "Active",
    "scheduled": "Scheduled",
    "failing": "Retrying",
    "dead": "Dead",
    "awaiting_children": "Awaiting children",
}
_BUTTONS: Final = {
    "retry": ("Run", " again"),
    "promote": ("Run", " now"),
    "cancel": ("Cancel", ""),
    "remove": ("Delete", ""),
}
_ACTIONS: Final = {
    "": ("retry", "cancel", "remove"),
    "dead": ("retry", "remove"),
    "active": ("cancel",),
    "scheduled": ("promote", "cancel", "remove"),
    "failing": ("promote", "cancel", "remove"),
}
_COLUMNS: Final = {"Job": "name", "Queue": "w label", "Lane": "w label", "Attempts": "n m", "State": "n", "Id": "w fit"}


class _Listing(NamedTuple):
    jobs: list[tuple[JobInfo, Field]]
    next: str | None
    looked_at: int


def page(visit: Visit) -> Page:
    query, after, queues = job_filter(visit), visit.param("after") or None, visit.chosen_queues()
    found = visit.read(("jobs", visit.queue, query, after), lambda: _read(Search(queues, query, after)))
    searched = ("error", "Text in the error") if visit.mask else ("text", "Text in id, arguments or error")
    body = _tabs(visit) + page_parts.filter_form(
        visit,
        field(visit, *searched, style="wide"),
        field(visit, "queue", "Queue", visit.queues()),
        field(visit, "name", "Job name", sorted(visit.mq.jobs)),
        field(visit, "lane", "Lane"),
        keep=("state", "failure", "since", "parent"),
    )
    if query.failure or query.parent:
        only = "one group of failures" if query.failure else f"the children of {short(query.parent)}"
        everything = link(visit.here(failure="", since="", parent="", after=""), "Show the others too")
        body += html('<p class="lead soft typed">Only {}. {}</p>', only, everything)
    if (text := visit.param(searched[0])).startswith("JOB") and text.isalnum():
        body += html('<p class="lead">{}</p>', link(visit.url("job", id=text), "Open the job with this id"))
    skip = 0 if visit.request.may_write else 1
    columns = dict([("Pick", "fit"), *_COLUMNS.items()][skip:])
    rows = {(job.queue, job.id): _row(visit, job, payload)[skip:] for job, payload in found.jobs}
    nothing = f"No match among {counted(found.looked_at, 'job')}." if found.looked_at else "There is no such job."
    listing = page_parts.table("Jobs", columns, rows) if rows else page_parts.empty(nothing)
    bar = _bar(visit, found) if rows or found.next or after else None
    return Page("Jobs", body + html('<form id="jobs" class="pickable" method="post">{}{}</form>', listing, bar))


def _read(search: Search) -> Plan[_Listing]:
    found = yield from search.take(page_parts.ROWS, shared_reads.SCAN)
    payloads = (Field(job.payload_bytes, job.payload[:LONG]) for job in found)
    return _Listing(list(zip((yield from described(found)), payloads, strict=True)), search.next, search.looked_at)


def _tabs(visit: Visit) -> Html:
    queues = shared_reads.queues(visit)
    counts = {
        state: html("{} <small>{:,}</small>", name, sum(getattr(each, state) for each in queues))
        for state, name in _COUNTED.items()
    }
    names = {"": html("All"), **counts}
    return page_parts.tabs(
        "States",
        ((visit.here(state=state, after=""), name, state == visit.param("state")) for state, name in names.items()),
    )


def _row(visit: Visit, job: JobInfo, payload: Field) -> list[object]:
    reasons = below(first_line(job.error)) + below(
        job.why or (job.worker and not job.error and f"on {job.worker}") or None
    )
    return [
        html(
            '<input type="checkbox" name="job" value="{}" aria-label="Pick {}">',
            listed(page_parts.job_key(job)),
            job.id,
        ),
        html(
            '{} <code class="soft">{}</code>{}',
            page_parts.job_link(visit, job),
            cut(", ".join(arguments(visit, payload)), 120),
            reasons,
        ),
        page_parts.queue_link(visit, job.queue),
        job.lane and short(job.lane),
        page_parts.number(job.attempts or 0),
        html(
            "{}<small>{}</small>{}",
            page_parts.dot(job.state.value),
            page_parts.relative(visit, job.finished or job.due or job.started or job.enqueued),
            page_parts.progress(job) if job.state is State.ACTIVE else None,
        ),
        html('<code class="soft">{}</code>', short(job.id)),
    ]


def _bar(visit: Visit, found: _Listing) -> Html:
    def buttons(which: Html, **what: object) -> Html:
        offered = _ACTIONS.get(visit.param("state"), ("cancel", "remove")) if visit.request.may_write else ()
        return join(
            html(
                '<button formaction="{0}">{2} {1}{3}</button>',
                page_parts.action_url(visit, "ask", do, **what),
                which,
                *_BUTTONS[do],
            )
            for do in offered
        )

    return html(
        '<div class="bulk"><span class="all pager">{} shown {}{}</span><span class="some"><b class="picked"></b> picked'
        '</span><span class="acts all">{}</span><span class="acts some">{}</span></div>',
        counted(len(found.jobs), "job"),
        visit.param("after") and link(visit.here(after=""), "First"),
        found.next
        and link(visit.here(after=found.next), "Next" if len(found.jobs) == page_parts.ROWS else "Look further"),
        buttons(html("all"), **{name: visit.param(name) for name in FIELDS}),
        buttons(html("picked"), picked=1),
    )
