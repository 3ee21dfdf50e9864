"""Lets startup hooks set up logging, although `echomq worker` has given the root logger a handler before they run.

That handler is only a default. It is replaced by `basicConfig` or by another handler that prints to the console, but is
kept alongside a handler that writes elsewhere. It stays on the root logger until the hooks have finished, because they
may log, adjust it or wrap it.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

log: Final = logging.getLogger("echomq.worker")


@dataclass(frozen=True, slots=True)
class WorkerLog:
    """The log handler that `echomq worker` installed, and whether the command's flags set the level and the format."""

    handler: logging.Handler
    may_print: Callable[[logging.Handler], bool]
    has_level: bool
    has_format: bool


class _RootHandlers(list[logging.Handler]):
    """A handler list that looks empty to `basicConfig`, which does nothing if the root logger has handlers.

    Other callers see the real length, because `logging.info` would call `basicConfig` if it found no handlers. Patching
    `basicConfig` instead would miss the modules that have already imported it by name.
    """

    def __init__(self, own: WorkerLog) -> None:
        super().__init__(logging.root.handlers)
        self._default = own
        self.is_configured = False

    def __len__(self) -> int:
        caller = sys._getframe(1).f_code.co_name  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        if caller == "basicConfig" and self == [self._default.handler]:
            if not self._default.has_format:
                self.is_configured = True
                return 0
            log.warning(
                "logging.basicConfig in a startup hook has no effect; remove --log-format to let it take effect"
            )
        return super().__len__()


worker_logs: Final[list[WorkerLog]] = []
"""`echomq worker` registers its log handler here."""


@contextmanager
def open_to_hooks() -> Generator[None]:
    """Let the code in this block replace the worker's default log handler."""
    root, echomq_logger = logging.root, logging.getLogger("echomq")
    default = next((worker_log for worker_log in worker_logs if worker_log.handler in root.handlers), None)
    if default is None:
        yield
        return

    def keeps_default_handler(_: object = None) -> bool:
        others = [handler for handler in root.handlers if handler is not default.handler]
        if default.has_format or not others or default.handler not in root.handlers:
            return True
        return not (handlers.is_configured or any(map(default.may_print, others)))

    root.handlers = handlers = _RootHandlers(default)
    default.handler.addFilter(keeps_default_handler)
    level = echomq_logger.level
    if not default.has_level:
        echomq_logger.setLevel(logging.NOTSET)  # inherit the level that a hook sets on the root logger
    try:
        yield
    finally:
        default.handler.removeFilter(keeps_default_handler)
        root.handlers = [
            handler for handler in root.handlers if handler is not default.handler or keeps_default_handler()
        ]
        if default.handler in root.handlers and not echomq_logger.level:
            echomq_logger.setLevel(level)
