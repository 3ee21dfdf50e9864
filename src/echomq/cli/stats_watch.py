"""`echomq stats --watch`: show queue counts and throughput at an interval."""

from __future__ import annotations

import json as json_
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from echomq.app.inspect.queue_names import all_queues
from echomq.app.inspect.queues import overviews
from echomq.cli import output, queue_rows

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from echomq.app.inspect.overview import QueueOverview
    from echomq.wire import Connector

_RESCAN_S: Final = 30.0
"""How often to scan the server for new queues."""

HEADINGS: Final = (*queue_rows.HEADINGS[:-1], ">done/s", ">failed/s", "notes")


class Watch:
    """Polls the queues at an interval, until Ctrl-C or a given number of readings."""

    def __init__(
        self,
        conn: Connector,
        queue: str | None,
        queues: Sequence[str],
        seconds: float,
        times: int | None,
        *,
        exact: bool = False,
    ) -> None:
        self._conn = conn
        self._all = queue is None
        self._queues = queues
        self._seconds = seconds
        self._times = times
        self._exact = exact
        self._looked = time.monotonic()
        self._before: dict[str, QueueOverview] = {}
        self._broken: list[str] = []

    def run(self, *, json: bool) -> None:
        """Print each reading. On a terminal it replaces the previous one."""
        for found in self._readings():
            if json:
                print(json_.dumps(self._json(found)), flush=True)
            else:
                output.clear()
                output.line(f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S %Z}")
                if found:
                    output.table(HEADINGS, self._rows(found))
                elif not self._broken:
                    output.line("there are no queues on this server")
                for warning in self._broken:
                    output.warn(warning)
                print(flush=True)
            self._before = {each.queue: each for each in found}

    def _readings(self) -> Iterator[list[QueueOverview]]:
        done = 0
        while True:
            yield self._read()
            done += 1
            if self._times is not None and done >= self._times:
                return
            time.sleep(self._seconds)  # the interval of --watch

    def _read(self) -> list[QueueOverview]:
        if self._all and time.monotonic() - self._looked > _RESCAN_S:
            self._queues = self._conn.run(all_queues(scan_all=self._exact))
            self._looked = time.monotonic()
        found, broken = self._conn.run(overviews(self._queues, exact=self._exact))
        self._broken = queue_rows.unreadable(broken)
        return found

    def _speed(self, each: QueueOverview) -> tuple[float, float] | None:
        """Return completed and failed jobs per second since the last reading, by the server's clock."""
        before = self._before.get(each.queue)
        if before is None or each.seen.now_ms <= before.seen.now_ms:
            return None
        seconds = (each.seen.now_ms - before.seen.now_ms) / 1_000
        done = (each.seen.completed - before.seen.completed) / seconds
        return done, (each.seen.failed - before.seen.failed) / seconds

    def _rows(self, found: list[QueueOverview]) -> list[list[str]]:
        rows: list[list[str]] = []
        speeds = [self._speed(each) for each in found]
        for each, speed in zip(found, speeds, strict=True):
            rows.append(_with_speed(queue_rows.row(each), speed))
        if self._all and found:
            known = [speed for speed in speeds if speed is not None]
            total = (sum(done for done, _ in known), sum(failed for _, failed in known)) if known else None
            rows.append(_with_speed(queue_rows.total_row(found), total))
        return rows

    def _json(self, found: list[QueueOverview]) -> dict[str, object]:
        document = queue_rows.stats_json(found) | {"warnings": self._broken}
        speeds = {each.queue: self._speed(each) for each in found}
        document["per_second"] = {
            queue: {"completed": round(speed[0], 3), "failed": round(speed[1], 3)}
            for queue, speed in speeds.items()
            if speed is not None
        }
        return document


def _with_speed(row: list[str], speed: tuple[float, float] | None) -> list[str]:
    shown = [f"{each:,.1f}" for each in speed] if speed else ["-", "-"]
    return [*row[:-1], *shown, row[-1]]
