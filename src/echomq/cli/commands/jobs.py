"""`echomq jobs`: search for jobs, and retry, cancel or remove all that match. `echomq dead` is a preset of it."""

from __future__ import annotations

import sys
from collections import Counter
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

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
    scope,
)
from echomq.identity.errors import InvalidInputError
from echomq.identity.text import counted
from echomq.identity.times import format_duration, parse_duration

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from echomq.app.inspect.actions import Action, FoundJob, Outcome
    from echomq.app.inspect.search import Query, Search
    from echomq.protocol.views.job_view import JobView
    from echomq.wire import Connector

_COUNTS: Final = (">attempts", ">failures", ">stalled")
HEADINGS: Final = ("id", "name", "state", ">age", "run-at / deadline", *_COUNTS, "lane", "why it waits", "last error")
DEAD_HEADINGS: Final = ("id", "name", "died", ">age", *_COUNTS, "lane", "last error")

_LISTED: Final = 50

_Name: TypeAlias = Annotated[str | None, typer.Option("--name", metavar="NAME", help="Only jobs of this full name.")]
_Limit: TypeAlias = Annotated[
    int | None,
    typer.Option("--limit", "-n", metavar="N", parser=integer(1), help="At most N jobs. Listings default to 50."),
]
_Payload: TypeAlias = Annotated[bool, typer.Option("--payload", help="Show the payloads, which may hold private data.")]

