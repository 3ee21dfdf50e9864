"""`echomq history`: rates, waiting times and run times by queue and job name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from echomq.cli.searching import name_hint
from echomq.cli.shared import AnyQueue, Fence, Json, Url, WireText, connected, known_queues
from echomq.times.milliseconds import as_ms, format_duration

if TYPE_CHECKING:
    from echomq.app.inspect.history import HistoryPoint

_NUMBERS: Final = (">completed", ">failed", ">died", ">per min", ">wait", ">max wait", ">run", ">max run")
_OPTIONAL_COLUMNS: Final = (">per min", ">max wait", ">max run")


def history(
    queue: AnyQueue = None,
    name: Annotated[
        str | None, typer.Option("--name", metavar="NAME", description="Show the history of the job with this name.")
    ] = None,
    period: Annotated[
        str, typer.Option("--period", metavar="PERIOD", description="The period to show: the last hour, day or month.")
    ] = "hour",
    total: Annotated[bool, typer.Option("--total", description="Show the combined history of all job names.")] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """Show rates, waiting times and run times.

    Prints one line per queue and job name. With --name or --total, prints one line for each minute, hour or day in
    which a job ran. WAIT and RUN are averages, and FAILED counts failed attempts.

    Exit codes: 0 success; 1 server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq history
      echomq history mail --name tasks.send --period day
      echomq history --period month --json
    """
    from echomq.app.inspect import history as reading
    from echomq.app.inspect import values
    from echomq.cli import output

    ring = reading.ring_of("--period", period)
    with connected(url, fence, wire) as conn:
        queues = known_queues(conn, [queue] if queue else [])
        found = conn.run(reading.history(queues, [name] if name else [], ring, total=total))
    if json:
        output.document({"period": period, "history": [values.as_json(series) for series in found]})
    elif not found:
        output.line(f"no runs{f' of {name}' if name else ''} were recorded in the last {period}")
        if name and (hint := name_hint(name)):
            output.warn(hint)
    elif name or total:
        rows = [
            [series.queue, f"{point.start:%Y-%m-%d %H:%M %Z}", *_numbers(point)]
            for series in found
            for point in series.points
            if point.completed or point.failed
        ]
        output.table(("queue", "from", *_NUMBERS), rows, spare=_OPTIONAL_COLUMNS)
    else:
        output.table(
            ("queue", "name", *_NUMBERS),
            [[series.queue, series.name, *_numbers(series)] for series in found],
            spare=_OPTIONAL_COLUMNS,
        )


def _numbers(point: HistoryPoint) -> list[str]:
    times = (point.mean_wait, point.max_wait, point.mean_run, point.max_run)
    return [
        *(f"{count:,}" for count in (point.completed, point.failed, point.dead)),
        f"{point.rate * 60:,.2f}",
        *(format_duration(as_ms(duration)) for duration in times),
    ]
