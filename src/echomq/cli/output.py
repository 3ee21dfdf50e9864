"""Print command output: tables on a terminal, aligned text in a pipe, or JSON."""

from __future__ import annotations

import io
import json
import os
import shutil
import sys
import textwrap
from collections.abc import Collection, Sequence
from typing import Final, cast

from echomq.helpers.text import cut_to, printable
from echomq.helpers.url_passwords import without_passwords
from echomq.protocol.limits import MAX_TEXT, listed

_GAP: Final = 2
"""The number of spaces between the longest label and its value in the output of `fields`."""

_MIN_VALUE_WIDTH: Final = 24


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

    Long strings are truncated, unless `whole` is set, as it is for a document about a single job or schedule.
    """
    print(json.dumps(value if whole else _truncated(value), indent=2))


def _truncated(value: object) -> object:
    if isinstance(value, dict):
        return {_truncated(key): _truncated(item) for key, item in cast("dict[object, object]", value).items()}
    if isinstance(value, list | tuple):
        return [_truncated(item) for item in cast("Sequence[object]", value)]
    return listed(value) if isinstance(value, str) else value


def table(headings: Sequence[str], rows: Sequence[Sequence[str]], *, spare: Collection[str] = ()) -> None:
    """Print a table. A heading that begins with `>` is right-aligned.

    In a pipe each row is one line. On a terminal the table is fitted to the width, dropping the `spare` columns if
    necessary.
    """
    from echomq.cli import tables

    cells = [[printable(listed(cell)) for cell in row] for row in rows]
    if on_terminal():
        top, *lines = tables.fitted(headings, cells, shutil.get_terminal_size().columns, spare)
        print(f"\x1b[1m{top}\x1b[0m" if sys.stdout.isatty() else top, *lines, sep="\n")
    else:
        print(*tables.aligned(headings, cells), sep="\n")


def fields(pairs: Sequence[tuple[str, str]], *, wrap: bool = False, whole: bool = False) -> None:
    """Print aligned `name: value` lines. A pair with an empty name continues the previous field.

    `wrap` wraps the lines to the terminal's width. Values are truncated to `MAX_TEXT` unless `whole` is set.
    """
    width = max((len(name) for name, _ in pairs), default=0) + 1 + _GAP
    for name, value in pairs:
        text = f"{name and name + ':':<{width}}{printable(value if whole else cut_to(value, MAX_TEXT))}".rstrip()
        if wrap and on_terminal():
            columns = max(shutil.get_terminal_size().columns, width + _MIN_VALUE_WIDTH)
            text = textwrap.fill(text, columns, subsequent_indent=" " * width, break_on_hyphens=False)
        print(text)
