"""The fixed part of the fault sweep that CI runs, the sweep's own rules, and the table of duties and loads."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from support.faults.__main__ import replay
from support.faults.accepted import ACCEPTED, AFTER_FALLBACK, Accepted, AfterFallback
from support.faults.records import Command, Fault, Injection, Outcome, Problem, Request
from support.faults.simulator import start_simulator
from support.faults.sweep import Sweep, replay_command
from support.faults.timeliness.loads import LOADS
from support.requirements import require_linux
from support.servers import Kind, find_binary

IN_CI = ("plain", "callback_across_no_result", "chain_tail_across")
"""With the other tests of the sweep, these must stay within one processor minute."""
BEFORE_A_RELEASE = ("delayed_and_awaited", "ordered_lane", "retry_dead", "on_failure_and_dead")
FALLBACKS_IN_CI = {
    "steps_fit_together": [Fault.FALL_BACK_1],
    "gather_across": [Fault.FALL_BACK_QUEUE],
    "same_token": [Fault.FALL_BACK_AWAY],
}
"""Together with `replicas` for the first scenario, these must stay within 30 processor seconds."""

EXPIRED = Accepted("expires", "claim", "no_reply", "died: expired", "", "")
LOST_CLAIM = Injection(Command(1, "worker1", "claim", "a", 0), Fault.NO_REPLY)


@pytest.fixture(scope="module")
def simulator():
    require_linux("the fault sweep")
    if not find_binary(Kind.REDIS):
        pytest.skip("needs Redis")
    cores = sorted(os.sched_getaffinity(0))
    with start_simulator(cores[os.getpid() % len(cores)]) as started:
        yield started


@pytest.mark.extra
@pytest.mark.deadline(300)
@pytest.mark.parametrize(
    "scenario", [*IN_CI, *(pytest.param(name, marks=pytest.mark.release) for name in BEFORE_A_RELEASE)]
)
def test_scenario_has_its_expected_outcome_with_every_fault(simulator, scenario):
    sweep = Sweep([simulator])
    sweep.run_scenario(Request(scenario))
    assert (sweep.failed_runs, sweep.stale_entries()) == (0, [])
    assert sweep.runs > len(Fault)


@pytest.mark.extra
@pytest.mark.deadline(300)
@pytest.mark.parametrize(
    ("scenario", "replicas"), [*((name, False) for name in FALLBACKS_IN_CI), ("steps_fit_together", True)]
)
def test_scenario_has_an_allowed_outcome_when_the_server_falls_back(simulator, scenario, replicas):
    sweep = Sweep([simulator])
    sweep.run_fallbacks(Request(scenario, replicas=replicas), FALLBACKS_IN_CI[scenario])
    assert (sweep.failed_runs, sweep.runs > 1) == (0, True)


@pytest.mark.extra
@pytest.mark.deadline(120)
@pytest.mark.parametrize("load", LOADS)
def test_every_duty_is_on_time(simulator, load):
    assert simulator.run(Request(load)).problems == ()


@pytest.mark.extra
def test_run_with_two_faults_can_be_replayed_by_its_command(simulator, capsys):
    kill = next(found for found in simulator.run(Request("plain")).injections if found.fault is Fault.DIE_AFTER)
    request = Request("plain", first=kill)
    second = next(found for found in simulator.run(request).injections if found.fault is Fault.FALL_BACK_1)
    request = replace(request, injection=second)
    assert replay(simulator, Request("plain"), replay_command(request).partition("REPLAY=")[2])
    assert f"{simulator.run(request).checksum:08x}" in capsys.readouterr().out


@pytest.mark.extra
@pytest.mark.deadline(300)
def test_every_scenario_passes_without_a_fault_and_has_unique_replay_commands(simulator):
    for scenario in simulator.scenarios:
        outcome = simulator.run(Request(scenario))
        assert outcome.problems == (), scenario
        assert len(set(map(str, outcome.injections))) == len(outcome.injections) > 0, scenario


@pytest.mark.extra
def test_run_repeats_in_another_process_and_on_another_server(simulator):
    request = Request("stop_and_hand_back")
    injections = simulator.run(request).injections
    silence = next(found for found in injections if (found.command.name, found.fault) == ("LPUSH", Fault.SILENCE))
    request = replace(request, injection=silence)
    outcome = simulator.run(request)
    assert outcome.problems == (Problem("ran twice: x"),)
    with start_simulator() as other:
        assert other.run(request) == outcome


@pytest.mark.extra
def test_run_fails_if_it_never_reaches_the_command_to_fail(simulator):
    (problem,) = simulator.run(Request("plain", LOST_CLAIM)).problems
    assert problem == Problem("the commands differed from those of the run without a fault", is_fatal=True)


@pytest.mark.extra
@pytest.mark.deadline(120)
def test_sweep_reports_stale_entries_and_replay_commands_for_unaccepted_outcomes(simulator, capsys):
    sweep = Sweep([simulator], [replace(EXPIRED, scenarios="expires deleted", faults="no_reply loading")])
    sweep.run_scenario(Request("expires"))
    assert sweep.accepted_runs == 1
    assert sweep.stale_entries() == [
        "'died: expired' no longer occurs with the fault loading",
        "'died: expired' no longer occurs with the scenario deleted",
    ]
    *_, problem, command = capsys.readouterr().out.splitlines()
    replay(simulator, Request("expires"), command.removeprefix("    replay: make faults ONLY=expires REPLAY="))
    assert f"accepted: {problem.strip()}" in capsys.readouterr().out


def test_entry_covers_only_its_scenario_script_and_fault_and_no_fatal_problem():
    died = Problem("died: expired")
    assert EXPIRED.covers("expires", LOST_CLAIM, died)
    assert not EXPIRED.covers("plain", LOST_CLAIM, died)
    assert not EXPIRED.covers("expires", replace(LOST_CLAIM, command=Command(1, "worker1", "retry", "a", 0)), died)
    assert not EXPIRED.covers("expires", replace(LOST_CLAIM, fault=Fault.OOM), died)
    assert not EXPIRED.covers("expires", LOST_CLAIM, Problem("ran twice: x"))
    assert not EXPIRED.covers("expires", LOST_CLAIM, replace(died, is_fatal=True))


def test_fallback_entry_needs_its_lost_write_and_covers_no_fatal_problem():
    entry, twice = AfterFallback("ran twice", "", "retry"), Problem("ran twice: x")
    request, outcome = Request("plain"), Outcome((twice,), lost_writes=frozenset({"claim", "retry"}))
    assert entry.covers(request, outcome, twice)
    assert not entry.covers(request, replace(outcome, lost_writes=frozenset({"claim"})), twice)
    assert not replace(entry, scripts="").covers(request, replace(outcome, lost_writes=frozenset()), twice)
    assert not entry.covers(replace(request, replicas=True), outcome, twice)
    assert not entry.covers(request, outcome, replace(twice, is_fatal=True))


def test_manual_has_the_sentence_of_each_accepted_outcome():
    for entry in (*ACCEPTED, *AFTER_FALLBACK):
        page = (Path(__file__).parents[1] / "docs" / entry.page).read_text(encoding="utf-8")
        assert entry.sentence in " ".join(page.replace("**", "").split()), entry
