"""What a stored error says: its types and messages without the code, and its cause without ids and numbers."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from echomq.app.errors import split_traceback
from echomq.identity.text import first_line
from echomq.protocol.errors import cause_first, failed_children
from echomq.protocol.views.job_view import LONG

_ANY: Final = "*"
"""Stands where the messages of one cause differ."""

_CODE: Final = re.compile(
    r'^([ |]*)File ".*", line \d.*(?:\n\1  .*)*'
    r"|^[ |+]*(?:Exception Group )?Traceback \(most recent call last\):$"
    r"|^[ |]*(?:The above exception was the|During handling of the above|\[Previous line repeated|\.\.\. ).*"
    r"|^ *\+-[-+ \d.]*$",
    re.MULTILINE,
)
"""A call with its source lines, and the words that Python puts between exceptions."""

_CHILDREN: Final = re.compile(r"(?:(?:discarded: )?child (?:JOB\w{11}|\*) failed: )+")
"""What `tell_parent.lua` puts before a child's error, once for each generation, or else a job that gathers."""
_TYPE: Final = re.compile(r"[^\W\d][\w.<>]*(?:: |$)|")
_NUMBERED: Final = r"(?=[^\W\d]*\d)\w+"
_VARIABLE: Final = re.compile(
    rf"((?<!\w)(?:[0-9a-fA-F]{{8}}(?:-[0-9a-fA-F]{{4}}){{3}}-[0-9a-fA-F]{{12}}|-?{_NUMBERED}(?:[-.,:]{_NUMBERED})*)|\*)"
)
"""A UUID, or words with a digit in them: `17`, `-0.5`, `ch_3Nx`, `10.0.0.7:443`."""


def messages(error: str) -> str:
    """Return the type and message of an error, and of its causes and sub-exceptions."""
    message, traceback = split_traceback(error)
    return f"{message}\n{_CODE.sub('', traceback)}" if traceback else message


def headline(error: str | None) -> str:
    """Return the line that a list shows of an error."""
    return first_line(cause_first(error or ""))


def says(error: str, text: str, *, match_case: bool) -> bool:
    """Whether an error's `messages` have a text, or the text is the whole line of a group of failures that it fits."""
    fold = str if match_case else str.casefold
    if fold(text) in fold(messages(error)):
        return True
    if _ANY not in text or len(text) > LONG:
        return False
    wanted, parts = _parts(text), _parts(line_of(error))
    return len(wanted) == len(parts) and all(
        each == _ANY or fold(each) == fold(part) for each, part in zip(wanted, parts, strict=True)
    )


def line_of(error: str | None) -> str:
    """Return the line by which an error is grouped, however much of the error was read."""
    return first_line((error or "").encode()[:LONG].decode("utf-8", "replace"))


def pattern_of(line: str) -> str:
    """Return an error's first line with a star for each id and number. The type stays, even with a digit in it."""
    return "".join(_ANY if at % 2 else part for at, part in enumerate(_parts(line)))


def cause_of(line: str) -> str:
    """Return the pattern of a first line, or for a parent that of the child that killed it."""
    return pattern_of(line[found.end() :] if (found := _CHILDREN.match(line)) else line)


def common_line(lines: Collection[str]) -> str:
    """Return one line for distinct lines of the same pattern: it keeps the ids and numbers that all of them have."""
    if len(lines) == 1 and len(failed_children(line := next(iter(lines)))) <= 1:
        return line
    return "".join(each[0] if len(set(each)) == 1 else _ANY for each in zip(*map(_parts, lines), strict=True))


def _parts(line: str) -> list[str]:
    """Split a line so that every second part is an id or a number."""
    children = _CHILDREN.match(line)
    rest = line[children.end() :] if children else line
    kind = found[0] if (found := _TYPE.match(rest)) else ""
    first, *others = _VARIABLE.split(rest[len(kind) :])
    return [f"{f'child {_ANY} failed: ' if children else ''}{kind}{first}", *others]
