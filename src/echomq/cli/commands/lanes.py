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
from echomq.identity.times import format_duration

if TYPE_CHECKING:
    from echomq.protocol.views.lane_view import LaneView
    from echomq.wire import Connector

HEADINGS: Final = ("lane", "id", ">depth", ">oldest", ">active", ">limit", ">weight", "paused")


def register(app: typer.Typer) -> None:
    app.command("lanes")(lanes)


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
    from echomq.app.inspect.overview import lanes_of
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
        if lane is None:
            _list(queue, conn.run(lanes_of(queue)), conn.run(discovery.clock(queue)), most, json=json)
            return
        one = find_lane(conn, queue, lane, new=new)
        if not action:
            _list(queue, (one,), conn.run(discovery.clock(queue)), most, json=json)
            return
        name = one.text if lane == one.group else lane
        outcome, sentence, more = _act(conn, queue, replace(one, text=name), action, ceiling, weight or None, yes=yes)
        about: dict[str, object] = {"queue": queue, "lane": one.group, "action": action[2:], "outcome": outcome}
        report(about | more, f"lane {lane} of queue {queue} {sentence}", json=json)


def _list(queue: str, found: tuple[LaneView, ...], now_ms: int, most: int, *, json: bool) -> None:
    from echomq.app.inspect.lanes import longest_first
    from echomq.cli import output

    shown = longest_first(found)[:most]
    if json:
        output.document(
            {
                "queue": queue,
                "now_ms": now_ms,
                "total": len(found),
                "depth": sum(each.depth for each in found),
                "lanes": [_as_json(queue, each, now_ms) for each in shown],
            }
        )
        return
    if shown:
        output.table(HEADINGS, [_row(each, now_ms) for each in shown])
    depth = counted(sum(each.depth for each in found), "job")
    output.line(f"{len(shown):,} listed, of {counted(len(found), 'lane')} in queue {queue} with {depth} waiting")


def _row(each: LaneView, now_ms: int) -> list[str]:
    return [
        each.text or "-",
        each.group,
        f"{each.depth:,}",
        format_duration(max(0, now_ms - each.oldest_due_ms)) if each.oldest_due_ms else "-",
        f"{each.in_hand:,}",
        "-" if each.limit is None else f"{each.limit:,}",
        "-" if each.weight is None else f"{each.weight:,}",
        "paused" if each.paused else "",
    ]


def _as_json(queue: str, each: LaneView, now_ms: int) -> dict[str, object]:
    from echomq.app.inspect.lanes import lane_info
    from echomq.app.inspect.values import as_json

    return {**as_json(lane_info(queue, each, now_ms)), "lane": each.group, "text": each.text, "in_hand": each.in_hand}


def _act(
    conn: Connector, queue: str, lane: LaneView, action: str, ceiling: int | None, weight: int | None, *, yes: bool
) -> tuple[str, str, dict[str, object]]:
    """Perform the action. Return the outcome word, the end of the message, and extra JSON fields."""
    from echomq.protocol.verbs import lanes as verbs

    group = lane.group
    if action == "--pause":
        conn.run(verbs.pause(queue, group, name=lane.text))
        return "paused", "is paused", {}
    if action == "--resume":
        conn.run(verbs.resume(queue, group))
        return "resumed", "is resumed", {}
    if action == "--limit":
        conn.run(verbs.limit(queue, group, ceiling, name=lane.text))
        lifted = "has no limit" if ceiling is None else f"is limited to {counted(ceiling, 'active job')}"
        return "limited", lifted, {"limit": ceiling}
    if action == "--weight":
        conn.run(verbs.weight(queue, group, weight, name=lane.text))
        return "weighted", "has no weight" if weight is None else f"has the weight {weight:,}", {"weight": weight}
    if lane.depth:
        confirm(f"Delete {counted(lane.depth, 'job')} of lane {lane.text or group} permanently?", yes=yes)
    drained = 0
    while step := conn.run(verbs.drain(queue, group)):
        drained += step
    return "drained", f"is drained: {counted(drained, 'job')} deleted", {"jobs": drained}
