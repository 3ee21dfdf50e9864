"""Waits for the wakes of a few queues with a connection for each, where no BLPOP can name two of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from echomq.runtime.connection_factory import ConnectionFactory
from echomq.runtime.consumer.wake_listener import WakeListener
from echomq.runtime.periodic_loop import BEAT_MS


class SeparateWakes:
    """Reports the wakes of `queues`, given by wake list. That is sooner than by polling, and needs no channels."""

    def __init__(self, dial: ConnectionFactory, queues: dict[str, str], on_wake: Callable[[str], object]) -> None:
        self._listeners = {
            key: WakeListener(dial, queue, partial(on_wake, queue), beat_ms=BEAT_MS) for key, queue in queues.items()
        }

    async def open(self) -> None:
        for listener in self._listeners.values():
            await listener.open()

    def listen_once(self, key: str) -> None:
        self._listeners[key].listen_once()

    def forget(self, key: str) -> None:
        """Nothing to do: a BLPOP under way cannot be taken back, and the group passes its wake on."""

    async def close(self) -> None:
        for listener in self._listeners.values():
            await listener.close()
