"""The former path of `changes/send_again.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.inspect.changes.send_again import send_again

__all__ = ["send_again"]
