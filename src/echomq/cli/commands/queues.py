"""`echomq queues` and `echomq stats`: list a server's queues and show their counts."""

from __future__ import annotations

from typing import Annotated

import typer

from echomq.cli.shared import Exact, Fence, Json, Url, WireText, connected, integer, known_queues, queue_name, seconds
from echomq.identity.errors import EchoMQError, InvalidInputError


def queues(
    exact: Exact = False, url: Url = None, fence: Fence = None, wire: WireText = None, json: Json = False
) -> None:
    """List the queues on a server.

    Shows the job counts and workers of each queue. "oldest" is the age of the oldest job that could start. "late" is
    how overdue the earliest scheduled job or schedule is. "notes" says which jobs are blocked, and why.

    Exit codes: 0 success; 1 server unreachable; 2 invalid arguments.

    \b
    Examples:
      echomq queues
      echomq queues --url valkey://localhost:6379/0
      echomq queues --json | jq '.queues[] | select(.dead > 0) | .queue'
    """
    from echomq.app.inspect.queues import explained, overviews
    from echomq.cli import output, queue_rows
    from echomq.protocol.composition import together

    with connected(url, fence, wire) as conn:
        found, broken = conn.run(overviews(known_queues(conn, (), exact=exact), exact=exact))
        infos = conn.run(together(map(explained, found)))
    warnings = queue_rows.warnings(found) + queue_rows.unreadable(broken)
    if json:
        output.document({"queues": list(map(queue_rows.as_json, found, infos)), "warnings": warnings})
        return
    if not found:
        output.line("there are no queues on this server")
    else:
        output.table(queue_rows.HEADINGS, [queue_rows.row(each) for each in found])
    for info in infos:
        if info.why:
            output.line(f"why jobs wait in {info.name}: {info.why}")
    for warning in warnings:
        output.warn(warning)


def stats(
    queue: Annotated[
        str | None, typer.Argument(metavar="QUEUE", help="One queue.", show_default=False, callback=queue_name)
    ] = None,
    watch: Annotated[
        float | None,
        typer.Option(
            "--watch", "-w", metavar="SECONDS", parser=seconds(0.1), help="Refresh at this interval, with rates."
        ),
    ] = None,
    times: Annotated[
        int | None,
        typer.Option("--times", metavar="N", parser=integer(1), help="With --watch: stop after N readings."),
    ] = None,
    exact: Exact = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """Show queue counts, live with --watch.

    Shows one queue with its settings, or all queues with totals. With --watch and --json, each reading is one line of
    JSON.

    Exit codes: 0 success; 1 server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq stats
      echomq stats mail
      echomq stats --watch 2
      echomq stats mail --watch 60 --json >> mail.jsonl
    """
    from echomq.app.inspect.queues import overviews
    from echomq.cli import output, queue_rows
    from echomq.cli.stats_watch import watch_queues

    if times is not None and watch is None:
        raise InvalidInputError("--times counts the readings of --watch: give --watch SECONDS, too")
    with connected(url, fence, wire) as conn:
        named = known_queues(conn, [queue] if queue else [], exact=exact)
        if watch is not None:
            watch_queues(conn, named, watch, times, all_=queue is None, exact=exact, json=json)
            return
        found, broken = conn.run(overviews(named, exact=exact))
    if queue and broken:
        raise EchoMQError(*queue_rows.unreadable(broken))
    if json:
        output.document(queue_rows.stats_json(found) | {"warnings": queue_rows.unreadable(broken)})
    elif queue and found:
        output.fields(queue_rows.fields_of(found[0]))
    elif found:
        output.table(queue_rows.HEADINGS, [*(queue_rows.row(each) for each in found), queue_rows.total_row(found)])
    elif not broken:
        output.line("there are no queues on this server")
    for warning in queue_rows.unreadable(broken):
        output.warn(warning)
