"""Dead jobs and retries, grouped by name and error."""

from __future__ import annotations

from typing import Final

from echomq.app.inspect.failures import FailureInfo, key_of
from echomq.app.inspect.time_range import LAST_HOUR
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.job_filter import chosen_times, time_fields
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import empty, link, number, short, table
from echomq.identity.text import counted

_COLUMNS: Final = {
    "Job and error": "name",
    "Dead": "n",
    "Retrying": "n m",
    "First": "n w",
    "Last": "n m",
    "For example": "w fit",
    "Actions": "acts",
}


def page(visit: Visit) -> Page:
    chosen = {name: visit.param(name) for name in ("error", "since", "until", "tz")}
    groups, only_newest, growing = shared_reads.failed(visit, chosen_times(visit), chosen["error"] or None)
    form = page_parts.filter_form(
        visit,
        page_parts.field(visit, "error", "Type or message of the error", style="wide"),
        page_parts.field(visit, "queue", "Queue", visit.queues()),
        time_fields(visit),
    )
    partly = Html()
    if growing:
        partly = html(' <span id="searching">So far only the newest {:,} of each queue were read.</span>', only_newest)
    elif only_newest:
        everything = link(visit.url("jobs", state="dead", queue=visit.queue, **chosen), "Search all dead jobs")
        partly = html(" Only the newest {:,} of each queue were read. {}", only_newest, everything)
    if not groups:
        nothing = html('<p class="empty">{}</p>', partly or "No failed job was found.")
        return Page("Failures", form + nothing, growing=growing)
    lead = html(
        '<p class="lead">{} and {:,} being retried, in {} by name and error.{}</p>',
        counted(sum(each.dead for each in groups), "dead job"),
        sum(each.retrying for each in groups),
        counted(len(groups), "group"),
        partly,
    )
    shown, pager = page_parts.paged(visit, groups)
    rows = {
        (each.queue, *key_of(each)): [
            *_cells(visit, each, chosen),
            page_parts.relative(visit, each.first_failure),
            page_parts.relative(visit, each.last_failure),
            link(visit.url("job", queue=each.queue, id=each.example), html("<code>{}</code>", each.example)),
            _button(visit, "Run again", "retry", each, chosen) + _button(visit, "Delete", "remove", each, chosen),
        ]
        for each in shown
    }
    return Page("Failures", lead + form + table("Failures", _COLUMNS, rows, "stack") + pager, growing=growing)


def brief(visit: Visit, most: int) -> Html:
    """Return the largest groups of the last hour, for the overview."""
    chosen, (groups, _, growing) = {"since": "1h"}, shared_reads.failed(visit, LAST_HOUR)
    rows = {
        (each.queue, *key_of(each)): [*_cells(visit, each, chosen), _button(visit, "Run again", "retry", each, chosen)]
        for each in groups[:most]
    }
    columns = {"Job and error": "name", "Dead": "n", "Retrying": "n m", "Actions": "acts"}
    if not rows:
        return empty("Still reading from the server." if growing else "Nothing has failed in the last hour.")
    return table("Failures", columns, rows, "stack")


def _filter(group: FailureInfo, chosen: dict[str, str]) -> dict[str, object]:
    return {"queue": group.queue, "failure": page_parts.digest(*key_of(group)), **chosen}


def _cells(visit: Visit, group: FailureInfo, chosen: dict[str, str]) -> list[Html]:
    dead = visit.url("jobs", state="dead", **_filter(group, chosen))
    failing = visit.url("jobs", state="failing", **_filter(group, chosen | {"since": ""}))
    name = link(dead if group.dead else failing, short(group.name))
    queue = page_parts.queue_link(visit, group.queue)
    retrying = f", {group.retrying:,} retrying" if group.retrying else ""
    return [
        html('{} <span class="soft">in {}</span>{}', name, queue, page_parts.below(group.error)),
        html('{}{}<span class="unit"> dead{}</span>', number(group.dead), "+" * group.at_least, retrying),
        number(group.retrying, failing),
    ]


def _button(visit: Visit, text: str, do: str, group: FailureInfo, chosen: dict[str, str]) -> Html:
    subject = f"{counted(group.dead, 'dead job')} of {short(group.name)}"
    return (
        page_parts.button(visit, text, subject, "ask", do, state="dead", **_filter(group, chosen))
        if group.dead
        else Html()
    )
