"""The former path of `concurrency/auto_slots.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.worker.concurrency.auto_slots import AutoSlots

__all__ = ["AutoSlots"]
