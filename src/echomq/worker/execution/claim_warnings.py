"""Warnings that don't stop a claimed job: it was sent without a codec, or it is a schedule's run and is late."""

from __future__ import annotations

import logging
from time import monotonic
from typing import Final

from echomq.identity.minter import wall_clock_ms
from echomq.protocol.replies import Claimed
from echomq.protocol.views.queue_view import minted_ms
from echomq.times.milliseconds import format_duration

log: Final = logging.getLogger("echomq.worker")

LONG_WAIT_MS: Final = 60_000
_REPEAT_S: Final = 3_600.0


class ClaimWarnings:
    """Warns of jobs that were sent without a codec, and of late runs of schedules. Rate-limited per job function."""

    def __init__(self) -> None:
        self._without_codec: set[str] = set()
        self._quiet_until: dict[str, float] = {}

    def note_no_codec(self, name: str, claimed: Claimed) -> None:
        """Warn once that a job was sent without a codec.

        Rejecting the job instead would kill the jobs that are already queued when a codec is first deployed.
        """
        if name not in self._without_codec:
            self._without_codec.add(name)
            log.warning(
                "job %s (%s) was sent without a codec, so its arguments are stored as plain JSON: configure every "
                "sender with the same codec as this worker",
                claimed.id,
                name,
            )

    def note_scheduled_run(self, name: str, claimed: Claimed, queue: str) -> None:
        """Warn, at most once an hour, if a schedule's run was pending for a long time.

        Runs in lanes, as in a backfill, are exempt because they may wait by design.
        """
        if claimed.attempts > 1 or claimed.group is not None or (sent_ms := minted_ms(claimed.id)) is None:
            return
        waited_ms = wall_clock_ms() - sent_ms
        if waited_ms > LONG_WAIT_MS and monotonic() >= self._quiet_until.get(name, 0.0):
            self._quiet_until[name] = monotonic() + _REPEAT_S
            log.warning(
                "queue %s: the scheduled run %s of %s waited %s behind a backlog: "
                "give the job a higher priority, as in @mq.job(priority=10), or a queue of its own",
                queue,
                claimed.id,
                name,
                format_duration(waited_ms),
            )
