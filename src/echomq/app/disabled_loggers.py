"""Undoes a side effect of `dictConfig` and `fileConfig`, which disable every existing logger that they do not name."""

from __future__ import annotations

import logging
from typing import Final

_UNUSED: Final = logging.getLogger("echomq.unused")
"""A sentinel logger. No user disables it on purpose, so if it is disabled, `dictConfig` or `fileConfig` did that."""


def enable_loggers() -> None:
    """Enable EchoMQ's loggers if they were all disabled. Levels and handlers stay as configured."""
    if _UNUSED.disabled:
        for name, logger in logging.root.manager.loggerDict.copy().items():
            if isinstance(logger, logging.Logger) and name.partition(".")[0] == "echomq":
                logger.disabled = False
