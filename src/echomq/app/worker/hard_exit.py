"""Exits the worker process at once, without waiting for its threads."""

from __future__ import annotations

import logging
import os
import sys
import threading
from contextlib import suppress
from typing import NoReturn

from echomq.app.execution.lifespan import CLEANUP_TIMEOUT_S


def end_process(code: int = 0) -> NoReturn:
    """Flush the output and exit with `code`, even if the streams are closed, broken, full or locked."""
    try:
        flush_output()
    finally:
        os._exit(code)


def flush_output() -> None:
    """Close the logs and flush the standard streams, for a limited time."""
    with suppress(RuntimeError):  # no thread can be started
        flusher = threading.Thread(target=_flush, daemon=True)
        flusher.start()
        flusher.join(CLEANUP_TIMEOUT_S)


def _flush() -> None:
    for flush in (logging.shutdown, *(stream.flush for stream in (sys.stdout, sys.stderr) if stream is not None)):
        with suppress(Exception):
            flush()
