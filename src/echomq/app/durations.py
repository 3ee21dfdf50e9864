"""Now in `identity/times.py`."""

from echomq.identity.times import format_duration

__all__ = ["format_duration"]
