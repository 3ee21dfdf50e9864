"""Print lanes with their limits, who has set them, and when each lane opens."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.lanes import LaneInfo
from echomq.cli import output
from echomq.identity.times import as_ms, format_duration

_HEADINGS: Final = ("lane", "id", ">depth", ">oldest", ">active", ">limit", ">weight", ">rate", "opens")


def print_lanes(lanes: Sequence[LaneInfo], now_ms: int) -> None:
    """Print a table. On a terminal that is too narrow leave out the ids, or print one lane after the other."""
    rows = [_row(each, now_ms) for each in lanes]
    used = [at for at in range(2, len(_HEADINGS)) if any(row[at] not in ("", "-") for row in rows)]
    for columns in (range(len(_HEADINGS)), [0, 1, *used], [0, *used]):
        headings, cells = [_HEADINGS[at] for at in columns], [[row[at] for at in columns] for row in rows]
        if 1 not in columns:
            cells = [[each.name or each.id, *row[1:]] for each, row in zip(lanes, cells, strict=True)]
        if output.fits(headings, cells):
            output.table(headings, cells)
            break
    else:
        for row in rows:
            output.fields([(_HEADINGS[at].lstrip(output.RIGHT), row[at] or "-") for at in (0, 1, *used)], wrap=True)
            output.line("")
    if any("code" in (each.limit_from, each.rate_from) for each in lanes):
        output.line("* from the code; any other limit or rate is an operator's")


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
