"""Writes the log lines of one round trip together, because a write costs more than formatting a line.

Creating a `LogRecord` costs even more, so it is skipped if only the worker's own handler would receive the record: see
`only_reader`.
"""

from __future__ import annotations

import logging
import select
import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import FunctionType
from typing import Final, TextIO

_ATOMIC_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)
"""The largest atomic write to a pipe. A longer write could interleave with another process's writes to the pipe."""


class JobError(Exception):
    """A stand-in for a job's exception in a record's `exc_info`, with the message and traceback as text.

    The original exception is gone by the time the server confirms the outcome, and may have been raised in another
    process.
    """


class LineFormatter(logging.Formatter):
    """A formatter that can also format lines without creating log records."""

    writes_fields = True
    """Whether `lines` needs a job's fields other than `traceback`."""

    def lines(self, logger: str, level: int, entries: Iterable[tuple[str, Mapping[str, object]]]) -> list[str]:
        """Return the lines that `format` would produce for records created now. Each entry is (message, extra
        fields)."""
        raise NotImplementedError


class _Batch(threading.local):
    """Buffers this thread's log lines until the block ends. The block must not await."""

    held: dict[BatchingHandler, list[str]] | None = None

    def __enter__(self) -> None:
        self.held = defaultdict(list)

    def __exit__(self, *_: object) -> None:
        held, self.held = self.held or {}, None
        for handler, lines in held.items():
            handler.write(lines)


log_batch: Final = _Batch()


class BatchingHandler(logging.StreamHandler[TextIO]):
    """Writes each record at once, except inside `with log_batch`. `filters` must let all of EchoMQ's records pass."""

    def __init__(self, formatter: LineFormatter, *filters: logging.Filter) -> None:
        super().__init__()
        self.formatter = self.own_formatter = formatter
        self.own_filters = [*filters]
        self.filters.extend(filters)

    def handle(self, record: logging.LogRecord) -> bool:
        held = log_batch.held
        if held is None:
            return super().handle(record)
        if not (passed := self.filter(record)):
            return False
        try:
            line = self.format(passed if isinstance(passed, logging.LogRecord) else record)
        except Exception:  # noqa: BLE001  (as in `emit`)
            self.handleError(record)
        else:
            held[self].append(line)  # no lock is needed, since the list is this thread's own
        return True

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802  (overrides logging.Handler)
        with suppress(ValueError):  # the standard method raises this if stderr is closed
            super().handleError(record)

    def write(self, lines: list[str]) -> None:
        widest = max(map(len, lines), default=0) * (1 if all(map(str.isascii, lines)) else 4)
        count = max(1, _ATOMIC_BYTES // (widest + 1))
        self.acquire()
        try:
            for first in range(0, len(lines), count):
                self.stream.write(self.terminator.join(lines[first : first + count]) + self.terminator)
                self.stream.flush()
        except Exception:  # noqa: BLE001  (as in `emit`)
            self.handleError(logging.makeLogRecord({"msg": f"{len(lines)} lines"}))
        finally:
            self.release()


def only_reader(logger: logging.Logger, level: int) -> BatchingHandler | None:
    """Return the `BatchingHandler` if it is the only code that would see this logger's records, or else None.

    Records could also be seen by another handler, a custom filter, formatter or record factory, or a patched `Logger`
    method, such as Sentry installs.
    """
    kind = type(logger)
    for method in (kind.makeRecord, kind.handle, kind.callHandlers):
        if type(method) is not FunctionType or method.__globals__ is not logging.__dict__:
            return None
    if logger.filters or logging.getLogRecordFactory() is not logging.LogRecord:
        return None
    handlers = logger.handlers
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        handlers = handlers + logger.handlers
    if len(handlers) != 1 or type(handler := handlers[0]) is not BatchingHandler:
        return None
    is_unmodified = handler.formatter is handler.own_formatter and handler.filters == handler.own_filters
    return handler if is_unmodified and handler.level <= level else None
