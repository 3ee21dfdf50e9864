"""HTML components that several pages share: tables, buttons, filters and times."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from hashlib import blake2s
from typing import Final, TypeVar
from urllib.parse import urlencode

from echomq.app.inspect.jobs import JobInfo
from echomq.app.inspect.operator_actions.actions import FoundJob
from echomq.app.inspect.queues import QueueInfo
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.helpers.text import cut
from echomq.protocol.views.job_view import JobView
from echomq.times.milliseconds import MS, format_duration

T = TypeVar("T")

ROWS: Final = 50

_PART_OF_A_NAME: Final = re.compile(r"(?<=[._:/])(?=[^\W\d_])")
_JOB_ID: Final = re.compile(r"\b(JOB[0-9A-Za-z]{11})\b")


def digest(*values: object) -> str:
    """Return a short hash of the values, for use in ids and URLs."""
    return blake2s(ascii(values).encode(), digest_size=10).hexdigest()


def short(name: str | None) -> str:
    return cut(name or "(no name)", 60)


def sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."


def wrapping(name: str) -> Html:
    """Let a name such as `shop.reports.nightly` wrap between its parts, rather than within one."""
    return join(_PART_OF_A_NAME.split(name), "<wbr>")


def link(url: str, text: object) -> Html:
    return html('<a href="{}">{}</a>', url, wrapping(text) if isinstance(text, str) else text)


def queue_link(visit: Visit, queue: str) -> Html:
    return link(visit.url("queue-info", queue=queue), short(queue))


def schedule_link(visit: Visit, queue: str, name: str) -> Html:
    return link(visit.url("schedule-info", queue=queue, name=name), short(name))


def job_link(visit: Visit, job: JobInfo) -> Html:
    return link(visit.url("job", queue=job.queue, id=job.id), short(job.name or job.id))


def with_job_links(visit: Visit, queue: str, text: str, ids: Container[str]) -> Html:
    """Turn each of `ids` that occurs in `text` into a link to that job in `queue`."""
    parts = _JOB_ID.split(text)
    return join(link(visit.url("job", queue=queue, id=part), part) if part in ids else part for part in parts)


def number(count: int, url: str = "") -> Html:
    if not count:
        return html('<span class="soft">0</span>')
    return link(url, f"{count:,}") if url else html("{:,}", count)


def below(text: str | None, tone: str = "") -> Html:
    """Return a line of small explanatory text to show below a table cell's value."""
    return html('<small class="typed {}">{}</small>', tone, cut(text)) if text else Html()


def dot(state: str, text: object = None) -> Html:
    return html('<span class="is {}">{}</span>', state, text or state.replace("_", " "))


def note(headline: str, rest: object = None, more: object = None, *, bad: bool = True) -> Html:
    box, tone = ("note", "bad") if bad else ("note warn", "slow")
    return html(
        '<p class="{}"><span class="typed"><b class="{}">{}</b> {}</span> {}</p>', box, tone, headline, rest, more
    )


def empty(text: str, code: str = "") -> Html:
    """Return the message for an empty section, optionally with example code that would populate it."""
    return html('<p class="empty typed">{}</p>{}', text, code and html('<pre class="box">{}</pre>', code))


def section(title: str, body: Html, aside: object = None) -> Html:
    return html('<section><div class="head"><h2>{}</h2><small>{}</small></div>{}</section>', title, aside, body)


