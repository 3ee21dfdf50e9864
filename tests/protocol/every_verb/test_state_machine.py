"""Random sequences of every verb against a real server and a model in plain Python (tests/support/statemachine).

After every step: the reply is the one foreseen, every row, place and further key is the model's, the wake tokens are as
many as are owed, the invariants of protocol §12.1 hold, and no key outside the two queues was touched. In CI the
sequences are seeded, though the server's clock changes a few. For a long run, with new sequences every time:

    ECHOMQ_THOROUGH=3000 python -m pytest -s tests/protocol/every_verb/test_state_machine.py
"""

from __future__ import annotations

import os

import pytest
from hypothesis import HealthCheck, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test

from echomq.protocol.verbs import admin, flows, jobs, lanes, repeat
from support.call_runner import Runner
from support.servers import Server
from support.statemachine.machine import GROUPS, QUEUES, ModelMachine, groups, picks
from support.statemachine.rules_admin import AdminRules, keys_
from support.statemachine.rules_dead import DeadRules
from support.statemachine.rules_flows import FlowRules, NodeSpec, trees
from support.statemachine.rules_lanes import LaneRules
from support.statemachine.rules_repeat import RepeatRules
from support.statemachine.rules_rests import RestRules
from support.statemachine.rules_work import Fate, WorkRules, fates_

THOROUGH = int(os.environ.get("ECHOMQ_THOROUGH", "0"))
EXAMPLES = THOROUGH or 30
STEPS = 100 if THOROUGH else 50


class Machine(WorkRules, LaneRules, RestRules, FlowRules, AdminRules, DeadRules, RepeatRules):
    """Every verb, in any order."""

    @initialize(
        waiting=st.lists(st.tuples(picks, st.sampled_from([None, *GROUPS])), max_size=8),
        grown=st.lists(st.tuples(trees, st.booleans()), max_size=2),
        n=st.integers(0, 8),
    )
    def work_waits(
        self, waiting: list[tuple[int, str | None]], grown: list[tuple[list[NodeSpec], bool]], n: int
    ) -> None:
        """Some jobs wait and some are active before the first step."""
        for node_specs, spread in grown:
            self.add_flow(node_specs, spread, 99)
        for pick, group in waiting:
            self.enqueue_lane(pick, group) if group else self.enqueue(pick, b"p")
        if n:
            self.claim_many(n)


class Families(WorkRules, FlowRules, DeadRules):
    """Flows, and little else: what it takes to bring a family far."""

    @initialize(grown=st.lists(st.tuples(trees, st.booleans()), min_size=1, max_size=3), fates=fates_)
    def families_live(self, grown: list[tuple[list[NodeSpec], bool]], fates: list[Fate]) -> None:
        """Some flows are on their way before the first step."""
        for node_specs, spread in grown:
            self.grow_flow(node_specs, spread, 99)
        self.shift(fates, elsewhere=False)


class Limits(WorkRules, AdminRules, DeadRules):
    """Settings, budgets and deduplication keys, and little else."""

    @initialize(waiting=st.lists(st.tuples(picks, keys_), min_size=3, max_size=6), n=st.integers(1, 3))
    def keys_are_taken(self, waiting: list[tuple[int, str]], n: int) -> None:
        """Jobs with deduplication keys wait and are active, and a keeper holds one of them."""
        for pick, key in waiting:
            self.admit(pick, b"p", None, None, key, False, False, True, 0)
            self.bring(11 - pick, b"p")
        self.shift([("stays", (b"", 0))] * n, elsewhere=False)
        self.keep([("in hand", 0, 0)])


class Waits(RestRules):
    """Lanes that wait for a job, and little else."""

    @initialize(waiting=st.lists(groups, min_size=4, max_size=12), most=st.sampled_from([None, 1]))
    def lanes_are_filled(self, waiting: list[str], most: int | None) -> None:
        """Jobs with deduplication keys wait in lanes, of which one may have a limit."""
        self.step(lanes.limit(self.queue, GROUPS[0], most), lambda: self.model.limit_lane(GROUPS[0], most))
        for job_id, group in zip(self.ids, waiting, strict=False):
            self.send_with_key(job_id, group, job_id, None)


ELSEWHERE = {"add", "add_bulk", "obliterate", "update_progress", "add_log", "logs", "lane_id"}
"""Verbs that have their own tests, or that the steps name by what they send."""

CALL_NAMES = {
    "children_values": "flow_processed",
    "failures": "flow_failed",
    "ignored_failures": "flow_unsuccessful",
    "update_data": "update_payload",
    "enqueue_at": "schedule",
    "enqueue_in": "schedule",
    "claim_many": "claim",
    "claim_weighted": "weighted_claim",
}


def driven(family: str, verb: str, seen: set[str]) -> bool:
    """Whether a verb was run: its call names itself, often with its family's name."""
    spoken = {verb, CALL_NAMES.get(verb, verb), f"{family}_{verb}", f"{verb}_{family}", f"{verb}_group"}
    return bool(spoken & seen)


def missing() -> list[str]:
    """The verbs that no step has run yet."""
    seen = {verb.lower().replace(" ", "_") for verb in ModelMachine.verbs}
    families = {"": jobs, "recurrence": repeat, "flow": flows, "queue": admin, "lane": lanes}
    return [
        f"{family} {verb}"
        for family, module in families.items()
        for verb in module.__all__
        if verb[0].islower() and verb not in ELSEWHERE and not driven(family, verb, seen)
    ]


def drive(machine: type[ModelMachine], turn: int) -> None:
    if settings().derandomize:  # or each turn would draw what the first one drew
        seed(turn)(machine)
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=EXAMPLES,
            stateful_step_count=STEPS,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        ),
    )


@pytest.mark.slow
@pytest.mark.deadline(600 if not THOROUGH else 86_400)
def test_random_verb_sequences_match_the_python_model(server: Server) -> None:
    ModelMachine.steps, ModelMachine.verbs = 0, {}
    with server.client() as root, server.client() as client:
        # Whatever a verb touches, it is a key of the two queues: the server sees to that.
        rights = [f"%RW~emq:{{{queue}}}:*" for queue in QUEUES] + [f"&emq:{{{queue}}}:*" for queue in QUEUES]
        root.execute(
            "ACL", "SETUSER", "machine", "reset", "on", ">secret", "+@all", "resetkeys", "resetchannels", *rights
        )
        client.execute("AUTH", "machine", "secret")
        ModelMachine.runner = Runner(client)
        for turn in range(10):  # a rare step may be left out by a whole round of random ones
            for machine in (Machine, Families, Limits, Waits):
                drive(machine, turn)
            if not missing():
                break
        root.execute("ACL", "DELUSER", "machine")
    print(f"{ModelMachine.steps} steps: {dict(sorted(ModelMachine.verbs.items()))}")
    assert ModelMachine.steps >= 2_000
    assert not missing(), f"never driven: {missing()}"
