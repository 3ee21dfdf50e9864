"""The rule for replicas, without I/O: a write waits for every replica that keeps up, and for at least `replicas=n`.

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
    is_steady: bool
    """Whether a prompt confirmation would change nothing."""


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
    """What a process knows about the replicas of one primary. All its connections to that primary share it.

    | State     | It is so while                   | A write waits for   | It ends                                     |
    |-----------|----------------------------------|---------------------|---------------------------------------------|
    | Steady    | No other state applies           | `count`             |                                             |
    | Untried   | `_is_untried`: a replica is      | `count` + 1, in a   | The trial passes and the replica counts, or |
    |           | listed, but without an offset    | trial               | it fails and the replica is left out        |
    | Behind    | `_behind` or `_silent` goes on   | `count`             | All confirm promptly, or after two seconds  |
    |           |                                  |                     | one is left out                             |
    | Left out  | `_candidates` exceeds `count`    | `count`, or a trial | A trial passes. They grow rarer with the    |
    |           |                                  | at `_trial_at`      | time since `_left_out_at`                   |
    | Suspected | `_suspicion`, which `_suspected` | All that there were | They all confirm, or the witnesses have     |
    |           | times: a replica has gone silent |                     | heard the majority since                    |
    | Fresh     | `_trusted_at` is long ago        | `count`             | The check asks the primary and witnesses    |
    | Refused   | `_refused_until` lies ahead      | `least`             | After a minute                              |
    """

    def __init__(self, least: int = 0) -> None:
        self.least = least
        """The n of `replicas=n`, or 0."""
        self.count = least
        """How many replicas keep up, but never fewer than `least`."""
        self.suspected_s = 0.0
        """For how long writes have been waiting for a split to be ruled out."""
        self._suspicion, self._is_untried = _TRUST, False
        self._responsive = self._candidates = self._least_confirmed = 0
        self._read_at = self._trusted_at = self._left_out_at = self._trial_at = self._refused_until = -inf
        self._silent, self._behind, self._suspected = _Streak(), _Streak(), _Streak()

    @property
    def wanted(self) -> int:
        """How many replicas must have a write. In a split, that is all of them, since any may have been promoted."""
        return max(self.count + self._is_untried, self._suspicion.replicas)

    @property
    def may_be_split(self) -> bool:
        return self._suspicion is not _TRUST

    def idle_until(self) -> float:
        """Return until when writes need no check at all."""
        if self.count or self.wanted:
            return -inf
        return max(self._refused_until, min(self._read_at + _READ_EVERY_S, self._trial_at if self._candidates else inf))

    def next_check(self, now: float) -> Check:
        """Return the check for the writes that are being sent."""
        count, may_be_split = self.count, self._suspicion is not _TRUST
        is_fresh_start = now > self._trusted_at + _RECENT_S
        is_behind = self._behind.goes_on(now)  # which a silent replica is too
        in_trouble = may_be_split or (is_behind and self._silent.goes_on(now))
        is_trial = self._candidates > count and now >= self._trial_at and not in_trouble
        replicas, seconds = (count + 1, _TRIAL_S) if is_trial else (self.wanted, _WAIT_S)
        is_outdated = in_trouble or is_fresh_start or now >= self._read_at + _READ_EVERY_S
        reads = not replicas or (is_outdated and now >= self._refused_until)
        needs_witnesses = reads and (is_fresh_start or may_be_split)
        is_steady = not (reads or is_trial or is_behind)
        return Check(now, count, replicas, seconds, is_trial, reads, needs_witnesses, is_fresh_start, is_steady)

    def read(self, check: Check, attached: AttachedReplicas, witnesses: Witnesses) -> None:
        """Take in what the primary and its witnesses have said. Call this before `record_wait`."""
        now = check.began
        responsive = sum(lag < _LEAVE_OUT_S for lag in attached.lags)
        candidates = responsive + sum(lag < _LEAVE_OUT_S for lag in attached.new_lags)
        if responsive > self._responsive:  # a replica that joins or returns counts at once, as it may be promoted next
            self.count = max(self.count, responsive)
        elif responsive < self._responsive > self.count:  # a slow replica has gone, which no `WAIT` would notice
            self._suspect(now, self._responsive)
        # Only a trial tells a replica that has just connected, or one of Azure's, from one that loads its data.
        if candidates > self._candidates:
            self._left_out_at = self._trial_at = now
        if check.is_fresh_start:
            self._start_afresh(now, responsive, attached, witnesses)
        self._is_untried = candidates > self.count and (self._is_untried or candidates > self._candidates)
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
        # A replica may take as long for the writes as the primary did.
        is_prompt = now - written_at <= _BEHIND_S + written_at - check.began
        if is_prompt and check.is_steady and confirmed >= check.replicas:
            return
        began = max(check.began, now - check.seconds)  # any time beyond that was not spent on the replicas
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
        """Wait only for `least` for a while, because the server forbids or lacks a command that a check needs."""
        self._leave_out(0, now)
        self._end_suspicion()
        self._refused_until, self._responsive, self._candidates = now + _REFUSED_S, 0, 0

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
            self._leave_out(self.count - 1, now)
        self._silent.end()

    def _end_trial(self, now: float, *, has_passed: bool) -> None:
        if has_passed:
            self.count += 1
        else:  # a replica is tried soon after a hiccup, but one that is far away slows only a few writes
            self._trial_at = now + min(now - self._left_out_at, _RECENT_S)
        self._is_untried &= has_passed and self._candidates > self.count

    def _leave_out(self, count: int, now: float) -> None:
        self.count, self._left_out_at, self._is_untried = max(count, self.least), now, False
        self._silent.end()
        self._behind.end()

    def _end_suspicion(self) -> None:
        self._suspicion, self.suspected_s = _TRUST, 0.0
        self._suspected.end()

    def _suspect(self, since: float, replicas: int) -> None:
        self._suspicion = _Suspicion(max(since, self._suspicion.since), max(replicas, self._suspicion.replicas))
