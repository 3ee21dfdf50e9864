"""Reads a worker's `concurrency`: a number, `auto`, or `auto:N` with a maximum."""

from __future__ import annotations

import re
from typing import Final

from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import integer

CONCURRENCY: Final = 10
MAX_CONCURRENCY: Final = 100_000
AUTO_MAX: Final = 200
"""The maximum number of slots for `auto` without `:N`."""

_AUTO: Final = re.compile(r"auto(?::([0-9]{1,20}))?")


def slot_range(concurrency: int | str, pool: int | None = None) -> tuple[int, int]:
    """Return the minimum and maximum number of slots.

    With `auto`, the minimum is raised to `pool`, the number of job processes, as far as the maximum allows.
    """
    if not isinstance(concurrency, str):
        slots = integer("concurrency", concurrency, least=1, most=MAX_CONCURRENCY)
        return slots, slots
    if (auto := _AUTO.fullmatch(concurrency)) is None:
        raise InvalidInputError(
            f"concurrency must be an integer, 'auto', or 'auto:N' for at most N jobs at once, not {concurrency!r:.200}"
        )
    most = integer("the maximum of concurrency auto", int(auto[1] or AUTO_MAX), least=1, most=MAX_CONCURRENCY)
    return min(max(CONCURRENCY, pool or 0), most), most
