"""How much text a user can store. docs/limits.md has the same table; lengths are in characters.

What identifies something is refused if it is too long. What is only read by people is cut, so that no job fails for a
report. Limits apply to new writes alone: what earlier versions stored can still be read, run and removed.
Arguments, meta and results are limited by the app's `max_payload`, and by `validation.MAX_PAYLOAD` below the app.
"""

from __future__ import annotations

from typing import Final

from echomq.identity.text import MAX_CHARS as _SHOWN
from echomq.identity.text import cut_to
from echomq.protocol.errors import InvalidInputError

MAX_NAME: Final = 4_096
"""The name of a queue, job, lane, schedule or worker. Refused."""
MAX_OWN_ID: Final = 200
"""An own id. Refused."""
MAX_ONCE_KEY: Final = 200
"""A key of the outbox's `once`. Refused."""
MAX_KEY: Final = 16_384
"""A deduplication, debounce or throttle key. Refused."""
MAX_CALENDAR: Final = 262_144
"""A schedule's lines together, and its `exclude` as stored. Refused."""
MAX_HOURS: Final = 1_000
"""The hours of an `Hours`, and its days. Refused."""
MAX_TEXT: Final = 65_536
"""Progress, the reason for cancelling, and an error given to the verb `retry`. Cut."""
MAX_LOG_LINE: Final = 16_384
"""A line of a job's log. Cut."""
MAX_LOG_LINES: Final = 100_000
"""The number of lines in a job's log. The oldest are dropped."""
MAX_LANE_RATE: Final = 100_000
"""The number of starts in a lane's rate, each of which the server remembers. Refused."""
MAX_STEP_NAME: Final = 200
"""The name of a step, cursor, sleep, signal or gather. The job is dead."""
MAX_MEMO_NAMES: Final = 1_000
"""The number of those names in one job. The job is dead, and a signal is refused."""
MAX_MEMO_PAYLOADS: Final = 4
"""All their values together, in multiples of the app's `max_payload`. The job is dead, and a signal is refused."""
MAX_GATHERED: Final = 10_000
"""The children of one gather. The job is dead."""
MAX_BATCH: Final = 5_000
"""The items in one call of a batch function. Refused."""


def within(what: str, text: str, limit: int, error: type[InvalidInputError] = InvalidInputError) -> str:
    """Return `text`, or refuse it if it is too long. Its type is left to other checks."""
    if isinstance(text, str) and len(text) > limit:
        raise error(
            f"{what} {text[:40]!r}... has {len(text):,} characters; at most {limit:,} are allowed: use a shorter one"
        )
    return text


def listed(text: str) -> str:
    """Return `text` for a listing: whole, unless it is longer than any name or key may be."""
    return text if len(text) <= MAX_KEY else cut_to(text, _SHOWN)