_ACTIONS: Final[dict[str, Action]] = {
    "--retry": "retry",
    "--now": "promote",
    "--cancel": "cancel",
    "--remove": "remove",
}
_WORDS: Final = {
    "retry": ("Retry {}?", "retried", "retried"),
    "promote": ("Run {} now?", "promoted", "made due now"),
    "cancel": ("Cancel {}?", "cancelled", "cancelled"),
    "remove": ("Permanently delete {}?", "removed", "removed"),
}
"""Each action's question, its outcome in JSON, and what is said of the jobs then."""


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
    lane: Annotated[str | None, typer.Option("--lane", metavar="LANE", help="Only jobs of this lane.")] = None,
    name: _Name = None,
    error: Annotated[
        str | None, typer.Option("--error", metavar="TEXT", help="Only jobs with this in their last error.")
    ] = None,
    text: Annotated[
        str | None, typer.Option("--text", metavar="TEXT", help="Only jobs with this in their id, payload or error.")
    ] = None,
    retry: Annotated[bool, typer.Option("--retry", help="Retry the dead ones, after confirmation.")] = False,
    now: Annotated[
        bool, typer.Option("--now", "--promote", help="Run the scheduled ones now, after confirmation.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel all but dead ones, after confirmation.")] = False,
    remove: Annotated[bool, typer.Option("--remove", help="Delete all but active ones, after confirmation.")] = False,
    limit: _Limit = None,
    reverse: Annotated[bool, typer.Option("--reverse", "-r", help="Reverse the order within each state.")] = False,
    scan: Annotated[
        int, typer.Option("--scan", metavar="N", parser=integer(1), help="A listing searches at most N jobs.")
    ] = 10_000,
    after: Annotated[str | None, typer.Option("--after", metavar="MARK", help="Go on where a listing ended.")] = None,
    yes: Yes = False,
    payload: _Payload = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List jobs, or act on all that match.

    Lists each queue's active jobs (by end of lease), then pending (by priority and age), scheduled (by run time)
    and dead jobs. Flow parents are found only with --state awaiting_children, because that scans the server's keys.
    --state failing lists up to 200 jobs that have failed and are being retried, those that failed most often first.

    --retry, --now, --cancel and --remove search to the end, and say how many jobs match before they change any.
    With --lane and no --state, --cancel and --remove touch only the jobs that wait in the lane.

    Exit codes: 0 success; 1 not confirmed, or server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq jobs
      echomq jobs mail --state scheduled --limit 10
      echomq jobs --text ada@example.org
      echomq jobs mail --lane acme --payload --json
      echomq jobs --name tasks.send --error timeout --retry
      echomq jobs --state failing --now
      echomq jobs --name tasks.send --cancel
    """
    from echomq.app.inspect.lanes import id_of_lane
    from echomq.app.inspect.search import Query, Search, places_of

    flag = chosen_action({"--retry": retry, "--now": now, "--cancel": cancel, "--remove": remove, "--after": after})
    action = _ACTIONS.get(flag)
    if action:
        require_yes(json=json, yes=yes)
    places = places_of(state or (["lane"] if lane is not None and (cancel or remove) else []))
    lane_id = None if lane is None else id_of_lane(lane)
    query = Query(places, () if name is None else (name,), error, text, lane_id, reverse=reverse)
    with connected(url, fence, wire) as conn:
        queues = known_queues(conn, [queue] if queue else [])
        if action:
            done, left = _change(conn, queues, query, action, limit, _by_state, yes=yes)
            if queue and lane is not None and not done.done + left:
                find_lane(conn, queue, lane)
            why_left = "had moved on, or had a child that is deleted" if retry else "had moved on"
            _, outcome, said = _WORDS[action]
            _report(queue, outcome, f"{counted(done.done, 'job')} {said}", done, left, why_left, json=json)
            return
        search = Search(queues, query, after)
        found = conn.run(search.take(limit or _LISTED, scan if query.filters else sys.maxsize))
        if queue and lane is not None and not (found or search.next or after):
            find_lane(conn, queue, lane)
        _list(conn, queue, queues, search, found, filtered=query.filters, payload=payload, json=json)


def dead(
    queue: AnyQueue = None,
    retry: Annotated[bool, typer.Option("--retry", help="Retry the jobs, after confirmation.")] = False,
    purge: Annotated[bool, typer.Option("--purge", help="Delete the jobs permanently, after confirmation.")] = False,
    name: _Name = None,
    error: Annotated[
        str | None, typer.Option("--error", metavar="TEXT", help="Only jobs whose last error contains this text.")
    ] = None,
    older_than: Annotated[
        str | None, typer.Option("--older-than", metavar="SPAN", help="Only jobs dead for longer than this: 2h.")
    ] = None,
    limit: _Limit = None,
    yes: Yes = False,
    payload: _Payload = False,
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
    from echomq.app.inspect.search import Query

    action = chosen_action({"--retry": retry, "--purge": purge})
    if action and queue is None:
        raise InvalidInputError(f"{action} needs a queue: write echomq dead QUEUE {action}; echomq dead lists them all")
    if action:
        require_yes(json=json, yes=yes)
    dead_for_ms = None if older_than is None else parse_duration("--older-than", older_than)
    query = Query(("dead",), () if name is None else (name,), error, dead_for_ms=dead_for_ms, match_case=True)

    def which(count: int) -> str:
        return f"{counted(count, 'dead job')} of queue {queue}{_in_words(query)}"

    with connected(url, fence, wire) as conn:
        queues = known_queues(conn, [queue] if queue else [])
        if action:
            change: Action = "retry" if retry else "remove"
            done, left = _change(conn, queues, query, change, limit, lambda chosen: which(len(chosen)), yes=yes)
            outcome, verb = ("retried", "retried") if retry else ("purged", "deleted")
            why_left = "no longer dead, or with a child that is deleted" if retry else "no longer dead"
            _report(queue, outcome, f"{which(done.done)} {verb}", done, left, why_left, json=json)
        else:
            _list_dead(conn, queue, queues, query, limit or _LISTED, payload=payload, json=json)


def _change(
    conn: Connector,
    queues: Sequence[str],
    query: Query,
    action: Action,
    limit: int | None,
    which: Callable[[list[FoundJob]], str],
    *,
    yes: bool,
) -> tuple[Outcome, int]:
    """Ask, naming `which` jobs match, and then act. Return on how many it worked, and on how many it did not."""
    from echomq.app.inspect import actions

    chosen = conn.run(actions.targets(queues, query, action, limit or sys.maxsize))
    if chosen and not yes:
        remarks = conn.run(actions.remarks(action, chosen, scope()))
        confirm(" ".join([_WORDS[action][0].format(which(chosen)), *remarks]), yes=False)
    done = conn.run(actions.apply(action, chosen, scope()))
    return done, len(chosen) - done.done


def _report(
    queue: str | None, outcome: str, sentence: str, done: Outcome, left: int, why_left: str, *, json: bool
) -> None:
    about: dict[str, object] = {"queue": queue, "outcome": outcome, "matched": done.done + left, "jobs": done.done}
    if outcome == "retried":
        about |= {"taken_along": done.along, "cancelled": done.cancelled}
    sentence += done.besides
    report(about, f"{sentence}; {left:,} {why_left}" if left else sentence, json=json)


def _by_state(chosen: list[FoundJob]) -> str:
    states = ", ".join(f"{n:,} {state.value}" for state, n in Counter(job.state for job in chosen).items())
    queues = len({job.queue for job in chosen})
    where = f"queue {chosen[0].queue}" if queues == 1 else counted(queues, "queue")
    return f"{counted(len(chosen), 'job')} of {where} ({states})"


def _in_words(query: Query) -> str:
    text = f" named {query.names[0]!r}" if query.names else ""
    text += f" with {query.error!r} in the error" if query.error is not None else ""
    return text + (f" that died over {format_duration(query.dead_for_ms)} ago" if query.dead_for_ms is not None else "")


def _list(
    conn: Connector,
    queue: str | None,
    queues: Sequence[str],
    search: Search,
    found: list[JobView],
    *,
    filtered: bool,
    payload: bool,
    json: bool,
) -> None:
    from echomq.app.inspect.queues import overviews, totals
    from echomq.cli import job_rows, output, queue_rows

    read, broken = conn.run(overviews(queues, exact=queue is not None))
    sums = totals(read)
    for warning in queue_rows.unreadable(broken):
        output.warn(warning)
    parts = {state: f"{sums[state]:,} {state}" for state in ("active", "pending", "scheduled", "dead")}
    if sums["lanes_waiting"]:
        parts["pending"] += f" ({sums['pending_in_lanes']:,} in {counted(sums['lanes_waiting'], 'lane')})"
    if sums["awaiting_children"]:
        parts["awaiting_children"] = f"{sums['awaiting_children']:,} awaiting children"
    looked = f" that match, of {search.looked_at:,} looked at" if filtered else ""
    more = f"; go on with --after {search.next}" if search.next else ""
    has = "the queue has" if queue else "the queues have"
    summary = f"{len(found):,} listed{looked}; {has} {', '.join(parts.values())}{more}"
    total = {
        name: sums[name]
        for name in ("active", "pending", "pending_flat", "pending_in_lanes", "scheduled", "dead", "awaiting_children")
    }
    about = {"total": total, "looked_at": search.looked_at, "next": search.next}
    job_rows.show(conn, queue, found, HEADINGS, about, summary, payload=payload, json=json)


def _list_dead(
    conn: Connector, queue: str | None, queues: Sequence[str], query: Query, limit: int, *, payload: bool, json: bool
) -> None:
    from echomq.app.inspect.search import Search
    from echomq.cli import job_rows
    from echomq.protocol.composition import one, or_refusal, together
    from echomq.protocol.views import queue_view

    search = Search(queues, query)
    found = conn.run(search.take(limit))
    views = conn.run(together(or_refusal(one(queue_view.queue(each))) for each in queues))
    if queue and isinstance(views[0], Exception):
        raise views[0]
    total, looked_at = sum(seen.dead for seen in views if not isinstance(seen, Exception)), search.looked_at
    where = f"queue {queue}" if queue else counted(len(queues), "queue")
    summary = f"{len(found):,} listed, of {counted(total, 'dead job')} in {where}; {looked_at:,} looked at"
    about = {"total": total, "looked_at": looked_at}
    job_rows.show(conn, queue, found, DEAD_HEADINGS, about, summary, payload=payload, json=json)
