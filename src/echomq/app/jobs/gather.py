"""The former path of `resuming/gather.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.jobs.resuming.gather import Gather

__all__ = ["Gather"]
