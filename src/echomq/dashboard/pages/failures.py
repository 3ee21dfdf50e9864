"""Dead jobs and retries, grouped by name and error."""

from __future__ import annotations

from typing import Final

from echomq.app.inspect.failures import FailureInfo
from echomq.dashboard import page_parts, shared_reads
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import empty, link, number, short, table
from echomq.identity.text import counted

_HOUR: Final = 3_600
_PERIODS: Final = {
    None: "any time",
    _HOUR: "the last hour",
    24 * _HOUR: "the last 24 hours",
    168 * _HOUR: "the last 7 days",
}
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
    since, text = visit.number("since"), visit.param("error").casefold()
    read = shared_reads.failed(visit, since)
    groups = [each for each in read if text in each.error.casefold()]
    options = (
        html('<option value="{}"{}>{}</option>', s, " selected" * (s == since), name) for s, name in _PERIODS.items()
    )
    form = page_parts.filter_form(
        visit,
        page_parts.field(visit, "error", "Text in the error", style="wide"),
        html('<label><span>Died</span><select name="since">{}</select></label>', join(options)),
        page_parts.field(visit, "queue", "Queue", visit.queues()),
    )
    partly = (
        f" Only the newest {shared_reads.scan(visit):,} of each queue were read."
        if any(each.at_least for each in read)
        else ""
    )
    if not groups:
        return Page("Failures", form + empty(f"No failed job was found.{partly}"))
    lead = html(
        '<p class="lead">{} and {:,} being retried, in {} by name and error.{}</p>',
        counted(sum(each.dead for each in groups), "dead job"),
        sum(each.retrying for each in groups),
        counted(len(groups), "group"),
        partly,
    )
    shown, pager = page_parts.paged(visit, groups)
    rows = {
        (each.queue, each.name, each.error): [
            *_cells(visit, each, since),
            page_parts.relative(visit, each.first_failure),
            page_parts.relative(visit, each.last_failure),
            link(visit.url("job", queue=each.queue, id=each.example), html("<code>{}</code>", each.example)),
            _button(visit, "Run again", "retry", each, since) + _button(visit, "Delete", "remove", each, since),
        ]
        for each in shown
    }
    return Page("Failures", lead + form + table("Failures", _COLUMNS, rows, "stack") + pager)


def brief(visit: Visit, most: int) -> Html:
    """Return the largest groups of the last hour, for the overview."""
    rows = {
        (each.queue, each.name, each.error): [
            *_cells(visit, each, _HOUR),
            _button(visit, "Run again", "retry", each, _HOUR),
        ]
        for each in shared_reads.failed(visit, _HOUR)[:most]
    }
    columns = {"Job and error": "name", "Dead": "n", "Retrying": "n m", "Actions": "acts"}
    return table("Failures", columns, rows, "stack") if rows else empty("Nothing has failed in the last hour.")


def _filter(group: FailureInfo, since: int | None) -> dict[str, object]:
    return {"queue": group.queue, "failure": page_parts.digest(group.name, group.error), "since": since}


def _cells(visit: Visit, group: FailureInfo, since: int | None) -> list[Html]:
    dead, failing = (visit.url("jobs", state=state, **_filter(group, since)) for state in ("dead", "failing"))
    name = link(dead if group.dead else failing, short(group.name))
    retrying = f", {group.retrying:,} retrying" if group.retrying else ""
    return [
        html('{} <span class="soft">in {}</span>{}', name, short(group.queue), page_parts.below(group.error)),
        html('{}{}<span class="unit"> dead{}</span>', number(group.dead), "+" * group.at_least, retrying),
        number(group.retrying, failing),
    ]


def _button(visit: Visit, text: str, do: str, group: FailureInfo, since: int | None) -> Html:
    subject = f"{counted(group.dead, 'dead job')} of {short(group.name)}"
    return (
        page_parts.button(visit, text, subject, "ask", do, state="dead", **_filter(group, since))
        if group.dead
        else Html()
    )
