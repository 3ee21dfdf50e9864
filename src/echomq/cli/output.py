"""Print command output: tables on a terminal, aligned text in a pipe, or JSON."""

from __future__ import annotations

import io
import json
import os
import shutil
import sys
import textwrap
from collections.abc import Sequence
from typing import Final, cast

from echomq.identity.text import cut_to, printable
from echomq.identity.url_passwords import without_passwords
from echomq.protocol.limits import MAX_TEXT, listed

RIGHT: Final = ">"
"""A heading with this prefix marks a right-aligned column."""

_GAP: Final = 2
"""Spaces between two columns."""

_LAST_COLUMN_WIDTH: Final = 24
"""The minimum width of the last column, which wraps."""


def prepare() -> None:
    """Escape characters that the terminal cannot encode, instead of crashing on them."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def on_terminal() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def clear() -> None:
    if on_terminal():
        from rich.console import Console

        Console().clear()


def line(text: str) -> None:
    print(printable(cut_to(without_passwords(text), MAX_TEXT)))


def warn(text: str) -> None:
    print(f"echomq: {printable(cut_to(without_passwords(text), MAX_TEXT))}", file=sys.stderr)


def document(value: object, *, whole: bool = False) -> None:
    """Print a command's JSON document. It is ASCII, so the terminal's encoding does not matter.

    Texts are cut as in a listing, unless the document is about one thing and wanted `whole`.
    """
    print(json.dumps(value if whole else _listed(value), indent=2))


def _listed(value: object) -> object:
    if isinstance(value, dict):
        return {_listed(key): _listed(each) for key, each in cast("dict[object, object]", value).items()}
    if isinstance(value, list | tuple):
        return [_listed(each) for each in cast("Sequence[object]", value)]
    return listed(value) if isinstance(value, str) else value


def _print_rich(headings: Sequence[str], cells: Sequence[Sequence[str]]) -> None:
    """Print a table without truncating ids or numbers, even if the terminal then has to wrap lines."""
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    console = Console()
    kept = _visible_columns(headings, cells, console.width)
    shown = Table(box=None, padding=(0, _GAP, 0, 0), pad_edge=False, header_style="bold")
    for at in kept:
        right = headings[at].startswith(RIGHT)
        shown.add_column(
            Text(headings[at].lstrip(RIGHT)),
            justify="right" if right else "left",
            no_wrap=right or at != kept[-1],
            overflow="fold",
        )
    for row in cells:
        shown.add_row(*(Text(row[at]) for at in kept))
    widths = _widths(headings, cells)
    last = widths[kept[-1]] if headings[kept[-1]].startswith(RIGHT) else min(widths[kept[-1]], _LAST_COLUMN_WIDTH)
    needed = sum(widths[at] + _GAP for at in kept[:-1]) + last
    (console if console.width >= needed else Console(width=needed)).print(shown)


def _widths(headings: Sequence[str], cells: Sequence[Sequence[str]]) -> list[int]:
    from rich.cells import cell_len

    names = [cell_len(heading.lstrip(RIGHT)) for heading in headings]
    return [max([name, *(cell_len(row[at]) for row in cells)]) for at, name in enumerate(names)]


def _visible_columns(headings: Sequence[str], cells: Sequence[Sequence[str]], width: int) -> list[int]:
    """Choose the columns to show. On a narrow terminal, drop empty ones starting from the right."""
    widths = _widths(headings, cells)
    kept = list(range(len(headings)))
    for at in reversed(range(1, len(headings))):
        if sum(widths[each] + _GAP for each in kept) <= width:
            break
        if cells and all(row[at] in ("", "-", "0") for row in cells):
            kept.remove(at)
    return kept


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table. Prefix a heading with RIGHT to right-align its column."""
    cells = [[printable(listed(cell)) for cell in row] for row in rows]
    if on_terminal():
        _print_rich(headings, cells)
        return
    names = [heading.lstrip(RIGHT).upper() for heading in headings]
    widths = _widths(headings, cells)
    for row in (names, *cells):
        print((" " * _GAP).join(map(_padded, row, widths, headings)).rstrip())


def _padded(cell: str, width: int, heading: str) -> str:
    from rich.cells import cell_len

    room = " " * (width - cell_len(cell))
    return room + cell if heading.startswith(RIGHT) else cell + room


def fits(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Whether the terminal, if there is one, is wide enough for a table."""
    *widths, last = _widths(headings, [[listed(cell) for cell in row] for row in rows])
    needed = sum(widths) + _GAP * len(widths) + min(last, _LAST_COLUMN_WIDTH)
    return not on_terminal() or needed <= shutil.get_terminal_size().columns


def fields(pairs: Sequence[tuple[str, str]], *, wrap: bool = False, whole: bool = False) -> None:
    """Print aligned `name: value` lines. An empty name continues the one before. `wrap` fits them to a terminal.

    Values are cut at the limit of a stored text, unless they are wanted `whole`.
    """
    width = max((len(name) for name, _ in pairs), default=0) + 1 + _GAP
    for name, value in pairs:
        text = f"{name and name + ':':<{width}}{printable(value if whole else cut_to(value, MAX_TEXT))}".rstrip()
        if wrap and on_terminal():
            columns = max(shutil.get_terminal_size().columns, width + _LAST_COLUMN_WIDTH)
            text = textwrap.fill(text, columns, subsequent_indent=" " * width, break_on_hyphens=False)
        print(text)
