"""What the rounds have shown: the figures of a line, beside each other."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from measures import Figures
from rows import ROWS, Line

Rounds = Mapping[str, Mapping[str, Sequence[Figures]]]
"""By row and contestant; the first of a row is what the others are compared with."""


class Entry(NamedTuple):
    """One contestant's figure, and how many times as good the first one's is, both as they are written."""

    key: str
    figure: str
    times: str


def lines(rounds: Rounds, rows: Sequence[str], finer: int = 0) -> Iterator[tuple[str, list[Entry]]]:
    """Each line's title with its entries, which have `finer` more digits than the pages show."""
    for row in rows:
        for line in ROWS[row].lines:
            entries = []
            first: Sequence[Figures] = ()
            for key, seen in rounds[row].items():
                figure = written(median(seen, line.figure), line.digits + finer) + line.unit
                entries.append(Entry(key, figure, advantage(line, first, seen, finer) if first else ""))
                first = first or seen
            yield line.title, entries


def median(seen: Sequence[Figures], figure: str) -> float:
    return statistics.median(each[figure] for each in seen)


def rounded(value: float, digits: int = 2) -> float:
    """To so many significant digits."""
    return float(f"{value:.{digits}g}")


def written(value: float, digits: int = 2) -> str:
    """With so many significant digits: 25,000, 3.0, 0.56."""
    if not (value := rounded(value, digits)):
        return "0"
    decimals = max(0, digits - 1 - math.floor(math.log10(abs(value))))
    return f"{value:,.{decimals}f}"


def advantage(line: Line, first: Sequence[Figures], other: Sequence[Figures], finer: int = 0) -> str:
    """The ratio of the two medians as they are written, so that a reader can check it, and the range of the rounds'.

    Where rounding takes the ratio out of that range, the range is widened.
    """
    above, below = (first, other) if line.more else (other, first)
    medians = tuple(rounded(median(seen, line.figure), line.digits + finer) for seen in (above, below))
    if not all(medians):
        return ""
    pairs = [medians, *((a[line.figure], b[line.figure]) for a, b in zip(above, below, strict=False))]
    ratios = [a / b for a, b in pairs if b]
    ratio, least, most = (written(each, 2 + finer) for each in (ratios[0], min(ratios), max(ratios)))
    return ratio if least == most or len(first) == 1 else f"{ratio} ({least} to {most})"


def faults(rounds: Rounds) -> Iterator[str]:
    """Who lost jobs, their results or their rows, or ran them again, in the worst round."""
    for row, contestants in rounds.items():
        for key, seen in contestants.items():
            for what in ("lost", "repeated", "without a result", "without a row"):
                if worst := max(each.get(what, 0) for each in seen):
                    yield f"{row}, {key}: {worst:.0f} jobs {what}"
