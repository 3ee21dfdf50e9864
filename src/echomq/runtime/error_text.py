"""Formats an exception as text of bounded length, for a job's row and for the log.

The stacks come from the cache in helpers/tracebacks.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import blake2b
from itertools import chain, groupby, islice, starmap
from traceback import TracebackException
from types import TracebackType
from typing import Any, Final, TypeAlias

from echomq.helpers.exception_groups import errors_to_name
from echomq.helpers.tracebacks import exceptions_in, stack_of
from echomq.helpers.url_passwords import without_passwords

ShortError: TypeAlias = tuple[str, str]
"""A digest of the types and stacks of an error and its causes, and the text to store if that digest keeps recurring."""

MAX_TEXT: Final = 8 * 1024
"""Bytes of a failure's text that are kept in the row: the message and the traceback."""

LINE: Final = 200
"""The most characters of external text to quote in a log line."""

_MAX_MESSAGE: Final = 2 * 1024
_MAX_SHORT_FRAME: Final = 512
_MAX_SHORT_MESSAGES: Final = 5
"""The most messages of causes and notes in a short error. Each takes one line."""

_DETAIL_LEVELS: Final = ((30, _MAX_MESSAGE), (10, 1_024), (3, 512), (1, 256))
"""Ever tighter limits to try until a traceback fits, as (frames per exception, bytes per message)."""
_FRAME_LINE: Final = re.compile(r'([ |]+)File ".*", line ')
_HEADING: Final = "(most recent call last):\n"
_CUT: Final = "\n... the middle is left out ...\n"

# The built-in descriptors of these attributes. Reading through them is safe even if a user's exception class overrides
# the attribute with a property.
_TRACEBACK: Final[Any] = BaseException.__dict__["__traceback__"]
_QUALNAME: Final[Any] = type.__dict__["__qualname__"]

_MAX_RECENT_TEXTS: Final = 64
_recent_texts: Final[dict[str, tuple[str, ShortError | None]]] = {}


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
    return with_traceback(_head(error, message_limit), error)


def retry_texts(error: BaseException) -> tuple[str, ShortError | None]:
    """Return an error's `failure_text`, and its `ShortError` if it has frames and can be inspected."""
    with suppress(BaseException):  # a user's exception class may raise anything
        exceptions, head = exceptions_in(error, traceback_of(error)), _head(error, _MAX_MESSAGE)
        stack = _digest("".join(starmap(_outline, exceptions)))
        messages = [list(described.format_exception_only()) for described, _ in exceptions]
        # In an outage even the messages tend to be the same, so the finished texts can be reused.
        if (texts := _recent_texts.get(key := _digest(repr((stack, head, messages))))) is None:
            short_text = _short_text(head, *exceptions[0], chain.from_iterable(messages))
            if len(_recent_texts) >= _MAX_RECENT_TEXTS:
                _recent_texts.clear()
            texts = _recent_texts[key] = (
                with_traceback(head, error),
                None if short_text is None else (stack, short_text),
            )
        return texts
    return failure_text(error), None


def _outline(described: TracebackException, raised: BaseException) -> str:
    """Return an exception's type, its links to other exceptions and its stack, but not its message."""
    links = described.__cause__ is None, described.__context__ is None, len(described.exceptions or ())
    return "".join((f"{class_path(raised)} {links}\n", *described.stack.format()))


def _digest(text: str) -> str:
    return blake2b(_encoded(text), digest_size=16).hexdigest()


def _short_text(head: str, whole: TracebackException, error: BaseException, messages: Iterable[str]) -> str | None:
    """Return `head`, the frame that raised and, because users search for them, the messages of causes and notes.

    The lines after `head` are indented like frames, so that every release reads them as the traceback.
    """
    stack = stack_of(traceback_of(errors_to_name(error)[0])) or whole.stack
    frame = next((piece for piece in reversed(stack.format()) if _FRAME_LINE.match(piece)), None)
    if frame is None:
        return None
    lines = [head, shortened(without_passwords(_plain(frame)).rstrip(), _MAX_SHORT_FRAME)]
    if not _has_only_frames(whole, error):
        distinct = islice(dict.fromkeys(messages), _MAX_SHORT_MESSAGES)
        lines += (f"  {one_line(without_passwords(message).strip())}" for message in distinct)
    return "\n".join(lines)


def _head(error: BaseException, limit: int) -> str:
    """Return `TypeName: message`. A task group gets that of its first real error, and the classes of the others."""
    first, *others = errors_to_name(error)
    name = _name(first)
    message = _read(lambda: without_passwords(_plain(str(first))), "text")
    head = f"{name}: {message}" if message else name
    if other_names := sorted(set(map(_name, others)) - {name}):
        line, newline, rest = head.partition("\n")
        head = f"{line} (and {', '.join(other_names)}){newline}{rest}"
    return shortened(head, limit)


def summary(error: BaseException) -> str:
    """Return an error's class and message as one line, as its `failure_text` begins."""
    return one_line(_head(error, _MAX_MESSAGE), 2 * LINE)


def class_path(error: BaseException) -> str:
    """Return the module and name of an error's class, such as `builtins.KeyError`.

    For a task group, that is the class of its first real error.
    """
    error = errors_to_name(error)[0]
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
        whole, _ = exceptions_in(error, traceback_of(error))[0]
        if not _has_only_frames(whole, error):
            pieces = list(whole.format())
            # Make sure that the traceback starts with a heading, which `split_traceback` uses to find the end of the
            # message.
            return pieces if pieces[0].endswith(_HEADING) else [f"Traceback {_HEADING}", *pieces]
    return stack_of(traceback_of(error)).format()


def _has_only_frames(whole: TracebackException, error: BaseException) -> bool:
    return not (whole.__cause__ or whole.__context__ or whole.exceptions or getattr(error, "__notes__", None))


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
