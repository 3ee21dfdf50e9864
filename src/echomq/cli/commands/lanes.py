"""`echomq lanes`: list a queue's lanes, or pause, resume, limit, weight or drain one."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from echomq.cli.shared import (
    Fence,
    Json,
    New,
    Queue,
    Url,
    WireText,
    Yes,
    chosen_action,
    confirm,
    connected,
    find_lane,
    integer,
    known_queue,
    number_or_none,
    report,
    require_yes,
)
from echomq.identity.errors import InvalidInputError
from echomq.identity.text import counted
from echomq.identity.times import as_ms, format_duration

if TYPE_CHECKING:
    from echomq.app.inspect.lanes import LaneInfo
    from echomq.wire import Connector

HEADINGS: Final = ("lane", "id", ">depth", ">oldest", ">active", ">limit", ">weight", "paused")


def _weight(text: str) -> int:
    """Parse a weight; 0 stands for none."""
    return 0 if text == "none" else integer(1)(text)


def lanes(
    queue: Queue,
    lane: Annotated[
        str | None, typer.Argument(metavar="LANE", help="One lane, by name or id.", show_default=False)
    ] = None,
    pause: Annotated[bool, typer.Option("--pause", help="Stop the lane's jobs from starting.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Resume a paused lane.")] = False,
    limit: Annotated[
        str | None, typer.Option("--limit", metavar="N", help="Maximum active jobs in the lane, or none.")
    ] = None,
    weight: Annotated[
        int | None, typer.Option("--weight", metavar="W", parser=_weight, help="Its share of a round, or none.")
    ] = None,
    drain: Annotated[bool, typer.Option("--drain", help="Delete its pending jobs, after confirmation.")] = False,
    most: Annotated[
        int, typer.Option("--most", "-n", metavar="N", parser=integer(1), help="How many lanes to list.")
    ] = 50,
    yes: Yes = False,
    new: New = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List a queue's lanes, or act on one.

    The lane with the most pending jobs comes first. A lane is listed while it has a job or a setting. Naming any other
    without --new gives a warning, or an error if the queue has never finished a job.

    Exit codes: 0 success; 1 not confirmed, or server unreachable; 2 invalid arguments or no such queue or lane.

    \b
    Examples:
      echomq lanes mail
      echomq lanes mail acme --pause
      echomq lanes mail acme --limit 5
      echomq lanes mail acme --limit none
      echomq lanes mail acme --weight 3 --new
      echomq lanes mail LAN0KHTOWnGLuC --drain
    """
    from echomq.app.inspect import lanes as reading
    from echomq.protocol import discovery

    action = chosen_action(
        {"--pause": pause, "--resume": resume, "--limit": limit, "--weight": weight, "--drain": drain}
    )
    if action and lane is None:
        raise InvalidInputError(f"{action} acts on one lane: echomq lanes {queue} LANE {action}")
    if drain:
        require_yes(json=json, yes=yes)
    ceiling = None if limit is None else number_or_none("--limit", limit, least=1)
    with connected(url, fence, wire, creates=new) as conn:
        known_queue(conn, queue, new=new)
        found = conn.run(reading.lanes(queue)) if lane is None else [find_lane(conn, queue, lane, new=new)]
        if not action:
            _list(queue, found, conn.run(discovery.clock(queue)), most, json=json)
            return
        (one,) = found
        name = one.name if lane == one.id else lane
        outcome, sentence, more = _act(conn, queue, replace(one, name=name), action, ceiling, weight or None, yes=yes)
        about: dict[str, object] = {"queue": queue, "lane": one.id, "action": action[2:], "outcome": outcome}
        report(about | more, f"lane {lane} of queue {queue} {sentence}", json=json)


def _list(queue: str, found: list[LaneInfo], now_ms: int, most: int, *, json: bool) -> None:
    from echomq.app.inspect.values import as_json
    from echomq.cli import output

    shown = found[:most]
    if json:
        output.document(
            {
                "queue": queue,
                "now_ms": now_ms,
                "total": len(found),
                "depth": sum(each.depth for each in found),
                "lanes": [
                    as_json(each) | {"lane": each.id, "text": each.name, "in_hand": each.active} for each in shown
                ],
            }
        )
        return
    if shown:
        output.table(HEADINGS, [_row(each) for each in shown])
    depth = counted(sum(each.depth for each in found), "job")
    output.line(f"{len(shown):,} listed, of {counted(len(found), 'lane')} in queue {queue} with {depth} waiting")


def _row(each: LaneInfo) -> list[str]:
    return [
        each.name or "-",
        each.id,
        f"{each.depth:,}",
        format_duration(as_ms(each.oldest_age)),
        f"{each.active:,}",
        "-" if each.limit is None else f"{each.limit:,}",
        "-" if each.weight is None else f"{each.weight:,}",
        "paused" if each.paused else "",
    ]


def _act(
    conn: Connector, queue: str, lane: LaneInfo, action: str, ceiling: int | None, weight: int | None, *, yes: bool
) -> tuple[str, str, dict[str, object]]:
    """Perform the action. Return the outcome word, the end of the message, and extra JSON fields."""
    from echomq.protocol.verbs import lanes as verbs

    if action == "--pause":
        conn.run(verbs.pause(queue, lane.id, name=lane.name))
        return "paused", "is paused", {}
    if action == "--resume":
        conn.run(verbs.resume(queue, lane.id))
        return "resumed", "is resumed", {}
    if action == "--limit":
        conn.run(verbs.limit(queue, lane.id, ceiling, name=lane.name))
        lifted = "has no limit" if ceiling is None else f"is limited to {counted(ceiling, 'active job')}"
        return "limited", lifted, {"limit": ceiling}
    if action == "--weight":
        conn.run(verbs.weight(queue, lane.id, weight, name=lane.name))
        return "weighted", "has no weight" if weight is None else f"has the weight {weight:,}", {"weight": weight}
    if lane.depth:
        confirm(f"Delete {counted(lane.depth, 'job')} of lane {lane.name or lane.id} permanently?", yes=yes)
    drained = 0
    while step := conn.run(verbs.drain(queue, lane.id)):
        drained += step
    return "drained", f"is drained: {counted(drained, 'job')} deleted", {"jobs": drained}
