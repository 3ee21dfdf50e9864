"""The `before_enqueue` hooks of middleware, which see every send."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, TypeAlias


class Sending:
    """A job that is about to be sent, as `before_enqueue` sees it.

    Attributes:
        name (str): The job's name.
        queue (str): The job's queue.
        meta (dict[str, object]): Whatever you add here, the job reads as `current_job().meta`.
        args (tuple[object, ...]): The positional arguments as the caller gave them, not yet checked. Only read them.
        kwargs (Mapping[str, object]): The keyword arguments, like `args`.
    """

    __slots__ = ("args", "internal_mq", "kwargs", "meta", "name", "queue")

    def __init__(
        self,
        name: str,
        queue: str,
        meta: dict[str, object],
        args: tuple[object, ...] = (),
        kwargs: Mapping[str, object] | None = None,
    ) -> None:
        self.name = name
        self.queue = queue
        self.meta = meta
        self.args = args
        self.kwargs: Mapping[str, object] = MappingProxyType(kwargs or {})
        self.internal_mq: Any = None  # the app, set by a `Watcher` hook


SendHook: TypeAlias = Callable[[Sending], object]
