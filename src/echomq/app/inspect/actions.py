"""The former path of `changes/actions.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.inspect.changes.actions import promote, remove, retry

__all__ = ["promote", "remove", "retry"]
