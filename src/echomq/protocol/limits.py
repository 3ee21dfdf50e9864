"""How much text a user can store. docs/limits.md has the same table; lengths are in characters.

An identifier that is too long is refused. Text that only people read is truncated instead, so that no job fails because
of a long report. Limits apply only to new writes: data that earlier versions stored can still be read, run and removed.
Arguments, meta and results are limited by the app's `max_payload`, and in the verbs by `validation.MAX_PAYLOAD`.
"""

from __future__ import annotations

from typing import Final

from echomq.helpers.text import MAX_CHARS as _SHOWN
from echomq.helpers.text import cut_to
from echomq.protocol.errors import InvalidInputError

MAX_NAME: Final = 4_096
"""The maximum length of the name of a queue, job, lane, schedule or worker. A longer name is refused."""
MAX_OWN_ID: Final = 200
"""The maximum length of an own id. A longer id is refused."""
MAX_ONCE_KEY: Final = 200
"""The maximum length of a key for the outbox's `once`. A longer key is refused."""
MAX_KEY: Final = 16_384
"""The maximum length of a deduplication, debounce or throttle key. A longer key is refused."""
MAX_CALENDAR: Final = 262_144
"""The maximum length of a schedule's cron lines together, and separately of its stored `exclude`. More is refused."""
MAX_HOURS: Final = 1_000
"""The maximum length of the hours, and of the days, of an `Hours`. Longer values are refused."""
MAX_TEXT: Final = 65_536
"""The maximum length of progress, a cancellation reason, or an error passed to `retry`. Longer text is truncated."""
MAX_LOG_LINE: Final = 16_384
"""The maximum length of a line in a job's log. A longer line is truncated."""
MAX_LOG_LINES: Final = 100_000
"""The maximum number of lines in a job's log. Beyond that, the oldest lines are dropped."""
MAX_LANE_RATE: Final = 100_000
"""The maximum number of starts per period in a lane's rate, since the server stores each start. More are refused."""
MAX_STEP_NAME: Final = 200
"""The maximum length of the name of a step, cursor, sleep, signal or gather. A longer name makes the job dead."""
MAX_MEMO_NAMES: Final = 1_000
"""The maximum number of entries in a job's memo. Beyond that, the job becomes dead, or a signal is refused."""
MAX_MEMO_PAYLOADS: Final = 4
"""The maximum total size of a memo's values, in multiples of the app's `max_payload`.

Beyond that, the job becomes dead, or a signal is refused.
"""
MAX_GATHERED: Final = 10_000
"""The maximum number of children in one gather. More make the job dead."""
MAX_BATCH: Final = 5_000
"""The maximum number of items in one call of a batch function. More are refused."""


def within(what: str, text: str, limit: int, error: type[InvalidInputError] = InvalidInputError) -> str:
    """Return `text`, or raise `error` if it is longer than `limit`. Does not check that it is a string."""
    if isinstance(text, str) and len(text) > limit:
        raise error(
            f"{what} {text[:40]!r}... has {len(text):,} characters; at most {limit:,} are allowed: use a shorter one"
        )
    return text


def listed(text: str) -> str:
    """Return `text` for display in a listing, truncated only if it is longer than any valid name or key."""
    return text if len(text) <= MAX_KEY else cut_to(text, _SHOWN)
