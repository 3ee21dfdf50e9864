"""`echomq waits`: count waiting jobs by the signal, sleep or gather that they wait for."""

from __future__ import annotations

from typing import Annotated, Final

import typer

from echomq.cli.shared import AnyQueue, Fence, Json, Url, WireText, connected, integer, known_queues
from echomq.helpers.text import counted

HEADINGS: Final = ("queue", "name", "waits for", ">jobs")


def waits(
    queue: AnyQueue = None,
    limit: Annotated[
        int, typer.Option("--most", "-n", metavar="N", parser=integer(1), description="List at most N groups of jobs.")
    ] = 20,
    scan: Annotated[
        int,
        typer.Option(
            "--scan", metavar="N", parser=integer(1), description="Examine at most N scheduled jobs per queue."
        ),
    ] = 10_000,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """Count jobs by what they wait for.

    Counts the jobs that are sleeping, waiting for a signal, or waiting for their children in a gather, largest group
    first. To list the jobs in a group, pass its WAITS FOR value to echomq jobs --waits-for.

    Exit codes: 0 success; 1 server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq waits
      echomq waits mail --json
    """
    from echomq.app.inspect import values
    from echomq.app.inspect import waits as reading
    from echomq.cli import output

    with connected(url, fence, wire) as conn:
        found, unfinished = conn.run(reading.waits(known_queues(conn, [queue] if queue else []), scan))
    warnings = [
        f"queue {name} has more than {scan:,} scheduled jobs, so the counts are incomplete: increase --scan"
        for name in unfinished
    ]
    shown = found[:limit]
    if json:
        output.document({"total": len(found), "waits": [values.as_json(wait) for wait in shown], "warnings": warnings})
        return
    if shown:
        rows = [
            [wait.queue, wait.name or "-", wait.waits_for, f"{wait.count:,}{'+' * wait.at_least}"] for wait in shown
        ]
        output.table(HEADINGS, rows)
    kinds = (f"{kind}: {counted(names.total(), 'job')}" for kind, names in reading.by_kind(found).items())
    output.line("; ".join([f"listed {len(shown):,} of {counted(len(found), 'wait')}", *kinds]))
    for warning in warnings:
        output.warn(warning)
