"""`echomq dead`: list a queue's dead jobs, or retry or delete them in bulk."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated, Final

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
    integer,
    known_queue,
    known_queues,
    report,
    require_yes,
)
from echomq.identity.errors import InvalidInputError
from echomq.identity.text import counted
from echomq.identity.times import format_duration, parse_duration, utc_text

if TYPE_CHECKING:
    from echomq.app.inspect.jobs import JobInfo
    from echomq.app.inspect.search import Found, Query
    from echomq.wire import Connector

HEADINGS: Final = ("id", "name", "died", ">age", ">attempts", ">failures", ">stalled", "lane", "last error")


def register(app: typer.Typer) -> None:
    app.command("dead")(dead)


def dead(
    queue: AnyQueue = None,
    retry: Annotated[bool, typer.Option("--retry", help="Retry the jobs, after confirmation.")] = False,
    purge: Annotated[bool, typer.Option("--purge", help="Delete the jobs permanently, after confirmation.")] = False,
    name: Annotated[str | None, typer.Option("--name", metavar="NAME", help="Only jobs of this name.")] = None,
    error: Annotated[
        str | None, typer.Option("--error", metavar="TEXT", help="Only jobs whose last error contains this text.")
    ] = None,
    older_than: Annotated[
        str | None, typer.Option("--older-than", metavar="SPAN", help="Only jobs dead for longer than this: 2h.")
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option("--limit", "-n", metavar="N", parser=integer(1), help="At most N jobs. Listings default to 50."),
    ] = None,
    yes: Yes = False,
    payload: Annotated[bool, typer.Option("--payload", help="Show the payloads, which may hold private data.")] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List, retry or delete dead jobs.

    Without QUEUE it lists those of all queues; --retry and --purge need one.

    Jobs are listed in order of creation. The filters also apply to --retry and --purge. A job that someone else
    retries in the meantime is left alone.

    Exit codes: 0 success; 1 not confirmed, or server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq dead
      echomq dead mail --error timeout --older-than 2h
      echomq dead mail --retry --name tasks.send
      echomq dead mail --purge --older-than 7d --yes
    """
    from echomq.app.inspect import actions
    from echomq.app.inspect.search import Query

    action = chosen_action({"--retry": retry, "--purge": purge})
    if action and queue is None:
        raise InvalidInputError(f"{action} needs a queue: write echomq dead QUEUE {action}; echomq dead lists them all")
    if action:
        require_yes(json=json, yes=yes)
    dead_for_ms = None if older_than is None else parse_duration("--older-than", older_than)
    query = Query(("dead",), () if name is None else (name,), error, dead_for_ms=dead_for_ms, match_case=True)
    filters = _in_words(query)
    with connected(url, fence, wire) as conn:
        if queue is None or not action:
            _list(conn, queue, query, limit or 50, payload=payload, json=json)
            return
        known_queue(conn, queue)
        change: actions.Action = "retry" if retry else "remove"
        ids = conn.run(actions.targets([queue], query, change, limit or sys.maxsize))
        doing = "Retry" if retry else "Permanently delete"
        if ids:
            confirm(f"{doing} {counted(len(ids), 'dead job')} of queue {queue}{filters}?", yes=yes)
        done = conn.run(actions.apply(change, ids))
    outcome = "retried" if retry else "purged"
    why_left = "no longer dead, or with a child that is deleted" if retry else "no longer dead"
    left = f"; {len(ids) - done:,} {why_left}" if len(ids) > done else ""
    verb = "retried" if retry else "deleted"
    report(
        {"queue": queue, "outcome": outcome, "matched": len(ids), "jobs": done},
        f"{counted(done, 'dead job')} of queue {queue}{filters} {verb}{left}",
        json=json,
    )


def _in_words(query: Query) -> str:
    text = f" named {query.names[0]!r}" if query.names else ""
    text += f" with {query.error!r} in the error" if query.error is not None else ""
    return text + (f" that died over {format_duration(query.dead_for_ms)} ago" if query.dead_for_ms is not None else "")


def _list(conn: Connector, queue: str | None, query: Query, limit: int, *, payload: bool, json: bool) -> None:
    from echomq.app.inspect.jobs import described
    from echomq.app.inspect.search import Search
    from echomq.cli import job_rows, output
    from echomq.protocol import discovery
    from echomq.protocol.composition import one, or_refusal, together
    from echomq.protocol.views import queue_view

    queues = known_queues(conn, [queue] if queue else [])
    search = Search(queues, query)
    found = conn.run(search.take(limit))
    listed = list(zip(found, conn.run(described(found)), strict=True))
    views = conn.run(together(or_refusal(one(queue_view.queue(each))) for each in queues))
    if queue and isinstance(views[0], Exception):
        raise views[0]
    total, looked_at = sum(seen.dead for seen in views if isinstance(seen, queue_view.QueueView)), search.looked_at
    if json:
        shown = [job_rows.as_json(*each, payload=payload) for each in listed]
        now_ms = conn.run(discovery.clock(queue or ""))
        output.document({"queue": queue, "now_ms": now_ms, "total": total, "looked_at": looked_at, "jobs": shown})
        return
    if found:
        headings = ["queue"] * (queue is None) + [*HEADINGS] + ["payload"] * payload
        output.table(headings, [_row(*each, headings) for each in listed])
    where = f"queue {queue}" if queue else counted(len(queues), "queue")
    output.line(f"{len(found):,} listed, of {counted(total, 'dead job')} in {where}; {looked_at:,} looked at")


def _row(found: Found, info: JobInfo, headings: list[str]) -> list[str]:
    from echomq.cli import job_rows

    cells = dict(zip((*job_rows.HEADINGS, "payload"), job_rows.row(found, info, payload=True), strict=True))
    cells["queue"], cells["died"] = found.queue, utc_text(found.job.died_ms)
    return [cells[heading] for heading in headings]
