"""`echomq queues --watch`: show queue counts and throughput at an interval."""

from __future__ import annotations

import json as json_
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import count
from typing import Final, NamedTuple

from echomq.app.inspect.overview import QueueOverview
from echomq.app.inspect.queue_names import all_queues
from echomq.app.inspect.queues import overviews
from echomq.cli import chosen_app, output, queue_rows
from echomq.wire import Connector

_RESCAN_S: Final = 30.0
"""How often to scan the server for new queues."""

HEADINGS: Final = (*queue_rows.HEADINGS[:-1], ">done/s", ">failed/s", "notes")


class _Speed(NamedTuple):
    """Jobs completed and failed per second since the previous refresh, by the server's clock."""

    completed: float
    failed: float


def watch_queues(
    conn: Connector, queues: Sequence[str], seconds: float, times: int | None, *, all_: bool, exact: bool, json: bool
) -> None:
    """Print the queues' counts every `seconds`, until Ctrl-C or until they have been printed `times` times.

    With `all_`, queues that appear in the meantime are included.
    """
    before: dict[str, QueueOverview] = {}
    scanned_at = time.monotonic()
    for done in count(1):
        if all_ and time.monotonic() - scanned_at > _RESCAN_S:
            queues, scanned_at = conn.run(all_queues(*chosen_app.scope(), scan_all=exact)), time.monotonic()
        found, broken = conn.run(overviews(queues, exact=exact))
        speeds = {
            overview.queue: speed for overview in found if (speed := _speed(before.get(overview.queue), overview))
        }
        warnings = queue_rows.unreadable(broken)
        if json:
            _print_json(found, speeds, warnings)
        else:
            _print_table(found, speeds, warnings, total=all_)
        if done == times:
            return
        before = {overview.queue: overview for overview in found}
        time.sleep(seconds)


def _speed(before: QueueOverview | None, now: QueueOverview) -> _Speed | None:
    if before is None or now.seen.now_ms <= before.seen.now_ms:
        return None
    seconds = (now.seen.now_ms - before.seen.now_ms) / 1_000
    completed, failed = now.seen.completed - before.seen.completed, now.seen.failed - before.seen.failed
    return _Speed(completed / seconds, failed / seconds)


def _print_json(found: list[QueueOverview], speeds: dict[str, _Speed], warnings: list[str]) -> None:
    per_second = {queue: {name: round(n, 3) for name, n in speed._asdict().items()} for queue, speed in speeds.items()}
    print(json_.dumps(queue_rows.stats_json(found) | {"warnings": warnings, "per_second": per_second}), flush=True)


def _print_table(found: list[QueueOverview], speeds: dict[str, _Speed], warnings: list[str], *, total: bool) -> None:
    """Print the queues' current counts as a table. On a terminal, clear the previous table first."""
    output.clear()
    output.line(f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S %Z}")
    if found:
        rows = [_with_speed(queue_rows.row(overview), speeds.get(overview.queue)) for overview in found]
        if total:
            total_speed = _Speed(*map(sum, zip(*speeds.values(), strict=True))) if speeds else None
            rows.append(_with_speed(queue_rows.total_row(found), total_speed))
        output.table(HEADINGS, rows, spare=queue_rows.SPARE)
    elif not warnings:
        output.line("there are no queues on this server")
    for trouble in queue_rows.troubles(found):
        output.line(trouble)
    for warning in warnings:
        output.warn(warning)
    print(flush=True)


def _with_speed(row: list[str], speed: _Speed | None) -> list[str]:
    shown = [f"{rate:,.1f}" for rate in speed] if speed else ["-", "-"]
    return [*row[:-1], *shown, row[-1]]
