"""Tracks the running generator job, so that its cursors can follow its items (`resuming/cursor_items.py`)."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, NamedTuple

from echomq.app.payload.memo_values import MemoValue


class YieldingJob(NamedTuple):
    """A running generator job, and its run."""

    id: str
    run: object
    items: list[object]
    form: MemoValue
    """Encodes a list of items, without a codec."""
    checks: list[Callable[[], str | None]]
    """For each of the job's cursors, a function that returns the reason if the items are incomplete."""


yielding_job: Final = ContextVar[YieldingJob | None]("echomq yielding job", default=None)
