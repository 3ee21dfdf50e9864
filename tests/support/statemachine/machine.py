"""The base of the state machine's rules: two queues, a model of each, and a step that runs on server and model.

Each family of rules is a class (rules_jobs, rules_lanes, rules_repeat, rules_flows, rules_admin). A rule acts on the
current queue, and `turn_to` switches queues.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any, ClassVar

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine

from echomq.conformance.invariants import breaches
from echomq.identity.minter import Minter
from echomq.protocol.call import Call
from echomq.protocol.errors import ServerError
from echomq.protocol.keys import Keys, keys
from echomq.protocol.replies import Claimed, Claims, Idle
from echomq.protocol.verbs.admission import options_of
from support.call_runner import PAST, Runner
from support.invariants import snapshot_of
from support.queue_contents import differences, shelf
from support.statemachine.model import LAST, Options, Span
from support.statemachine.model_admin import AdminModel

HOUR = 3_600_000
QUEUES = ("machine", "machine2")
GROUPS = ["LAN00000000001", "USR0KHTOWnGLuC"]
KEYS = ["k", "l"]
"""Deduplication keys."""
MINTER = Minter()

picks = st.integers(0, 11)
groups = st.sampled_from(GROUPS)
# A holder: usually an active job, else a job that was once claimed or any id. Its token is right or off by one.
holders = st.tuples(
    st.sampled_from(["in hand", "in hand", "in hand", "claimed once", "anybody"]),
    picks,
    st.sampled_from([0, 0, 0, 0, 0, -1, 1]),
)
Holder = tuple[str, int, int]
some = st.lists(picks, min_size=1, max_size=4)
delays = st.sampled_from([0, 0, HOUR, 2 * HOUR, 3 * HOUR])
instants = st.sampled_from([0, 5, 10**13, 10**13 + 5, LAST])
small = st.integers(1, 4)
payloads = st.sampled_from([b"", b"p", b"\0\xff"])
# A completion's result, and the TTL of that result.
legacies = st.tuples(payloads, st.sampled_from([0, 0, 0, 0, HOUR]))
_placing = {"group": st.sampled_from([None, *GROUPS]), "priority": st.sampled_from([0, 0, -100, 3])}
job_options = st.one_of(
    st.just(Options()),
    st.builds(Options, **_placing),
    st.builds(Options, **_placing, delay_ms=delays),
    st.builds(Options, **_placing, at_ms=instants),
)


def as_sent(options: Options) -> Mapping[str, str]:
    return options_of(**asdict(options))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def plain(answer: object) -> object:
    """Convert a reply to the model's form, in which an error is its text."""
    return answer.reply if isinstance(answer, ServerError) else answer


