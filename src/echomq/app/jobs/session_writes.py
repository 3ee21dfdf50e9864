"""The former path of `resuming/session_writes.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.jobs.resuming.session_writes import watch

__all__ = ["watch"]
