"""`echomq jobs`: search for jobs, and retry, cancel or remove all that match."""

from __future__ import annotations

import sys
from collections import Counter
from typing import TYPE_CHECKING, Annotated, Final, cast

import typer

from echomq.cli.shared import (
    AnyQueue,
    Fence,
    Json,
    Url,
    WireText,
    Yes,
    chosen_action,
    confirm,
    connected,
    find_lane,
    integer,
    known_queues,
    report,
    require_yes,
)
from echomq.identity.errors import InvalidInputError
from echomq.identity.text import counted

if TYPE_CHECKING:
    from collections.abc import Sequence

    from echomq.app.inspect.actions import Action, FoundJob
    from echomq.app.inspect.overview import QueueOverview
    from echomq.app.inspect.search import Found, Search
    from echomq.wire import Connector

_WORDS: Final = {
    "retry": ("Retry", "retried"),
    "cancel": ("Cancel", "cancelled"),
    "remove": ("Permanently delete", "removed"),
}


def register(app: typer.Typer) -> None:
    app.command("jobs")(jobs)


def jobs(
    queue: AnyQueue = None,
    state: Annotated[
        list[str] | None,
        typer.Option(
            "--state",
            "-s",
            metavar="STATE",
            help="active, pending, lane, scheduled, dead, awaiting_children or failing; may be repeated.",
        ),
    ] = None,
    lane: Annotated[str | None, typer.Option("--lane", metavar="LANE", help="The jobs that wait in this lane.")] = None,
    name: Annotated[str | None, typer.Option("--name", metavar="NAME", help="Only jobs of this full name.")] = None,
    error: Annotated[
        str | None, typer.Option("--error", metavar="TEXT", help="Only jobs with this in their last error.")
    ] = None,
    text: Annotated[
        str | None, typer.Option("--text", metavar="TEXT", help="Only jobs with this in their id, payload or error.")
    ] = None,
    retry: Annotated[bool, typer.Option("--retry", help="Retry the dead ones, after confirmation.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel all but dead ones, after confirmation.")] = False,
    remove: Annotated[bool, typer.Option("--remove", help="Delete all but active ones, after confirmation.")] = False,
    limit: Annotated[
        int | None,
        typer.Option("--limit", "-n", metavar="N", parser=integer(1), help="At most N jobs. Listings default to 50."),
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", "-r", help="Reverse the order within each state.")] = False,
    scan: Annotated[
        int, typer.Option("--scan", metavar="N", parser=integer(1), help="A listing searches at most N jobs.")
    ] = 10_000,
    after: Annotated[str | None, typer.Option("--after", metavar="MARK", help="Go on where a listing ended.")] = None,
    yes: Yes = False,
    payload: Annotated[bool, typer.Option("--payload", help="Show the payloads, which may hold private data.")] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List jobs, or act on all that match.

    Lists each queue's active jobs (by end of lease), then pending (oldest first), scheduled (by run time) and dead
    jobs. Flow parents are found only with --state awaiting_children, because finding them scans the server's keys.
    --state failing lists up to 200 jobs that have failed and are being retried, those that failed most often first.

    --retry, --cancel and --remove search to the end, and say how many jobs match before they change any.

    Exit codes: 0 success; 1 not confirmed, or server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq jobs
      echomq jobs mail --state scheduled --limit 10
      echomq jobs --text ada@example.org
      echomq jobs mail --lane acme --payload --json
      echomq jobs --name tasks.send --error timeout --retry
      echomq jobs --name tasks.send --cancel
    """
    from echomq.app.inspect import actions
    from echomq.app.inspect.lanes import group_of
    from echomq.app.inspect.search import Query, Search, places_of

    flag = chosen_action({"--retry": retry, "--cancel": cancel, "--remove": remove, "--after": after})
    action = cast("Action", flag[2:]) if flag[2:] in _WORDS else None
    if action:
        require_yes(json=json, yes=yes)
    places = places_of(state or (() if lane is None else ("lane",)))
    if lane is not None and places != ("lane",):
        raise InvalidInputError("--lane lists the jobs that wait in a lane; leave out --state")
    group = None if lane is None else group_of(lane)
    query = Query(places, () if name is None else (name,), error, text, group, reverse=reverse)
    with connected(url, fence, wire) as conn:
        queues = known_queues(conn, [queue] if queue else [])
        if queue and lane is not None:
            find_lane(conn, queue, lane)
        if action:
            chosen = conn.run(actions.targets(queues, query, action, limit or sys.maxsize))
            _act(conn, queue, action, chosen, yes=yes, json=json)
            return
        search = Search(queues, query, after)
        found = conn.run(search.take(limit or 50, scan if query.filters else sys.maxsize))
        _list(conn, queue, queues, search, found, filtered=query.filters, payload=payload, json=json)


def _act(conn: Connector, queue: str | None, action: Action, chosen: list[FoundJob], *, yes: bool, json: bool) -> None:
    from echomq.app.inspect import actions

    doing, outcome = _WORDS[action]
    if chosen:
        states = ", ".join(f"{n:,} {state.value}" for state, n in Counter(job.state for job in chosen).items())
        queues = len({job.queue for job in chosen})
        where = f"queue {chosen[0].queue}" if queues == 1 else counted(queues, "queue")
        confirm(f"{doing} {counted(len(chosen), 'job')} of {where} ({states})?", yes=yes)
    done = conn.run(actions.apply(action, chosen))
    why_left = "had moved on, or had a child that is deleted" if action == "retry" else "had moved on"
    left = f"; {len(chosen) - done:,} {why_left}" if len(chosen) > done else ""
    report(
        {"queue": queue, "outcome": outcome, "matched": len(chosen), "jobs": done},
        f"{counted(done, 'job')} {outcome}{left}",
        json=json,
    )


def _list(
    conn: Connector,
    queue: str | None,
    queues: Sequence[str],
    search: Search,
    found: list[Found],
    *,
    filtered: bool,
    payload: bool,
    json: bool,
) -> None:
    from echomq.app.inspect.jobs import described
    from echomq.cli import job_rows, output, queue_rows
    from echomq.protocol import discovery

    listed = list(zip(found, conn.run(described(found)), strict=True))
    overviews, broken = queue_rows.read(conn, queues, exact=queue is not None)
    totals = _totals(overviews)
    for warning in queue_rows.unreadable(broken):
        output.warn(warning)
    if json:
        about = {"queue": queue, "now_ms": conn.run(discovery.clock(queue or "")), "total": totals}
        shown = [job_rows.as_json(*each, payload=payload) for each in listed]
        output.document({**about, "looked_at": search.looked_at, "next": search.next, "jobs": shown})
        return
    if listed:
        first = 1 if queue else 0
        headings = ["queue", *job_rows.HEADINGS, *(["payload"] if payload else [])]
        rows = [[info.queue, *job_rows.row(each, info, payload=payload)] for each, info in listed]
        output.table(headings[first:], [row[first:] for row in rows])
    parts = {what: f"{n:,} {what}" for what, n in totals.items() if "_" not in what}
    if lanes := sum(each.in_lanes.lanes for each in overviews):
        parts["pending"] += f" ({totals['pending_in_lanes']:,} in {counted(lanes, 'lane')})"
    looked = f" that match, of {search.looked_at:,} looked at" if filtered else ""
    more = f"; go on with --after {search.next}" if search.next else ""
    has = "the queue has" if queue else "the queues have"
    output.line(f"{len(found):,} listed{looked}; {has} {', '.join(parts.values())}{more}")


def _totals(overviews: Sequence[QueueOverview]) -> dict[str, int]:
    return {
        "active": sum(each.seen.active for each in overviews),
        "pending": sum(each.pending for each in overviews),
        "pending_flat": sum(each.seen.pending for each in overviews),
        "pending_in_lanes": sum(each.in_lanes.jobs for each in overviews),
        "scheduled": sum(each.seen.scheduled for each in overviews),
        "dead": sum(each.seen.dead for each in overviews),
    }
