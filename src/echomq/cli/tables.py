"""Lay out a table for a terminal, so that it fits and nothing is cut off."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from rich.cells import cell_len, chop_cells

RIGHT: Final = ">"
"""A heading with this prefix marks a right-aligned column."""

_GAP: Final = "  "
_EMPTY: Final = ("", "-", "0")


def aligned(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the table as aligned lines: the headings, then one line per row."""
    widths = _widths(headings, rows)
    names = [heading.lstrip(RIGHT).upper() for heading in headings]
    return [_GAP.join(map(_padded, row, widths, headings, strict=False)).rstrip() for row in (names, *rows)]


def fitted(headings: Sequence[str], rows: Sequence[Sequence[str]], width: int, spare: Collection[str]) -> list[str]:
    """Like `aligned`, but fit the table into `width` terminal columns.

    Columns are placed from left to right. A column that does not fit is printed below each row, with its name. Columns
    that are `spare` or empty are placed last, and are omitted if they do not fit.
    """
    widths, columns = _widths(headings, rows), range(1, len(headings))
    filled = [at for at in columns if any(row[at] not in _EMPTY for row in rows)]
    wanted = [at for at in filled if headings[at] not in spare]
    beside, remaining = [0], width - widths[0]
    for at in dict.fromkeys([*wanted, *filled, *columns]):
        if len(_GAP) + widths[at] <= remaining:
            beside.append(at)
            remaining -= len(_GAP) + widths[at]
    beside.sort()
    top, *lines = aligned([headings[at] for at in beside], [[row[at] for at in beside] for row in rows])
    out = [top]
    for line, row in zip(lines, rows, strict=True):
        out += chop_cells(line, width) if cell_len(line) > width else [line]
        below = [(headings[at].lstrip(RIGHT), row[at]) for at in wanted if at not in beside and row[at] not in _EMPTY]
        out += _overflow_lines([f"{name}: {value}" for name, value in below], width)
    return out


def _overflow_lines(facts: Sequence[str], width: int) -> Iterator[str]:
    """Yield the indented lines to print below a table row, for the columns that did not fit.

    `facts` holds the text of each such column. Short texts share a line, and long ones are wrapped.
    """
    line_width, groups = max(width - 2 * len(_GAP), 2), list[str]()
    for fact in facts:
        if groups and cell_len(shared := f"{groups[-1]}; {fact}") <= line_width:
            groups[-1] = shared
        else:
            groups.append(fact)
    for group in groups:
        lines: list[str] = []
        for word in group.split(" "):
            if lines and cell_len(lines[-1]) + 1 + cell_len(word) <= line_width:
                lines[-1] += f" {word}"
            else:
                lines += chop_cells(word, line_width)
        yield from (_GAP * (2 if at else 1) + line for at, line in enumerate(lines))


def _widths(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> list[int]:
    names = [cell_len(heading.lstrip(RIGHT)) for heading in headings]
    return [max([name, *(cell_len(row[at]) for row in rows)]) for at, name in enumerate(names)]


def _padded(cell: str, width: int, heading: str) -> str:
    padding = " " * (width - cell_len(cell))
    return padding + cell if heading.startswith(RIGHT) else cell + padding
