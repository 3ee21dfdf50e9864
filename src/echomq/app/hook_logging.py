"""Lets startup hooks set up logging, although `echomq worker` has given the root logger a handler before they run.

That handler is only a default. It gives way to `basicConfig` and to a handler that prints, and stays beside one that
writes elsewhere. It is on the root logger until the hooks have ended, since they may log, adjust it or wrap it.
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
    """What the command has set up, and which of it the flags have asked for."""

    handler: logging.Handler
    may_print: Callable[[logging.Handler], bool]
    has_level: bool
    has_format: bool


class _RootHandlers(list[logging.Handler]):
    """Seems empty to `basicConfig`, which otherwise does nothing.

    A list that really was empty would make `logging.info` call `basicConfig` too. A patch of that function would miss
    the modules that have imported it by name.
    """

    def __init__(self, own: WorkerLog) -> None:
        super().__init__(logging.root.handlers)
        self._own = own
        self.is_configured = False

    def __len__(self) -> int:
        caller = sys._getframe(1).f_code.co_name  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        if caller == "basicConfig" and self == [self._own.handler]:
            if not self._own.has_format:
                self.is_configured = True
                return 0
            log.warning("logging.basicConfig in a startup hook has no effect; leave out --log-format to use it")
        return super().__len__()


worker_logs: Final[list[WorkerLog]] = []
"""The command adds its own here."""


@contextmanager
def open_to_hooks() -> Generator[None, None, None]:
    """Let the code in this block replace the worker's log."""
    root, ours = logging.root, logging.getLogger("echomq")
    own = next((each for each in worker_logs if each.handler in root.handlers), None)
    if own is None:
        yield
        return

    def stays(_: object = None) -> bool:
        others = [each for each in root.handlers if each is not own.handler]
        if own.has_format or not others or own.handler not in root.handlers:
            return True
        return not (handlers.is_configured or any(map(own.may_print, others)))

    root.handlers = handlers = _RootHandlers(own)
    own.handler.addFilter(stays)
    level = ours.level
    if not own.has_level:
        ours.setLevel(logging.NOTSET)  # so that the level of a hook's root logger counts
    try:
        yield
    finally:
        own.handler.removeFilter(stays)
        root.handlers = [each for each in root.handlers if each is not own.handler or stays()]
        if own.handler in root.handlers and not ours.level:
            ours.setLevel(level)
