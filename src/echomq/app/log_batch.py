"""Writes the log lines of one round trip together, because a write costs more than making a line."""

from __future__ import annotations

import logging
import select
import threading
from collections import defaultdict
from typing import Final, TextIO

_ATOMIC_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)
"""The most that a pipe takes in one piece. A longer write could be torn by another process that shares the pipe."""


class _Batch(threading.local):
    """Holds back this thread's lines until the block ends. The block must not await."""

    held: dict[BatchingHandler, list[str]] | None = None

    def __enter__(self) -> None:
        self.held = defaultdict(list)

    def __exit__(self, *_: object) -> None:
        held, self.held = self.held or {}, None
        for handler, lines in held.items():
            handler.write(lines)


log_batch: Final = _Batch()


class BatchingHandler(logging.StreamHandler[TextIO]):
    """Writes each record at once, except inside `with log_batch`."""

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
