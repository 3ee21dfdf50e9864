"""The `before_enqueue` hooks of middleware, which see every send."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias


class Sending:
    """A job about to be sent. Whatever is in `meta` appears in `current_job().meta` on the worker."""

    __slots__ = ("meta", "name", "queue")

    def __init__(self, name: str, queue: str, meta: dict[str, object]) -> None:
        self.name = name
        self.queue = queue
        self.meta = meta


SendHook: TypeAlias = Callable[[Sending], object]