class ModelMachine(RuleBasedStateMachine):
    """Two queues that share twelve job ids, with any number of holders."""

    runner: ClassVar[Runner]
    steps: ClassVar[int] = 0
    verbs: ClassVar[dict[str, int]] = {}

    def __init__(self) -> None:
        super().__init__()
        self.models = {queue: AdminModel() for queue in QUEUES}
        self.taken: dict[str, list[tuple[str, int]]] = {queue: [] for queue in QUEUES}
        self.ids = MINTER.mint_many(12)
        self.past = PAST
        self.spans = 0
        self.take_up(QUEUES[0])

    def take_up(self, queue: str) -> None:
        """Make this queue the current one."""
        self.queue = queue
        self.keys: Keys = keys(queue)
        self.model = self.models[queue]
        self.held = self.taken[queue]

    def teardown(self) -> None:
        found = self.runner.execute("KEYS", "emq:*")
        if found:
            self.runner.execute("DEL", *found)

    # -- one step ---------------------------------------------------------------------------------------------------

    def step(self, call: Call[Any], foresee: Callable[[], Any], same: Callable[[Any, Any], bool] | None = None) -> Any:
        """Run a verb on the server and the model, and compare their replies and state."""
        claimable = self.model.claimable()
        low = now_ms()
        answer = self.runner.outcome(call)
        self.model.begin(Span(low, now_ms()))
        actual, foreseen = plain(answer), foresee()
        agreed = same(actual, foreseen) if same else actual == foreseen
        assert agreed, f"{call.verb} {call.args}: answered {answer!r}, foreseen {foreseen!r}"
        ModelMachine.steps += 1
        ModelMachine.verbs[call.verb] = ModelMachine.verbs.get(call.verb, 0) + 1
        self.compare(f"{call.verb} {call.args}", claimable)
        return answer

    def step_on(self, queue: str, call: Call[Any], foresee: Callable[[], Any]) -> Any:
        """Run a step on `queue`, which need not be the current one."""
        here = self.queue
        self.take_up(queue)
        try:
            return self.step(call, foresee)
        finally:
            self.take_up(here)

    def compare(self, what: str, claimable: int) -> None:
        client, k, model = self.runner.client, self.keys, self.model
        names = client.execute("KEYS", f"{k.base}*")
        shot = snapshot_of(client, self.queue, names)
        extras = (
            ("GET", k.base + "turn"),
            ("ZRANGE", k.repeat, 0, -1, "WITHSCORES"),
            ("HGET", k.metrics_completed, "count"),
            ("HGET", k.metrics_failed, "count"),
        )
        turn, scores, completed, failed = client.execute_all(extras)
        found = breaches(shot)
        found += model.settle(shot)
        found += model.settle_repeats({name.decode(): score for name, score in scores})
        found += model.settle_tokens(model.owed(claimable), len(shot.wake))
        found += differences(model, shelf(k.base, names, client.execute_all))
        theirs = int(turn or 0), int(completed or 0), int(failed or 0)
        ours = model.turn, model.completed, model.failed
        if theirs != ours:
            found.append(f"turn, completed, failed: {theirs}, the model has {ours}")
        assert not found, f"after {what} on {self.queue}:\n" + "\n".join(found)

    def by_hand(self, what: str, *words: str | bytes | int) -> None:
        """Run a plain command and compare the state. The caller has already made the same change to the model."""
        self.runner.execute(*words)
        self.compare_again(what)

    def compare_again(self, what: str) -> None:
        """Check that the server still matches the model, without running a step."""
        self.model.begin(Span.at(now_ms()))
        self.model.tokens = self.runner.execute("LLEN", self.keys.wake)
        self.compare(what, self.model.claimable())

    # -- choosing jobs ------------------------------------------------------------------------------------------------

    def holder(self, who: Holder) -> tuple[str, int]:
        """A job and a token for it, right or wrong."""
        how, index, offset = who
        if how == "claimed once" and self.held:
            return self.held[-1 - index % len(self.held)]
        active = sorted(self.model.active)
        job_id = active[index % len(active)] if how == "in hand" and active else self.ids[index]
        row = self.model.rows.get(job_id)
        return job_id, max((row.attempts if row else 1) + offset, 1)

    def among(self, members: set[str], pick: int) -> str:
        """Return one of `members`, or any id if there are none, and occasionally even if there are."""
        chosen = sorted(members)
        return chosen[pick % len(chosen)] if chosen and pick < 10 else self.ids[pick]

    def claimed(self, claims: Claims) -> None:
        self.held += [(job.id, job.attempts) for job in claims.jobs]

    def same_claims(self, claims: Claims, foreseen: tuple[list[Claimed], Idle | None]) -> bool:
        worth_at = self.model.worth_at(claims.idle, claims.now_ms)
        return (
            (list(claims.jobs), claims.idle) == foreseen
            and claims.now_ms in self.model.now
            and (claims.next_at_ms is None if worth_at is None else claims.next_at_ms in worth_at)
        )

    def a_span_apart(self, size: int) -> int:
        """Return 0, or a duration at least an hour from any other, so that timing cannot affect their order."""
        self.spans += 1
        return size and (size * 1_000 + self.spans) * HOUR

    def an_instant_ago(self) -> int:
        """Return a timestamp in the distant past, later than any returned before."""
        self.past += 1
        return self.past
