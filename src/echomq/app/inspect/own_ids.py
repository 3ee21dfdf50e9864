"""The former path of `searching/own_ids.py`, for a 0.6 that still runs after an upgrade on disk."""

from echomq.app.inspect.searching.own_ids import find

__all__ = ["find"]
