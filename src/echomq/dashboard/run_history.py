"""Charts and tables of job rates, waiting times and run times for the last hour, day or month."""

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
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.times.milliseconds import MS

STILL_READING: Final = html(
    '<p class="empty" id="reading">Still reading the history, because there are many job names.</p>'
)

_MANY_NAMES: Final = 100
"""With more job names than this, a page does not wait for the history to be read."""
_STEPS: Final = {"hour": "minute", "day": "hour", "month": "day"}
_AGO: Final = {"hour": ("1h ago", "30m ago"), "day": ("24h ago", "12h ago"), "month": ("30d ago", "15d ago")}
_COLUMNS: Final = {
    "Completed": "n",
    "Failed attempts": "n m",
    "Dead": "n m",
    "Per minute": "n w",
    "Mean wait": "n",
    "Longest wait": "n w",
    "Mean run": "n",
    "Longest run": "n w",
}


def read(visit: Visit, queues: tuple[str, ...], period: str, name: str = "") -> Sequence[Summary] | None:
    """Return the history of the queues, or of one job name in them.

    Return None if there are very many job names and their history is still being read.
    """
    ring, wanted = ring_of("period", period), (name,) if name else ()

    def plan() -> Plan[list[Summary]]:
        return (yield from summaries((yield from recorded(queues, wanted)), ring))

    found = () if name else visit.read(("job names", queues), lambda: recorded(queues))
    many = sum(len(entry.names) for entry in found) > _MANY_NAMES
    return (visit.read_if_ready if many else visit.read)(("history", queues, period, name), plan)


def of_queue(visit: Visit, queue: str) -> Html:
    """Render charts of a queue's runs and a table by job name. If the URL has a `name`, chart only that job."""
    period, name = visit.param("period", "hour"), visit.param("name")
    if name:
        return of_job(visit, queue, name, period, link(_here(visit, name=""), "All job names"))
    found = read(visit, (queue,), period)
    by_name = _by_name(visit, found[0]) if found else Html()
    return _section(visit, "Runs", period, found, by_name, None)


def of_job(visit: Visit, queue: str, name: str, period: str, aside: object) -> Html:
    """Render the charts for the runs of one job name."""
    return _section(visit, f"All runs of {short(name)}", period, read(visit, (queue,), period, name), Html(), aside)


def _here(visit: Visit, **changes: str) -> str:
    return visit.here(**changes, page="") + "#runs"


def _section(visit: Visit, title: str, period: str, found: Sequence[Summary] | None, more: Html, aside: object) -> Html:
    periods = ((_here(visit, period=option), f"Last {option}", option == period) for option in _STEPS)
    if found:
        body = _charts(found[0].total, period) + more + _over_time(found[0].total, period)
    else:
        body = STILL_READING if found is None else empty(f"No runs were recorded in the last {period}.")
    return html('<div id="runs">{}</div>', page_parts.section(title, page_parts.tabs("Periods", periods) + body, aside))


def of_all(found: Sequence[Summary]) -> tuple[Html, str]:
    """Chart the last hour's runs, summed over several queues. Return the chart and a text summary of the totals."""
    minutes = zip(*(queue.total.points for queue in found), strict=True)
    summary = _counts(*(queue.total for queue in found))
    return charts.bars([_runs(*points) for points in minutes], _AGO["hour"], f"Runs: {summary}", in_ms=False), summary


def _counts(*points: HistoryPoint) -> str:
    completed, failed = sum(point.completed for point in points), sum(point.failed for point in points)
    return f"{completed:,} completed, {counted(failed, 'failed attempt')}"


def _runs(*points: HistoryPoint) -> Bar:
    tip = f"{_start(points[0])}: {_counts(*points)}"
    return Bar(sum(point.completed for point in points), sum(point.failed for point in points), tip)


def _charts(runs: JobHistory, period: str) -> Html:
    def figure(title: str, summary: str, bars: Sequence[Bar], *, in_ms: bool) -> Html:
        chart = charts.bars(bars, _AGO[period], f"{title}: {summary}", in_ms=in_ms)
        return html("<figure><figcaption>{}<small>{}</small></figcaption>{}</figure>", title, summary, chart)

    def times(title: str, mean_and_max: Callable[[HistoryPoint], tuple[timedelta | None, timedelta | None]]) -> Html:
        def words(point: HistoryPoint) -> str:
            mean, longest = mean_and_max(point)
            return "not measured" if mean is None else f"{duration(mean)} on average, {duration(longest)} at most"

        bars = [
            Bar((mean_and_max(point)[0] or timedelta()) / MS, 0, f"{_start(point)}: {words(point)}")
            for point in runs.points
        ]
        return figure(title, words(runs), bars, in_ms=True)

    return html(
        '<div class="charts">{}{}{}</div>',
        figure(f"Runs per {_STEPS[period]}", _counts(runs), [_runs(point) for point in runs.points], in_ms=False),
        times("Waiting time", lambda point: (point.mean_wait, point.max_wait)),
        times("Run time", lambda point: (point.mean_run, point.max_run)),
    )


def _start(point: HistoryPoint) -> str:
    return f"{point.start:%Y-%m-%d %H:%M} UTC"


def _by_name(visit: Visit, summary: Summary) -> Html:
    busiest = sorted(summary.by_name.items(), key=lambda item: -item[1].completed - item[1].failed)
    shown, pager = page_parts.paged(visit, busiest)
    rows = {name: [link(_here(visit, name=name), short(name)), *_numbers(runs)] for name, runs in shown}
    return page_parts.table("Runs by job name, busiest first", {"Job": "name", **_COLUMNS}, rows) + pager


def _over_time(runs: JobHistory, period: str) -> Html:
    rows = {
        point.start: [page_parts.moment(point.start), *_numbers(point)]
        for point in reversed(runs.points)
        if point.completed or point.failed
    }
    table = page_parts.table("Runs over time", {"From": "name", **_COLUMNS}, rows)
    return html('<details id="over-time"><summary>Show each {} in a table</summary>{}</details>', _STEPS[period], table)


def _numbers(point: HistoryPoint) -> list[object]:
    times = (point.mean_wait, point.max_wait, point.mean_run, point.max_run)
    return [*map(number, (point.completed, point.failed, point.dead)), f"{point.rate * 60:,.1f}", *map(duration, times)]
