"""What the rounds have shown: the figures of a line, beside each other."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from measures import Figures
from rows import ROWS, Line

Rounds = Mapping[str, Mapping[str, Sequence[Figures]]]
"""By row and contestant; the first of a row is what the others are compared with."""


class Entry(NamedTuple):
    """One contestant's figure, and how many times as good the first one's is."""

    key: str
    figure: str
    times: float | None


def lines(rounds: Rounds, rows: Sequence[str]) -> Iterator[tuple[str, list[Entry]]]:
    """Each line's title with its entries."""
    for row in rows:
        for line in ROWS[row].lines:
            entries = []
            first: Sequence[Figures] = ()
            for key, seen in rounds[row].items():
                figure = line.form.format(median(seen, line.figure))
                entries.append(Entry(key, figure, ratio(line, first, seen)))
                first = first or seen
            yield line.title, entries


def median(seen: Sequence[Figures], figure: str) -> float:
    return statistics.median(each[figure] for each in seen)


def ratio(line: Line, first: Sequence[Figures], other: Sequence[Figures]) -> float | None:
    """The median of the rounds' ratios: two that ran one after the other have met the same machine."""
    pairs = [(ours[line.figure], theirs[line.figure]) for ours, theirs in zip(first, other, strict=False)]
    ratios = [ours / theirs if line.more else theirs / ours for ours, theirs in pairs if ours and theirs]
    return statistics.median(ratios) if ratios else None


def faults(rounds: Rounds) -> Iterator[str]:
    """Who lost jobs or their results, or ran them again, in the worst round."""
    for row, contestants in rounds.items():
        for key, seen in contestants.items():
            for what in ("lost", "repeated", "without a result"):
                if worst := max(each.get(what, 0) for each in seen):
                    yield f"{row}, {key}: {worst:.0f} jobs {what}"
