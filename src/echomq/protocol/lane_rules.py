"""Converts a lane's limit and rate to and from their stored form (protocol §6). Together they are the lane's *rule*.

For the options that a job gives, see `app/client/lane_options.py`.
"""

from __future__ import annotations

import math
from typing import Final, cast

from echomq.identity.errors import InvalidInputError
from echomq.protocol.limits import MAX_LANE_RATE
from echomq.protocol.validation import integer
from echomq.times.milliseconds import parse_rate

_UNITS: Final = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))


def stored_rate(what: str, rate: object) -> str:
    """Return "<n> <period ms>" for a rate such as "10/s", and "0 0" for `math.inf` or "none"."""
    if rate != math.inf and not isinstance(rate, str):
        raise InvalidInputError(f"{what} must be a string such as '10/s' or '100/1m', or math.inf, not {rate!r:.200}")
    max_starts, period_ms = (parse_rate(rate, what) if isinstance(rate, str) else None) or (0, 0)
    if max_starts > MAX_LANE_RATE:
        raise InvalidInputError(
            f"{what} {rate!r:.200} allows more than {MAX_LANE_RATE:,} starts per period, and the server has to store "
            "each start: express the rate over a shorter period"
        )
    return f"{max_starts} {period_ms}"


def rule_of(limit: float | None, rate: str | float | None) -> str | None:
    """Return "<limit> <n> <period ms>" for a `lane_limit` and a `lane_rate`, or None if neither is given."""
    if limit is None and rate is None:
        return None
    max_active = 0 if limit is None or limit == math.inf else integer("lane_limit", cast("int", limit), least=1)
    return f"{max_active} {stored_rate('lane_rate', math.inf if rate is None else rate)}"


def written_rate(most: int, period_ms: int) -> str:
    """Format a rate without rounding, in a form that `stored_rate` parses, such as `10/1s`."""
    unit, size = next(candidate for candidate in _UNITS if period_ms % candidate[1] == 0)
    return f"{most}/{period_ms // size}{unit}"


def written_rule(rule: str) -> str:
    """Format a stored rule as the `lane_limit` and `lane_rate` keyword arguments that produce it."""
    limit, max_starts, period_ms = map(int, rule.split())
    words = [f"lane_limit={limit}"] if limit else []
    words += [f"lane_rate={written_rate(max_starts, period_ms)!r}"] if max_starts else []
    return ", ".join(words) or "no limits"
