"""Decides whether a claimed job may start on this worker now, and what happens to the job otherwise.

A job may not start if it has expired, is outside its hours, has stalled and must wait for a turn, or needs code that
only another worker may have. It also may not start if another job on this worker has paused its lane since the claim,
or if the lifespan is lost.
"""

from __future__ import annotations

import logging
import shlex
from functools import lru_cache
from time import monotonic
from typing import Final

from echomq.app.app import App
from echomq.app.did_you_mean import nearest
from echomq.app.errors import EnvelopeError
from echomq.app.jobs.lane_pauses import lane_pauses
from echomq.app.payload.encoding import VERSION, Envelope, name_in
from echomq.helpers.text import cut
from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import EXPIRED
from echomq.protocol.replies import Claimed
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.cancellation import CancelToken
from echomq.runtime.consumer.handler_runner import PUT_OFF_MS
from echomq.runtime.consumer.lane_order import is_ordered
from echomq.runtime.consumer.stale_claims import not_begun
from echomq.runtime.outcomes import RELEASED, Bury, Later, Mismatched, Outcome, OutsideHours
from echomq.times.milliseconds import utc_text
from echomq.timetables.hours_opening import opening_ms
from echomq.timetables.hours_text import hours_words
from echomq.timetables.time_zones import UnreadableZoneError
from echomq.worker.execution.declining import Refusal
from echomq.worker.execution.host import Host
from echomq.worker.execution.job_log import LogEntry
from echomq.worker.execution.job_run import Run
from echomq.worker.execution.retry_decision import outcome_of_shortage
from echomq.worker.execution.unknown_jobs import where_to_list_modules

log: Final = logging.getLogger("echomq.worker")

SET_ASIDE: Final = Later(86_400_000)
"""The outcome for a job that belongs to another app in the same test. The job is made due again when the drain ends."""

_NAMES_WITH_HINT: Final = 1_024
_NAME_WITHIN: Final = 4_096
"""How many bytes of a payload are searched for its job's name, if there is no memory to decode it all."""


