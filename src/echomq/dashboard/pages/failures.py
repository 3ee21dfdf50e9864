"""Dead jobs and retries, grouped by name and error."""

from __future__ import annotations

from typing import Final

from echomq.app.inspect.failures import FailureInfo, key_of
from echomq.app.inspect.queues import QueueInfo
from echomq.app.inspect.time_range import LAST_HOUR
from echomq.app.inspect.trouble import count_text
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
        '<p class="lead">{} and {} being retried, in {} by name and error.{}</p>',
        counted(sum(each.dead for each in groups), "dead job"),
        count_text(sum(each.retrying for each in groups), at_least=any(each.at_least for each in groups)),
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
            _run_buttons(visit, each, chosen) + _button(visit, "Delete", "remove", each, chosen),
        ]
        for each in shown
    }
    return Page("Failures", lead + form + table("Failures", _COLUMNS, rows, "stack") + pager, growing=growing)


def brief(visit: Visit, most: int) -> Html:
    """Return the largest groups of the last hour, for the overview."""
    chosen, (groups, _, growing) = {"since": "1h"}, shared_reads.failed(visit, LAST_HOUR)
    rows = {
        (each.queue, *key_of(each)): [*_cells(visit, each, chosen), _run_buttons(visit, each, chosen)]
        for each in groups[:most]
    }
    columns = {"Job and error": "name", "Dead": "n", "Retrying": "n m", "Actions": "acts"}
    if not rows:
        return empty("Still reading from the server." if growing else "Nothing has failed in the last hour.")
    return table("Failures", columns, rows, "stack")


def trouble_note(visit: Visit, queue: QueueInfo) -> Html:
    """Return the headline for a queue that is in trouble."""
    why = link(visit.url("failures", queue=queue.name), "See why")
    return page_parts.note(f"Jobs are failing in {short(queue.name)}.", f"{queue.trouble}.", why)


def retrying_in(visit: Visit, queue: QueueInfo) -> Html:
    """Return how many of a queue's jobs are retrying, as a link to them."""
    return _red(queue.failing, visit.url("jobs", state="failing", queue=queue.name), at_least=queue.failing_at_least)


def _red(count: int, url: str, *, at_least: bool) -> Html:
    return html('<span class="bad">{}</span>', link(url, count_text(count, at_least=at_least))) if count else number(0)


def _filter(group: FailureInfo, chosen: dict[str, str]) -> dict[str, object]:
    return {"queue": group.queue, "failure": page_parts.digest(*key_of(group)), **chosen}


def _retrying(group: FailureInfo, chosen: dict[str, str]) -> dict[str, object]:
    """Jobs that are retrying count however long ago they were sent."""
    return {"state": "failing", **_filter(group, chosen | {"since": ""})}


def _cells(visit: Visit, group: FailureInfo, chosen: dict[str, str]) -> list[Html]:
    dead = visit.url("jobs", state="dead", **_filter(group, chosen))
    failing = visit.url("jobs", **_retrying(group, chosen))
    name = link(dead if group.dead else failing, short(group.name))
    queue = page_parts.queue_link(visit, group.queue)
    count = count_text(group.retrying, at_least=group.at_least)
    return [
        html('{} <span class="soft">in {}</span>{}', name, queue, page_parts.below(group.error)),
        html(
            '{}{}<span class="unit"> dead{}</span>',
            number(group.dead),
            "+" if group.dead and group.at_least else None,
            html(', <span class="bad">{} retrying</span>', count) if group.retrying else None,
        ),
        _red(group.retrying, failing, at_least=group.at_least),
    ]


def _run_buttons(visit: Visit, group: FailureInfo, chosen: dict[str, str]) -> Html:
    subject = f"{counted(group.retrying, 'retrying job')} of {short(group.name)}"
    now = page_parts.button(visit, "Run now", subject, "ask", "promote", **_retrying(group, chosen))
    return (now if group.retrying else Html()) + _button(visit, "Run again", "retry", group, chosen)


def _button(visit: Visit, text: str, do: str, group: FailureInfo, chosen: dict[str, str]) -> Html:
    subject = f"{counted(group.dead, 'dead job')} of {short(group.name)}"
    return (
        page_parts.button(visit, text, subject, "ask", do, state="dead", **_filter(group, chosen))
        if group.dead
        else Html()
    )
