"""Now in `identity/text.py` and `identity/times.py`."""

from echomq.identity.text import first_line
from echomq.identity.times import format_duration, local_and_utc, parse_duration
from echomq.identity.times import utc_text as utc_time

__all__ = ["first_line", "format_duration", "local_and_utc", "parse_duration", "utc_time"]