class StartRules:
    """The checks made after a job is claimed, and again after it waits for a dependency, a job process or a batch."""

    def __init__(self, mq: App, host: Host) -> None:
        self._mq = mq
        self._host = host
        self._nearest = lru_cache(_NAMES_WITH_HINT)(self._find_nearest)

    def _find_nearest(self, name: str, _count: int) -> str:
        """With hundreds of jobs, this takes tens of milliseconds. Their count is in the cache's key, as it can grow."""
        return nearest(name, self._mq.names)

    def check_time(self, run: Run, token: CancelToken | None) -> Refusal | None:
        """Refuse a job that has expired or is outside its hours."""
        refusal = self._check_expiry(run.queue, run.envelope) or self._check_hours(run)
        if refusal and isinstance(refusal, Bury | OutsideHours) and isinstance(token, ActiveJob) and token.run is None:
            token.run = LogEntry(run.claimed, run.job, run.envelope)  # log the job, but don't count it as a run
        return refusal

    def check_lane(self, run: Run, token: CancelToken | None) -> Outcome | None:
        """Release a job if another job on this worker paused its lane after the claim was sent."""
        if (lane := run.claimed.group) is None or not isinstance(token, ActiveJob):
            return None
        return RELEASED if lane_pauses.has_pause_since(run.queue, lane, token.asked_at) else None

    def check_lifespan(self) -> Outcome | None:
        """Release a job if the lifespan is lost. Eager mode has no other worker to leave the job to."""
        return RELEASED if self._host.lifespan.is_lost and self._host.has_server else None

    def check_turn(self, run: Run, token: CancelToken | None) -> Outcome | None:
        """Return None if a stalled job may run now, or an outcome that postpones it if too many stalled jobs run."""
        if self._host.isolation is None or not isinstance(token, ActiveJob):
            return None
        return self._host.isolation.postponement(run.queue, token, run.job.name)

    def check_again(self, run: Run, token: CancelToken | None, *, was_called: bool) -> Outcome | None:
        """Repeat the checks after a job has waited for its batch. Return an outcome if the job may no longer start.

        The job may have expired, left its hours, lost its lease or had its lane paused. The pause is ignored if
        `was_called` is set, which means that the job was in a failed call that is being repeated in halves. Such a job
        has already started, and if a pause returned it to its queue, its failure would never be counted. The same
        goes for a lost lifespan.
        """
        if isinstance(token, ActiveJob) and token.lease_ends <= monotonic():
            return not_begun(token)
        if self._host.is_job_process and token is not None and token.check():
            return RELEASED  # the whole batch was cancelled, and this process's worker settles its jobs
        if not was_called and (handed_back := self.check_lifespan() or self.check_lane(run, token)):
            return handed_back
        refusal = self._check_expiry(run.queue, run.envelope) or self._check_hours(run)
        return refusal if isinstance(refusal, Outcome) else None

    def _check_expiry(self, queue: str, envelope: Envelope) -> Outcome | None:
        expires_ms, clock = envelope.expires_ms, self._host.expiry_ms
        if expires_ms is None or clock is None or clock(queue) <= expires_ms:
            return None
        return Bury(f"{EXPIRED}it was not to start after {utc_text(expires_ms)}")

    def _check_hours(self, run: Run) -> Refusal | None:
        if not (hours := run.envelope.during or run.job.defaults.during) or self._host.hours_ms is None:
            return None
        if (ahead_ms := self._mq.ahead_ms()) is None:
            return Later(0)  # a test is advancing its clock, so check the job's hours again afterwards
        now_ms = self._host.hours_ms(run.queue) + ahead_ms
        try:
            opens_ms = opening_ms(hours, now_ms)
        except UnreadableZoneError as error:
            log.warning("postponing job %s (%s) for %d ms: %s", run.claimed.id, run.job.name, PUT_OFF_MS, error)
            return Later(PUT_OFF_MS, yield_time=True)
        except InvalidInputError as error:
            return self.decline(run.queue, run.claimed, run.job.name, f"this worker cannot read its hours: {error}")
        if opens_ms == now_ms:
            return None
        return OutsideHours(opens_ms - now_ms, hours=cut(hours_words(hours)), at_ms=opens_ms - ahead_ms)

    def refuse_undecoded(
        self, claimed: Claimed, error: EnvelopeError | MemoryError, envelope: Envelope | None = None
    ) -> Outcome:
        """Make a job dead if its payload is malformed, or fail one attempt if there was no memory to decode it."""
        if isinstance(error, EnvelopeError):
            return Bury(str(error))
        if envelope is None:
            envelope = Envelope(VERSION, name_in(claimed.payload[:_NAME_WITHIN], len(claimed.payload)) or "")
        if (job := self._mq.names.get(envelope.job)) is None:
            raise error  # the consumer then fails the attempt by its own defaults
        return outcome_of_shortage(error, job, claimed, envelope)

    def refuse_unknown(self, queue: str, claimed: Claimed, envelope: Envelope) -> Refusal:
        """Refuse a job whose name the app does not know."""
        if envelope.job in self._host.set_aside:
            return SET_ASIDE
        if is_ordered(claimed) and (expired := self._check_expiry(queue, envelope)):
            # Don't postpone an expired job of an ordered lane, because it would keep blocking the lane.
            return expired
        name = cut(envelope.job)
        why = f"unknown job {name!r}; this worker knows: {self._nearest(name, len(self._mq.names))}"
        why += "; if it was renamed or moved, add this name to the job's `aliases`"
        why += f"; if its module is missing, name it {where_to_list_modules(self._mq)}"
        if envelope.slot_ms is not None:
            command = f"echomq schedules {shlex.quote(queue)}"
            why += f"; a schedule creates it: `{command}` names it, and `{command} NAME --remove` ends it"
        return self.decline(queue, claimed, envelope.job, why)

    def decline(self, queue: str, claimed: Claimed, name: str, why: str, *, may_wait: bool = True) -> Refusal:
        """Refuse a job that this host cannot run, but that another worker may. See `Declining.decline`."""
        if self._host.declining is None:
            return Mismatched(why) if self._host.is_job_process else Bury(why)
        return self._host.declining.decline(queue, claimed, name, why, may_wait=may_wait)