def duration(span: timedelta | None) -> str:
    return "" if span is None else format_duration(span // MS)


def oldest(queue: QueueInfo) -> str:
    """Return how long a queue's oldest pending job has been due, including jobs that a pause or limit holds back."""
    return duration(max((age for age in (queue.oldest_age, queue.held_age) if age is not None), default=None))


def moment(at: datetime | None) -> Html:
    """Render an absolute time in UTC. JavaScript adds the time in the browser's zone."""
    if at is None:
        return Html()
    at = at.astimezone(UTC)
    return html('<time data-local datetime="{}">{} UTC</time>', at.isoformat(), f"{at:%Y-%m-%d %H:%M:%S}")


def relative(visit: Visit, at: datetime | None) -> Html:
    """Return a time as "2m ago" or "in 2m"."""
    if at is None:
        return Html()
    ms = int(at.timestamp() * 1_000) - visit.now_ms
    span = format_duration(abs(ms) - abs(ms) % (1_000 if abs(ms) < 600_000 else 60_000))
    text = "just now" if abs(ms) < 1_000 else f"in {span}" if ms > 0 else f"{span} ago"
    return html('<time datetime="{}" title="{} UTC">{}</time>', at.isoformat(), f"{at:%Y-%m-%d %H:%M:%S}", text)


def table(caption: str, columns: Mapping[str, str], rows: Mapping[T, Sequence[object]], style: str = "") -> Html:
    """Render a table. `columns` maps headings to CSS classes, and the class "name" marks the row header.

    The keys of `rows` become element ids, which let a live refresh match old rows to new ones.
    """

    def cell(kind: str, value: object) -> Html:
        if kind == "name":
            return html('<th scope="row" class="typed">{}</th>', value)
        return html('<td class="{}">{}</td>', kind, value)

    heads = (
        html(
            '<th scope="col" class="{}"><span class="{}">{}</span></th>',
            kind,
            "out" * (kind == "acts" or name == "Select"),
            join(name.splitlines(), " <br>"),
        )
        for name, kind in columns.items()
    )
    lines = (
        html('<tr id="r{}">{}</tr>\n', digest(caption, key), join(map(cell, columns.values(), cells, strict=False)))
        for key, cells in rows.items()
    )
    return html(
        '<table class="{}"><caption class="out">{}</caption><thead><tr>{}</tr></thead><tbody>{}</tbody></table>',
        style,
        caption,
        join(heads),
        join(lines),
    )


def paged(visit: Visit, items: Sequence[T], size: int = ROWS) -> tuple[Sequence[T], Html]:
    """Return the items on the page that the `page` parameter selects, and links to the neighbouring pages."""
    if len(items) <= size:
        return items, Html()
    last = -(-len(items) // size)
    at = min(visit.number("page") or 1, last)
    start, end = (at - 1) * size, min(at * size, len(items))
    links = (
        link(visit.here(page=page), text)
        for page, text in ((at - 1, "Previous"), (at + 1, "Next"))
        if 1 <= page <= last
    )
    return items[start:end], html(
        '<p class="pager">{:,} to {:,} of {:,} {}</p>', start + 1, end, len(items), join(links)
    )


def tabs(label: str, entries: Iterable[tuple[str, object, bool]]) -> Html:
    """Render tabs from (URL, label, is current) tuples."""
    links = (
        html('<a href="{}"{}>{}</a>', url, html(' aria-current="true"' if on else ""), text)
        for url, text, on in entries
    )
    return html('<nav class="tabs typed" aria-label="{}">{}</nav>', label, join(links))


def time_tabs(visit: Visit, here: str) -> Html:
    """Return the tabs that switch between the schedule clock and the backoff curve."""
    pictures = {"time": "Schedule clock", "backoff": "Backoff curve"}
    return tabs("Charts", ((visit.url(path), name, path == here) for path, name in pictures.items()))


def hidden(fields: Iterable[tuple[str, object]]) -> Html:
    """Render hidden fields from their names and values."""
    return join(html('<input type="hidden" name="{}" value="{}">', *pair) for pair in fields)


def action_url(visit: Visit, path: str, do: str, /, **what: object) -> str:
    """Return the URL of a question (`path` is "ask") or an action ("act"), which then returns to this page."""
    back = f"{visit.path}?{urlencode(visit.params(), errors='replace')}"
    return visit.url(path, do=do, **what, back=back)


def button(visit: Visit, text: str, subject: str | None, path: str, do: str, /, **what: object) -> Html:
    """Return a button that posts to `action_url`, or nothing if the visitor has read-only access."""
    if not visit.request.may_write:
        return Html()
    return html(
        '<form method="post" action="{0}"><button aria-label="{1}: {2}">{1}</button></form>',
        action_url(visit, path, do, **what),
        text,
        short(subject),
    )


def pause_button(visit: Visit, kind: str, subject: str, /, *, paused: bool, **what: object) -> Html:
    verb = "resume" if paused else "pause"
    return button(visit, verb.capitalize(), subject, "act", f"{verb}-{kind}", **what)


def job_button(visit: Visit, text: str, path: str, do: str, job: JobInfo) -> Html:
    return button(visit, text, job.name, path, do, job=job_key(job))


def job_key(job: JobInfo | JobView | FoundJob) -> str:
    """Return the string that identifies a job in a form, as the page shows it: its state, queue, id and claims."""
    return f"{job.state.value} {job.queue} {job.id} {job.attempts or 0}"


def progress(job: JobInfo) -> Html:
    """Render a job's progress.

    A number from 0 to 1 is drawn as a fraction, and a larger number up to 100 as a percentage. Any other value is shown
    as text.
    """
    value = job.progress
    if not isinstance(value, (int, float)) or not 0 <= value <= 100:
        return below(None if value is None else str(value))
    whole, text = (1, f"{int(round(value * 100, 6))}%") if value <= 1 else (100, f"{value:.3g}")
    return html(
        '<small class="progress"><progress aria-label="Progress" value="{:f}" max="{}"></progress> {}</small>',
        value,
        whole,
        text,
    )
