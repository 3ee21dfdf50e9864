"""Protects EchoMQ's own loggers from the app's logging setup, in a worker, a job process or a supervisor.

`dictConfig` and `fileConfig` disable every existing logger that they do not name. And `logging` passes the error of a
filter, or of a handler that doesn't catch its own, to the code that logs. In a worker, that would interrupt a round
trip, and its jobs would stall.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

_UNUSED: Final = logging.getLogger("echomq.unused")
"""A sentinel logger. No user disables it on purpose, so if it is disabled, `dictConfig` or `fileConfig` did that."""


def protect_loggers() -> None:
    """Enable EchoMQ's loggers, and keep them from raising. Levels and handlers stay as configured."""
    enable_loggers()
    for logger in _own_loggers():
        # Override the method on the instance, because the app's loggers have the same class.
        vars(logger).setdefault("handle", partial(_handle_without_raising, logger))


def enable_loggers() -> None:
    """Enable EchoMQ's loggers if they were all disabled."""
    if _UNUSED.disabled:
        for logger in _own_loggers():
            logger.disabled = False


def _own_loggers() -> Iterator[logging.Logger]:
    for name, logger in logging.root.manager.loggerDict.copy().items():
        if isinstance(logger, logging.Logger) and name.partition(".")[0] == "echomq":
            yield logger


def _handle_without_raising(logger: logging.Logger, record: logging.LogRecord) -> None:
    try:
        type(logger).handle(logger, record)
    except Exception:  # noqa: BLE001  (it goes to stderr, like the error of a standard handler)
        with suppress(Exception):  # stderr may be closed
            logging.NullHandler().handleError(record)
