"""The default rule for replicas, without I/O: a write waits for every replica that keeps up.

A replica that has been silent, or over 50 ms behind, for two seconds is left out until it keeps up again, unless the
Sentinels or the cluster may be split. To a primary, a failed replica looks just like one that takes over on the other
side of a split. So a silent replica is left out only once the witnesses have shown that the primary is still with the
majority.

`WAIT` says how many replicas have a write, but not which. So the rule counts replicas, and never names one. Times are
monotonic seconds.
"""

from __future__ import annotations

from math import inf
from typing import Final

from echomq.protocol.fast_values import Record
from echomq.wire.replica_reports import AttachedReplicas, Witnesses

LEAST_PATIENCE_S: Final = 10.0
"""How long it can take to rule out a split. By default, a cluster's nodes ping each other at least every 7.5 s."""

_LEAVE_OUT_S: Final = 2.0
_BEHIND_S: Final = 0.05
_WAIT_S: Final = 0.5
"""The longest `WAIT`. The connection's other calls, such as lease renewals, get their turn after each one."""
_TRIAL_S: Final = 0.1
"""The `WAIT` of a trial, which tests whether a replica that was left out keeps up again."""
_READ_EVERY_S: Final = 1.0
_RECENT_S: Final = 5.0
"""What was learned longer ago than this is out of date."""
_REFUSED_S: Final = 60.0


class Check(Record, frozen=True):
    """What to ask the primary after a round trip's writes."""

    began: float
    counted: int
    """How many replicas kept up when the check began."""
    replicas: int
    """How many replicas to `WAIT` for. With 0, there is no `WAIT`."""
    seconds: float
    is_trial: bool
    reads: bool
    """Whether to list the attached replicas, for `InSync.read`."""
    needs_witnesses: bool
    is_fresh_start: bool
    """Whether the process knows nothing recent, because it is new, was frozen or has not written for a while."""


class _Streak:
    """Times a series of like observations. A gap ends it, because the primary itself may have been away meanwhile."""

    def __init__(self) -> None:
        self._since = self._until = -inf

    def goes_on(self, now: float) -> bool:
        return now - self._until < _LEAVE_OUT_S

    def extend(self, began: float, now: float) -> float:
        """Add an observation, and return how long the series has lasted."""
        self._since, self._until = self._since if self.goes_on(now) else began, now
        return now - self._since

    def end(self) -> None:
        self._until = -inf


class _Suspicion(Record, frozen=True):
    """A replica is missing since `since`, and the primary may be cut off. Before that, there were `replicas`."""

    since: float = -inf
    replicas: int = 0


_TRUST: Final = _Suspicion()


