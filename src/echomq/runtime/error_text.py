"""Formats an exception as text of bounded length, for a job's row and for the log."""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import groupby
from types import TracebackType
from typing import Any, Final

from echomq.identity.url_passwords import without_passwords

MAX_TEXT: Final = 8 * 1024
"""Bytes of a failure's text that are kept in the row: the message and the traceback."""

LINE: Final = 200
"""The most characters of external text to quote in a log line."""

_MAX_MESSAGE: Final = 2 * 1024

_DETAIL_LEVELS: Final = ((30, _MAX_MESSAGE), (10, 1_024), (3, 512), (1, 256))
"""Ever tighter limits to try until a traceback fits, as (frames per exception, bytes per message)."""
_FRAME_LINE: Final = re.compile(r'([ |]+)File ".*", line ')
_HEADING: Final = "(most recent call last):\n"
_CUT: Final = "\n... the middle is left out ...\n"

# The built-in descriptors of these attributes. Reading through them is safe even if a user's exception class overrides
# the attribute with a property.
_TRACEBACK: Final[Any] = BaseException.__dict__["__traceback__"]
_QUALNAME: Final[Any] = type.__dict__["__qualname__"]


def shortened(text: str, limit: int = MAX_TEXT) -> str:
    """Truncate `text` to `limit` bytes."""
    data = _encoded(text)
    if len(data) <= limit:
        return text
    return data[: limit - 3].decode("utf-8", "ignore") + "..."


def failure_text(error: BaseException, message_limit: int = _MAX_MESSAGE) -> str:
    """Return `TypeName: message` and the traceback, in at most `MAX_TEXT` bytes and without the passwords of URLs.

    This works even if inspecting the exception raises.
    """
    name = _name(error)
    message = _read(lambda: without_passwords(_plain(str(error))), "text")
    return with_traceback(shortened(f"{name}: {message}" if message else name, message_limit), error)


def class_path(error: BaseException) -> str:
    """Return the module and name of an error's class, such as `builtins.KeyError`."""
    return f"{_read(lambda: _plain(type(error).__module__), 'module')}.{_name(error)}"


def with_traceback(head: str, error: BaseException) -> str:
    """Return `head`, followed by the error's stack frames, causes, notes and sub-exceptions."""
    head = shortened(head, _MAX_MESSAGE)
    max_bytes = MAX_TEXT - len(_encoded(head)) - len("\n")
    return f"{head}\n{_read(lambda: _fit_traceback(_traceback_pieces(error), max_bytes), 'traceback')}".rstrip()


def _traceback_pieces(error: BaseException) -> list[str]:
    """Return the traceback as Python prints it, one frame or message per item.

    For an exception without causes, notes or sub-exceptions, return only the frames.
    """
    # A user's exception class may raise anything here, but its frames can still be read.
    with suppress(BaseException):
        whole = traceback.TracebackException(type(error), error, traceback_of(error), lookup_lines=False, compact=True)
        if whole.__cause__ or whole.__context__ or whole.exceptions or getattr(error, "__notes__", None):
            pieces = list(whole.format())
            # Make sure that the traceback starts with a heading, which `split_traceback` uses to find the end of the
            # message.
            return pieces if pieces[0].endswith(_HEADING) else [f"Traceback {_HEADING}", *pieces]
    return traceback.format_tb(traceback_of(error))


def _fit_traceback(pieces: list[str], max_bytes: int) -> str:
    """Fit a traceback into `max_bytes`. Outer frames are dropped first, so that every exception is still named."""
    pieces = [without_passwords(_plain(piece)) for piece in pieces]
    data = b""
    for frames, limit in _DETAIL_LEVELS:
        data = _encoded("".join(_abridged(pieces, frames, limit)))
        if len(data) <= max_bytes:
            return data.decode()
    half = (max_bytes - len(_CUT)) // 2
    return data[:half].decode("utf-8", "ignore") + _CUT + data[-half:].decode("utf-8", "ignore")


def _abridged(pieces: list[str], frames: int, limit: int) -> Iterator[str]:
    """Keep each exception's innermost `frames` frames, and `limit` bytes of each piece."""
    for indent, run in groupby(pieces, lambda piece: (call := _FRAME_LINE.match(piece)) and call[1]):
        kept = list(run)
        if indent is not None and len(kept) > frames:
            yield f"{indent}... outer calls left out: {len(kept) - frames:,}\n"
            kept = kept[-frames:]
        yield from (shortened(piece.removesuffix("\n"), limit) + "\n" for piece in kept)


def traceback_of(error: BaseException) -> TracebackType | None:
    """Return the real traceback, even if the class overrides `__traceback__`."""
    found: TracebackType | None = _TRACEBACK.__get__(error)
    return found


def one_line(about: object, limit: int = LINE) -> str:
    """Return the start of `str(about)` as a single line for the log."""
    text = _read(lambda: _plain(str(about)), "text").replace("\n", " ")
    return text if len(text) <= limit else f"{text[: limit - 3]}..."


def _plain(text: str) -> str:
    """Return an exact `str` of valid Unicode. An error may quote a file name that contains surrogates."""
    return _encoded(str.__str__(text)).decode()


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "backslashreplace")


def _name(error: BaseException) -> str:
    return _plain(_QUALNAME.__get__(type(error)))


def _read(get_text: Callable[[], str], part: str) -> str:
    try:
        return get_text()
    except BaseException as second:  # noqa: BLE001  (a user's class may raise anything; the job's own error counts)
        return f"<its {part} raised {_name(second)}>"
