"""Rates, waiting times and run times over an hour, a day or a month: the reading, its charts and its tables."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Final

from echomq.app.inspect.history import HistoryPoint, JobHistory, Summary, recorded, ring_of, summaries
from echomq.dashboard import charts, page_parts
from echomq.dashboard.charts import Bar
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import duration, empty, link, number, short
from echomq.identity.text import counted
from echomq.identity.times import MS
from echomq.protocol.call import Plan

STILL_READING: Final = html('<p class="empty" id="reading">Still reading the history of many job names.</p>')

_MANY_NAMES: Final = 100
"""A page does not wait for the history of more."""
_STEPS: Final = {"hour": "minute", "day": "hour", "month": "day"}
_AGO: Final = {"hour": ("1h ago", "30m ago"), "day": ("24h ago", "12h ago"), "month": ("30d ago", "15d ago")}
_COLUMNS: Final = {
    "Completed": "n",
    "Failed attempts": "n m",
    "Dead": "n m",
    "Per minute": "n w",
    "Wait": "n",
    "Longest wait": "n w",
    "Run": "n",
    "Longest run": "n w",
}


def read(visit: Visit, queues: tuple[str, ...], period: str, name: str = "") -> Sequence[Summary] | None:
    """Return the history of queues, or of one job name in them. None while that of very many names is being read."""
    ring, wanted = ring_of("period", period), (name,) if name else ()

    def plan() -> Plan[list[Summary]]:
        return (yield from summaries((yield from recorded(queues, wanted)), ring))

    found = () if name else visit.read(("job names", queues), lambda: recorded(queues))
    many = sum(len(each.names) for each in found) > _MANY_NAMES
    return (visit.read_if_ready if many else visit.read)(("history", queues, period, name), plan)


def of_queue(visit: Visit, queue: str) -> Html:
    """Draw all of a queue's runs and list them by job name, or draw those of the name in the address."""
    period, name = visit.param("period", "hour"), visit.param("name")
    if name:
        return of_job(visit, queue, name, period, link(_here(visit, name=""), "All job names"))
    found = read(visit, (queue,), period)
    by_name = _by_name(visit, found[0]) if found else Html()
    return _section(visit, "Runs", period, found, by_name, None)


def of_job(visit: Visit, queue: str, name: str, period: str, aside: object) -> Html:
    """Draw the runs of one job name."""
    return _section(visit, f"All runs of {short(name)}", period, read(visit, (queue,), period, name), Html(), aside)


def _here(visit: Visit, **changes: str) -> str:
    return visit.here(**changes, page="") + "#runs"


def _section(visit: Visit, title: str, period: str, found: Sequence[Summary] | None, more: Html, aside: object) -> Html:
    periods = ((_here(visit, period=each), f"Last {each}", each == period) for each in _STEPS)
    if found:
        body = _charts(found[0].total, period) + more + _over_time(found[0].total, period)
    else:
        body = STILL_READING if found is None else empty(f"No run was recorded in the last {period}.")
    return html('<div id="runs">{}</div>', page_parts.section(title, page_parts.tabs("Periods", periods) + body, aside))


def of_all(found: Sequence[Summary]) -> tuple[Html, str]:
    """Draw the last hour's runs of several queues together. Return the chart, and its sum in words."""
    minutes = zip(*(each.total.points for each in found), strict=True)
    summary = _counts(*(each.total for each in found))
    return charts.bars([_runs(*each) for each in minutes], _AGO["hour"], f"Runs: {summary}", in_ms=False), summary


def _counts(*points: HistoryPoint) -> str:
    completed, failed = sum(each.completed for each in points), sum(each.failed for each in points)
    return f"{completed:,} completed, {counted(failed, 'failed attempt')}"


def _runs(*points: HistoryPoint) -> Bar:
    tip = f"{_start(points[0])}: {_counts(*points)}"
    return Bar(sum(each.completed for each in points), sum(each.failed for each in points), tip)


def _charts(runs: JobHistory, period: str) -> Html:
    def figure(title: str, summary: str, bars: Sequence[Bar], *, in_ms: bool) -> Html:
        chart = charts.bars(bars, _AGO[period], f"{title}: {summary}", in_ms=in_ms)
        return html("<figure><figcaption>{}<small>{}</small></figcaption>{}</figure>", title, summary, chart)

    def times(title: str, of: Callable[[HistoryPoint], tuple[timedelta | None, timedelta | None]]) -> Html:
        def words(point: HistoryPoint) -> str:
            mean, most = of(point)
            return "not measured" if mean is None else f"{duration(mean)} on average, {duration(most)} at most"

        bars = [Bar((of(each)[0] or timedelta()) / MS, 0, f"{_start(each)}: {words(each)}") for each in runs.points]
        return figure(title, words(runs), bars, in_ms=True)

    return html(
        '<div class="charts">{}{}{}</div>',
        figure(f"Runs per {_STEPS[period]}", _counts(runs), [_runs(each) for each in runs.points], in_ms=False),
        times("Waiting time", lambda each: (each.mean_wait, each.max_wait)),
        times("Run time", lambda each: (each.mean_run, each.max_run)),
    )


def _start(point: HistoryPoint) -> str:
    return f"{point.start:%Y-%m-%d %H:%M} UTC"


def _by_name(visit: Visit, summary: Summary) -> Html:
    busiest = sorted(summary.by_name.items(), key=lambda each: -each[1].completed - each[1].failed)
    shown, pager = page_parts.paged(visit, busiest)
    rows = {name: [link(_here(visit, name=name), short(name)), *_numbers(each)] for name, each in shown}
    return page_parts.table("Runs by job name, the most first", {"Job": "name", **_COLUMNS}, rows) + pager


def _over_time(runs: JobHistory, period: str) -> Html:
    rows = {
        each.start: [page_parts.moment(each.start), *_numbers(each)]
        for each in reversed(runs.points)
        if each.completed or each.failed
    }
    table = page_parts.table("Runs over time", {"From": "name", **_COLUMNS}, rows)
    return html('<details id="over-time"><summary>Each {} as a table</summary>{}</details>', _STEPS[period], table)


def _numbers(point: HistoryPoint) -> list[object]:
    times = (point.mean_wait, point.max_wait, point.mean_run, point.max_run)
    return [*map(number, (point.completed, point.failed, point.dead)), f"{point.rate * 60:,.2f}", *map(duration, times)]
