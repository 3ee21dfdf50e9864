"""The outcomes that differ from a scenario's expectation, but that the manual allows."""

from __future__ import annotations

from dataclasses import dataclass

from support.faults.records import Injection, Problem


@dataclass(frozen=True)
class Accepted:
    """Scenarios, scripts and faults are separated by spaces. Each of them must occur, or the sweep fails."""

    scenarios: str
    scripts: str
    faults: str
    problem: str
    """A part of the problem's text."""
    page: str
    sentence: str

    def covers(self, scenario: str, injection: Injection, problem: Problem) -> bool:
        return (
            not problem.is_fatal
            and scenario in self.scenarios.split()
            and injection.command.name in self.scripts.split()
            and injection.fault in self.faults.split()
            and self.problem in problem.text
        )


_LOST_CLAIM = "If the reply to a claim is lost, its jobs stay `active` without running until their leases expire"
_LATE = "A call that a proxy or the server's host has already received may still run"

ACCEPTED = (
    Accepted(
        scenarios="burst",
        scripts="claim",
        faults="no_reply silence",
        problem="the burst ended early",
        page="workers.md",
        sentence=_LOST_CLAIM,
    ),
    Accepted(
        scenarios="expires",
        scripts="claim",
        faults="no_reply silence away",
        problem="died: expired",
        page="workers.md",
        sentence=_LOST_CLAIM,
    ),
    Accepted(
        scenarios="expires",
        scripts="enqueue",
        faults="pause",
        problem="died: expired",
        page="jobs.md",
        sentence="If the job hasn't started ten minutes after it was first due, it is dead",
    ),
    Accepted(
        scenarios="expires",
        scripts="claim complete_many",
        faults="pause die_before die_after",
        problem="died: expired",
        page="jobs.md",
        sentence="A job whose worker died or froze must also start again within that time",
    ),
    Accepted(
        scenarios="stop_and_hand_back",
        scripts="LPUSH",
        faults="silence",
        problem="ran twice",
        page="guarantees.md",
        sentence="The worker died or lost its connection before the outcome was recorded",
    ),
    Accepted(
        scenarios="chain_across_no_result",
        scripts="flow_add_rest",
        faults="pause late",
        problem="ran twice",
        page="guarantees.md",
        sentence="A job of a flow across queues has `result_ttl=0`, and a stalled sender added it after a worker had",
    ),
    Accepted(
        scenarios="ordered_bulk",
        scripts="admit",
        faults="oom",
        problem="out of order",
        page="fairness.md",
        sentence="If the server refuses a job of a bulk send, the later jobs are still sent",
    ),
    Accepted(
        scenarios="debounce follower pause_and_resume schedule_registered copy",
        scripts="admit settings cron_put SET",
        faults="late",
        problem="a confirmed call was undone",
        page="errors.md",
        sentence=_LATE,
    ),
    Accepted(
        scenarios="ordered_lane ordered_bulk",
        scripts="record_run_info retry",
        faults="late",
        problem="one failure was counted twice",
        page="errors.md",
        sentence=_LATE,
    ),
    Accepted(
        scenarios="ordered_bulk backfill",
        scripts="admit",
        faults="id_waiting id_completed",
        problem="out of order",
        page="guarantees.md",
        sentence="In an ordered lane or a backfill, later jobs of the same bulk send may pass the job",
    ),
    Accepted(
        scenarios="""
            chain_across chain_tail_across chain_across_no_result chord_across chord_with_key diamond_across
            fan_out_across large_flow child_dies_across outbox_flow batch
            gather gather_across gather_one_attempt gather_flow""",
        scripts="flow_add flow_add_rest flow_build memo_put admit_many",
        faults="id_waiting id_completed",
        problem="another job took its id",
        page="guarantees.md",
        sentence="The job is then not added, and the parent dies with `another job took its id`",
    ),
)