class InSync:
    """What a process knows about the replicas of one primary. All its connections to that primary share it."""

    def __init__(self) -> None:
        self.count = 0
        """How many replicas keep up."""
        self.suspected_s = 0.0
        """For how long writes have been waiting for a split to be ruled out."""
        self._suspicion = _TRUST
        self._responsive = self._candidates = self._least_confirmed = 0
        self._read_at = self._trusted_at = self._left_out_at = self._trial_at = self._refused_until = -inf
        self._silent, self._behind, self._suspected = _Streak(), _Streak(), _Streak()

    @property
    def wanted(self) -> int:
        """How many replicas must have a write. In a split, that is all of them, since any may have been promoted."""
        return max(self.count, self._suspicion.replicas)

    @property
    def may_be_split(self) -> bool:
        return self._suspicion is not _TRUST

    def idle_until(self) -> float:
        """Return until when writes need no check at all."""
        if self.wanted:
            return self._refused_until
        return max(self._refused_until, min(self._read_at + _READ_EVERY_S, self._trial_at if self._candidates else inf))

    def next_check(self, now: float) -> Check:
        """Return the check for the writes that are being sent."""
        count, wanted, is_fresh_start = self.count, self.wanted, now > self._trusted_at + _RECENT_S
        needs_witnesses = is_fresh_start or self.may_be_split
        in_trouble = self.may_be_split or self._silent.goes_on(now)
        is_trial = self._candidates > count and now >= self._trial_at and not in_trouble
        replicas, seconds = (count + 1, _TRIAL_S) if is_trial else (wanted, _WAIT_S)
        reads = in_trouble or is_fresh_start or not replicas or now >= self._read_at + _READ_EVERY_S
        return Check(now, count, replicas, seconds, is_trial, reads, needs_witnesses, is_fresh_start)

    def read(self, check: Check, attached: AttachedReplicas, witnesses: Witnesses) -> None:
        """Take in what the primary and its witnesses have said. Call this before `record_wait`."""
        now = check.began
        responsive = sum(lag < _LEAVE_OUT_S for lag in attached.lags)
        candidates = responsive + sum(lag < _LEAVE_OUT_S for lag in attached.new_lags)
        if responsive > self._responsive:  # a replica that joins or returns counts at once, as it may be promoted next
            self.count = max(self.count, responsive)
        elif responsive < self._responsive > self.count:  # a slow replica has gone, which no `WAIT` would notice
            self._suspect(now, self._responsive)
        if candidates > self._candidates:  # only a trial tells a replica that has just connected from one that loads
            self._left_out_at = self._trial_at = now
        if check.is_fresh_start:
            self._start_afresh(now, responsive, attached, witnesses)
        if witnesses.majority_at >= self._suspicion.since:
            self._trusted_at = now
            self._end_suspicion()
        self._read_at, self._responsive, self._candidates = now, responsive, candidates

    def _start_afresh(self, now: float, responsive: int, attached: AttachedReplicas, witnesses: Witnesses) -> None:
        """Account for the replicas that went away while the process wasn't looking."""
        silences = [now - at for at in witnesses.replicas_at]
        # A replica that answers the witnesses, but not the primary, may have been promoted a moment ago. One that is
        # still getting its first data has not.
        alive = sum(silence < _LEAVE_OUT_S for silence in silences) - len(attached.new_lags) - attached.syncing
        if alive > responsive:
            self.count = max(self.count, alive)
        if (known := max(len(silences), len(attached.lags))) > self.count:
            # The majority must have been heard from after the latest replica fell silent, and in any case recently.
            ages = [silence - _LEAVE_OUT_S for silence in (*silences, *attached.lags) if silence >= _LEAVE_OUT_S]
            self._suspect(now - min([_RECENT_S, *ages]), known)

    def record_wait(self, check: Check, confirmed: int, written_at: float, now: float) -> None:
        """Take in the reply to the check's `WAIT`. The writes before it were answered at `written_at`."""
        began = max(check.began, now - check.seconds)  # any time beyond that was not spent on the replicas
        # A replica may take as long for the writes as the primary did.
        is_prompt = now - written_at <= _BEHIND_S + written_at - check.began
        if confirmed >= self._suspicion.replicas > 0:
            self._end_suspicion()
        if check.counted == self.count:  # otherwise the reply is about another set of replicas
            if check.is_trial:
                self._end_trial(now, has_passed=is_prompt and confirmed > self.count)
            elif confirmed < self.count:
                self._on_silence(confirmed, began, now)
            elif check.replicas == self.count:
                self._on_confirmation(began, now, is_prompt=is_prompt)
        if self.may_be_split:
            self.suspected_s = self._suspected.extend(began, now)

    def record_refusal(self, now: float) -> None:
        """Stop waiting for a while, because the server forbids or lacks a command that a check needs."""
        self._refused_until = now + _REFUSED_S

    def _on_silence(self, confirmed: int, began: float, now: float) -> None:
        if confirmed < self._least_confirmed or not self._silent.goes_on(now):  # one more replica has fallen silent
            self._silent.end()
            self._least_confirmed = confirmed
            self._suspect(now, max(self.count, self._responsive))
        self._behind.extend(began, now)
        if self._silent.extend(began, now) >= _LEAVE_OUT_S and not self.may_be_split:
            self._leave_out(confirmed, now)

    def _on_confirmation(self, began: float, now: float, *, is_prompt: bool) -> None:
        if is_prompt and not self._silent.goes_on(now):
            self._behind.end()
        elif self._behind.extend(began, now) >= _LEAVE_OUT_S:
            self._leave_out(max(self.count - 1, 0), now)
        self._silent.end()

    def _end_trial(self, now: float, *, has_passed: bool) -> None:
        if has_passed:
            self.count += 1
        else:  # a replica is tried soon after a hiccup, but one that is far away slows only a few writes
            self._trial_at = now + min(now - self._left_out_at, _RECENT_S)

    def _leave_out(self, count: int, now: float) -> None:
        self.count, self._left_out_at = count, now
        self._silent.end()
        self._behind.end()

    def _end_suspicion(self) -> None:
        self._suspicion, self.suspected_s = _TRUST, 0.0
        self._suspected.end()

    def _suspect(self, since: float, replicas: int) -> None:
        self._suspicion = _Suspicion(max(since, self._suspicion.since), max(replicas, self._suspicion.replicas))
