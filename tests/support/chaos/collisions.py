"""Makes the processes of a chaos run mint the same ids, and records each collision."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from echomq.app.client import flow_sending, sending
from echomq.identity.minter import Minter, minter, wall_clock_ms
from echomq.worker.execution.callback_jobs import CallbackFactory
from support.chaos.journal import Journal

_TICK_MS = 20
"""The resolution of the minters' clock. At one millisecond, these few processes would seldom mint at the same time."""


def share_ids(journal: Journal) -> None:
    """From now on, mint with node 0 and from sequence number 0, whichever node this process leases."""
    minter.node = 0
    Minter.node = property(lambda _: 0, lambda _, node: None)
    minter._is_random, minter._clock_ms = False, lambda: wall_clock_ms() // _TICK_MS * _TICK_MS

    def noting(function: Callable[..., Any], way: str) -> Callable[..., Any]:
        def call(*args: Any) -> Any:
            journal.write("collided", way=way)
            return function(*args)

        return call

    def build_callback(self: CallbackFactory, *args: Any) -> Any:
        callback = build(self, *args)
        journal.write("callback minted", minted=callback.id, follows=args[-1].id)
        return callback

    build, CallbackFactory._build_callback = CallbackFactory._build_callback, build_callback
    sending._Tries._id_taken = noting(sending._Tries._id_taken, "sends")
    flow_sending.with_later_ids = noting(flow_sending.with_later_ids, "flows")
