"""Print lanes with their limits, the source of each limit (code or operator), and when they can next start a job."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.lanes import LaneInfo
from echomq.cli import output
from echomq.times.milliseconds import as_ms, format_duration

_HEADINGS: Final = ("lane", "id", ">depth", ">oldest", ">active", ">limit", ">weight", ">rate", "opens")


def print_lanes(lanes: Sequence[LaneInfo], now_ms: int, *, with_queue: bool) -> None:
    """Print a table of lanes. On a narrow terminal the id column is omitted, provided that every lane has a name."""
    rows = [[lane.queue] * with_queue + _row(lane, now_ms) for lane in lanes]
    spare = ("id",) if all(lane.name for lane in lanes) else ()
    output.table(("queue",) * with_queue + _HEADINGS, rows, spare=spare)
    if any("code" in (lane.limit_from, lane.rate_from) for lane in lanes):
        output.line("* set in code; other limits and rates were set by an operator")


def _row(lane: LaneInfo, now_ms: int) -> list[str]:
    return [
        lane.name or "-",
        lane.id,
        f"{lane.depth:,}",
        format_duration(as_ms(lane.oldest_age)),
        f"{lane.active:,}",
        _setting(None if lane.limit is None else f"{lane.limit:,}", lane.limit_from),
        "-" if lane.weight is None else f"{lane.weight:,}",
        _setting(lane.rate, lane.rate_from),
        _opens(lane, now_ms),
    ]


def _setting(value: str | None, source: str | None) -> str:
    if value is None:
        return "exempt" if source == "operator" else "-"
    return f"{value}*" if source == "code" else value


def _opens(lane: LaneInfo, now_ms: int) -> str:
    if (opens_ms := as_ms(lane.opens)) is None:
        return "paused" if lane.paused else ""
    return f"{'paused' if lane.paused else 'in'} {format_duration(max(opens_ms - now_ms, 0))}"
