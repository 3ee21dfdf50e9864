"""Notices a log call whose arguments don't fit its format string.

pytest's log handler raises for such a call, but once a worker has run, EchoMQ's loggers catch every handler's error.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


@contextmanager
def checking_log_formats() -> Iterator[None]:
    """Fail at the end of the block if a record of EchoMQ's loggers could not be formatted, in any thread."""
    get_message, malformed = logging.LogRecord.getMessage, []

    def get_checked_message(record: logging.LogRecord) -> str:
        try:
            return get_message(record)
        except Exception as error:
            if str(record.name).partition(".")[0] == "echomq":
                malformed.append(f"{record.pathname}:{record.lineno}: {record.msg!r}: {error}")
            raise

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(logging.LogRecord, "getMessage", get_checked_message)
        yield
    if malformed:
        pytest.fail("a log call could not be formatted:\n" + "\n".join(dict.fromkeys(malformed)), pytrace=False)
