"""Rules of the state machine: whole sequences of work, so that few steps reach deep states."""

from __future__ import annotations

from hypothesis import strategies as st
from hypothesis.stateful import rule

from echomq.protocol.replies import Completion, RetryReply
from echomq.protocol.verbs import admin, jobs
from echomq.protocol.verbs.callbacks import Callback
from echomq.protocol.verbs.jobs import Finished
from support.statemachine.machine import (
    HOUR,
    MINTER,
    QUEUES,
    Holder,
    ModelMachine,
    as_sent,
    holders,
    job_options,
    legacies,
    picks,
)
from support.statemachine.model import Options, Span

# How a claimed job ends. A cancelled job dies in the verb that would requeue it, or at its next claim.
ends = st.one_of(
    st.sampled_from(["done", "done", "dies", "dies", "lapses", "late", "stalls", "again", "stays"]),
    st.sampled_from(["fails", "snoozes", "reaped"]),
    st.sampled_from(["again", "fails", "snoozes", "lapses", "stalls", "reaped", "late"]).map("cancelled, {}".format),
)
Fate = tuple[str, tuple[bytes, int]]
fates_ = st.lists(st.tuples(ends, legacies), min_size=2, max_size=6)
# A callback: its id's index (None for a new id) and its options.
Then = tuple[int | None, Options]
thens = st.tuples(st.none() | picks, job_options)


class WorkRules(ModelMachine):
    """A worker that claims a few jobs and settles each one."""

    @rule(first=st.sampled_from([True, True, False]))
    def turn_to(self, first: bool) -> None:
        """Work on one queue, mostly the first."""
        self.take_up(QUEUES[0 if first else 1])
        self.compare_again("turning to it")

    @rule(fates=fates_, elsewhere=st.booleans())
    def work(self, fates: list[Fate], elsewhere: bool) -> None:
        self.shift(fates, elsewhere=elsewhere)

    # Duplicates `work` so that it is chosen more often: workers act more often than operators.
    @rule(fates=fates_, elsewhere=st.booleans())
    def work_on(self, fates: list[Fate], elsewhere: bool) -> None:
        self.shift(fates, elsewhere=elsewhere)

    @rule(fates=fates_)
    def work_here(self, fates: list[Fate]) -> None:
        self.shift(fates, elsewhere=False)

    @rule(fates=fates_)
    def work_there(self, fates: list[Fate]) -> None:
        self.shift(fates, elsewhere=True)

    def shift(self, fates: list[Fate], *, elsewhere: bool) -> None:
        """Claim one job for each fate, and apply that fate to it."""
        here = self.queue
        if elsewhere:
            self.take_up(QUEUES[here == QUEUES[0]])
        model, queue = self.model, self.queue
        if model.paused:
            self.step(admin.resume_queue(queue), model.resume_queue)
        if model.past(model.schedule, 1):  # a parent reaches its lane only through promotion
            self.step(jobs.promote(queue, 9), lambda: model.promote(9))
        call = jobs.claim_many(queue, len(fates), lease_ms=HOUR)
        claims = self.step(call, lambda: model.claim(len(fates), HOUR), self.same_claims)
        self.claimed(claims)
        for job, (fate, leaves) in zip(claims.jobs, fates, strict=False):
            self.end(job.id, job.attempts, fate, leaves)
        self.take_up(here)

    def end(self, job_id: str, token: int, fate: str, leaves: tuple[bytes, int]) -> None:
        """Apply a fate to an active job."""
        model, queue = self.model, self.queue
        if fate == "done":
            done = Finished(job_id, token, *leaves)
            call = jobs.complete(queue, job_id, token, result=done.result, result_ttl_ms=done.result_ttl_ms)
            self.step(call, lambda: model.complete(done))
        elif fate == "dies":
            self.step(
                jobs.retry(queue, job_id, token, delay_ms=0, max_attempts=token, error="died"),
                lambda: model.retry(job_id, token, 0, token, b"died"),
            )
        elif fate == "again":
            self.step(jobs.release(queue, job_id, token), lambda: model.release(job_id, token))
        elif fate.startswith("cancelled, "):
            self.step(admin.cancel_job(queue, job_id), lambda: model.cancel_job(job_id, b"cancelled"))
            self.end(job_id, token, fate.removeprefix("cancelled, "), leaves)
        elif fate == "fails":
            self.step(
                jobs.retry(queue, job_id, token, delay_ms=0, max_attempts=token + 1, error="failed"),
                lambda: model.retry(job_id, token, 0, token + 1, b"failed"),
            )
        elif fate == "snoozes":
            at_ms = self.an_instant_ago()
            self.step(jobs.delay(queue, job_id, token, at_ms=at_ms), lambda: model.delay(job_id, token, Span.at(at_ms)))
        elif fate == "reaped":
            model.active[job_id] = Span.at(self.an_instant_ago())
            self.by_hand("lapse", "ZADD", self.keys.active, "XX", self.past, job_id)
            self.step(jobs.reap(queue), lambda: model.reap(100))
        elif fate in ("lapses", "late", "stalls"):
            model.active[job_id] = Span.at(self.an_instant_ago())
            self.by_hand("lapse", "ZADD", self.keys.active, "XX", self.past, job_id)
            most = 1 if fate == "stalls" else 9
            self.step(jobs.sweep(queue, max_stalled=most), lambda: model.sweep(most, 100))
            if fate == "late":
                self.end(job_id, token, "done", leaves)

    def callback(self, then: Then) -> Callback:
        pick, options = then
        return Callback(MINTER.mint() if pick is None else self.ids[pick], b"t", options=as_sent(options))

    @rule(who=holders, then=thens)
    def complete_with_a_callback(self, who: Holder, then: Then) -> None:
        done, callback = Finished(*self.holder(who)), self.callback(then)

        def foresee() -> Completion | str:
            (answer,) = self.model.complete_many([done])
            if answer in (Completion.RETIRED, Completion.SIGNALLED):
                self.model.call_back(callback.id, then[1])
            return answer

        self.step(jobs.complete(self.queue, done.id, done.token, then=callback), foresee)

    @rule(who=holders, lives=st.integers(0, 1), then=thens, at_death=thens)
    def retry_with_callbacks(self, who: Holder, lives: int, then: Then, at_death: Then) -> None:
        (job_id, token), failed, died = self.holder(who), self.callback(then), self.callback(at_death)

        def foresee() -> RetryReply | str:
            was_cancelled = job_id in self.model.rows and self.model.rows[job_id].cancel is not None
            answer = self.model.retry(job_id, token, 0, token + lives, b"e")
            if answer is RetryReply.DEAD and not was_cancelled:
                self.model.call_back(died.id, at_death[1])
            if isinstance(answer, RetryReply):
                self.model.call_back(failed.id, then[1])
            return answer

        ending = {"delay_ms": 0, "max_attempts": token + lives, "error": "e"}
        self.step(jobs.retry(self.queue, job_id, token, **ending, then=failed, at_death=died), foresee)

    @rule(pick=picks, payload=st.just(b"p"))
    def bring(self, pick: int, payload: bytes) -> None:
        """Enqueue a flat job."""
        job_id = self.ids[pick]
        self.step(jobs.enqueue(self.queue, job_id, payload), lambda: self.model.enqueue(job_id, payload))
