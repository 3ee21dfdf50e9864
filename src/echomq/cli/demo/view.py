"""The demo's progress display: a live table on a terminal, plain lines in a pipe, nothing with `--json`."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeAlias

from echomq.cli import output
from echomq.cli.demo.report import Lateness
from echomq.protocol.replies import Counts

if TYPE_CHECKING:
    from rich.table import Table

LINE_S = 1.0
"""How often a plain line is printed."""


@dataclass(frozen=True, slots=True)
class ViewState:
    """A snapshot of the demo's progress."""

    elapsed_s: float
    counts: Counts
    per_second: float
    lateness: Lateness | None

    def cells(self) -> list[tuple[str, str]]:
        """Return (heading, value) for each column."""
        counts, late = self.counts, self.lateness
        return [
            ("pending", f"{counts.pending:,}"),
            ("scheduled", f"{counts.schedule:,}"),
            ("active", f"{counts.active:,}"),
            ("done", f"{counts.completed:,}"),
            ("dead", f"{counts.dead:,}"),
            ("jobs/s", f"{self.per_second:,.0f}"),
            ("late (worst)", f"{late.median} ms ({late.worst} ms)" if late else "-"),
        ]


class Speed:
    """Jobs per second over the last second or so."""

    def __init__(self) -> None:
        self._seen: deque[tuple[float, int]] = deque()

    def at(self, now_s: float, done: int) -> float:
        """Record the number of completed jobs and return the current speed."""
        self._seen.append((now_s, done))
        while len(self._seen) > 2 and now_s - self._seen[1][0] >= 1:
            self._seen.popleft()
        since_s, before = self._seen[0]
        return (done - before) / (now_s - since_s) if now_s > since_s else 0.0


View: TypeAlias = Callable[[ViewState], None]


def silent(_: ViewState, /) -> None:
    """A view that prints nothing."""


class _Lines:
    """Prints one plain line per second."""

    def __init__(self) -> None:
        self._next_s = 0.0

    def __call__(self, state: ViewState, /) -> None:
        now_s = time.monotonic()
        if now_s < self._next_s:
            return
        self._next_s = now_s + LINE_S
        cells = "  ".join(f"{name} {value}" for name, value in state.cells())
        print(f"{state.elapsed_s:5.1f} s  {cells}", flush=True)


@contextmanager
def view_for(*, machine: bool) -> Generator[View]:
    """Yield the progress display that suits stdout, or a silent one if `machine` (JSON output) is set."""
    if machine:
        yield silent
    elif not output.on_terminal():
        yield _Lines()
    else:
        from rich.live import Live

        with Live(auto_refresh=False) as live:
            yield lambda state: live.update(_table(state), refresh=True)


def _table(state: ViewState) -> Table:
    from rich.table import Table

    table = Table(title=f"echomq demo, {state.elapsed_s:.1f} s", title_justify="left")
    cells = state.cells()
    for name, _ in cells:
        table.add_column(name, justify="right", min_width=len(name), no_wrap=True)
    table.add_row(*(value for _, value in cells))
    return table
