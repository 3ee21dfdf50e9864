"""Rules of the state machine: timed pauses, and lanes that wait for a job (protocol §6).

For other pauses, see rules_lanes.py.
"""

from __future__ import annotations

from dataclasses import replace

from hypothesis import strategies as st
from hypothesis.stateful import rule

from echomq.protocol.verbs import admin, admission, jobs, lanes
from echomq.protocol.verbs.jobs import Finished
from support.statemachine.machine import (
    HOUR,
    MINTER,
    Holder,
    ModelMachine,
    delays,
    groups,
    holders,
    instants,
    picks,
    small,
)
from support.statemachine.model import Span

sizes = st.integers(0, 3)
hours_ = st.sampled_from(["", "09:00-17:00"])


class RestRules(ModelMachine):
    """Jobs that keep their place in a lane, and everything that can end or change the lane's wait."""

    def claim_one(self) -> None:
        call = jobs.claim_many(self.queue, 1, lease_ms=HOUR)
        self.claimed(self.step(call, lambda: self.model.claim(1, HOUR), self.same_claims))

    def awaited(self, pick: int) -> str:
        """Return a job, usually one for which a lane waits."""
        return self.among({rest.job for rest in self.model.rests.values() if rest.job}, pick)

    def send_with_key(self, job_id: str, group: str | None, key: str, delay_ms: int | None) -> None:
        model, dedup = self.model, admission.Dedup(key, replace=True)

        def foresee() -> admission.Admitted:
            at = None if delay_ms is None else model.now + delay_ms
            return model.admit(job_id, b"n", at=at, group=group, key=key, windowed=False, replace=True, priority=0)

        self.step(admission.admit(self.queue, job_id, b"n", delay_ms=delay_ms, group=group, dedup=dedup), foresee)

    # -- a wait begins ------------------------------------------------------------------------------------------------

    @rule(who=holders, size=sizes, lives=st.sampled_from([1, 1, 1, 0]), claims=st.integers(0, 2))
    def retry_in_order(self, who: Holder, size: int, lives: int, claims: int) -> None:
        for _ in range(claims):
            self.claim_one()
        (job_id, token), delay_ms = self.holder(who), self.a_span_apart(size)
        most = token + lives
        self.step(
            jobs.retry(self.queue, job_id, token, delay_ms=delay_ms, max_attempts=most, error="e", in_order=True),
            lambda: self.model.retry_in_order(job_id, token, delay_ms, most),
        )

    @rule(
        who=holders, size=sizes, at_ms=st.none() | instants, hours=hours_, in_order=st.sampled_from([True, True, False])
    )
    def put_off(self, who: Holder, size: int, at_ms: int | None, hours: str, in_order: bool) -> None:
        self.claim_one()
        (job_id, token), span_ms = self.holder(who), self.a_span_apart(size)

        def foresee() -> object:
            at = self.model.now + span_ms if at_ms is None else Span.at(at_ms)
            return self.model.put_off(job_id, token, at, hours, in_order=in_order)

        when = {"delay_ms": span_ms} if at_ms is None else {"at_ms": at_ms}
        self.step(jobs.put_off(self.queue, job_id, token, **when, in_order=in_order, hours=hours), foresee)

    @rule(group=groups, size=sizes)
    def pause_lane_for(self, group: str, size: int) -> None:
        model, span_ms = self.model, self.a_span_apart(size)
        self.step(lanes.pause_for(self.queue, group, span_ms), lambda: model.pause_lane_for(group, model.now + span_ms))

    # -- a wait changes or ends ---------------------------------------------------------------------------------------

    @rule(pick=picks)
    def end_wait(self, pick: int) -> None:
        job_id = self.awaited(pick)
        self.step(lanes.end_wait(self.queue, job_id), lambda: self.model.shorten_wait(job_id, self.model.now))

    @rule(pick=picks, delay_ms=st.none() | delays)
    def replace_awaited(self, pick: int, delay_ms: int | None) -> None:
        row = self.model.rows.get(self.awaited(pick))
        if row and row.dedup and not self.model.would_follow(row.dedup, replace=True):
            self.send_with_key(MINTER.mint(), row.group, row.dedup, delay_ms)

    @rule(pick=picks, group=groups, how=st.sampled_from(["cancel", "remove", "reassign", "complete", "drain"]))
    def awaited_leaves(self, pick: int, group: str, how: str) -> None:
        model, queue, job_id = self.model, self.queue, self.awaited(pick)
        done = Finished(job_id, max(model.rows[job_id].attempts if job_id in model.rows else 1, 1))
        ways = {
            "cancel": (admin.cancel_job(queue, job_id), lambda: model.cancel_job(job_id, b"cancelled")),
            "remove": (admin.remove_job(queue, job_id), lambda: model.remove_job(job_id, "")),
            "reassign": (lanes.reassign(queue, job_id, group), lambda: model.reassign(job_id, group)),
            "complete": (jobs.complete(queue, job_id, done.token), lambda: model.complete(done)),
            "drain": (next(lanes.drain(queue, group, budget=1)), lambda: model.drain_lane(group, 1)),
        }
        self.step(*ways[how])

    @rule(group=groups)
    def rest_is_over(self, group: str) -> None:
        """Make a lane's rest expire. If the lane waits for a job, its own pause expires a millisecond earlier."""
        if (rest := self.model.rests.get(group)) is None:
            return
        ends = Span.at(self.an_instant_ago())
        self.model.rests[group] = replace(rest, ends=ends, without_job=ends + -1 if rest.job else ends)
        if rest.job:
            pause = f"{rest.job} 1{' retry' * rest.failed}"
            self.runner.execute("HSET", self.keys.lanes_rules, f"{group}:pause", pause)
        self.by_hand("rest is over", "ZADD", self.keys.resting, "XX", self.past, group)

    @rule(batch=small, resumed=st.none() | groups)
    def open_lanes(self, batch: int, resumed: str | None) -> None:
        if resumed:
            self.step(lanes.resume(self.queue, resumed), lambda: self.model.resume_lane(resumed))
        self.step(jobs.promote(self.queue, batch), lambda: self.model.promote(batch))
