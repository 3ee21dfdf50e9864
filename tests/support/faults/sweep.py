"""Runs scenarios with each of their faults, and compares the problems with the accepted ones."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import product
from queue import SimpleQueue

from support.faults.accepted import ACCEPTED, AFTER_FALLBACK, Accepted, AfterFallback
from support.faults.records import FALLBACKS, Fault, Injection, Outcome, Problem, Request
from support.faults.simulator import Simulator

KILLS = {
    "chain_across": "flow_add",
    "large_flow": "flow_build",
    "steps_fit_together": "memo_put",
    "callback_across": "admit",
    "gather_across": "admit_many",
    "outbox": "admit",
}
"""For a scenario, the script after which a process is killed before a second fault. Each leaves work half done."""

_WITH_REPLICAS = (Fault.FALL_BACK_1, Fault.FALL_BACK_ALL, Fault.FALL_BACK_QUEUE)


def replay_command(request: Request) -> str:
    options = f" SEED={request.seed}" * bool(request.seed)
    faults = ",".join(["replicas"] * request.replicas + [str(injection) for injection in request.faults])
    return f"make faults ONLY={request.scenario} REPLAY={faults or 'none'}{options}"


class Sweep:
    def __init__(self, simulators: Sequence[Simulator], accepted: Sequence[Accepted] = ACCEPTED) -> None:
        self.runs = self.accepted_runs = self.failed_runs = 0
        self._simulators = simulators
        self._swept: set[str] = set()
        self._occurred: dict[Accepted, set[tuple[str, str]]] = {entry: set() for entry in accepted}
        self._occurred_after_fallback: set[AfterFallback] = set()

    def run_scenario(self, request: Request) -> None:
        """Run a scenario without a fault, and then with each fault of one command. Print the runs that fail."""
        if self._run_each(request, lambda injection: injection.fault not in FALLBACKS):
            self._swept.add(request.scenario)

    def run_fallbacks(self, request: Request, faults: Collection[Fault] = FALLBACKS) -> None:
        """Let the server fall back at each write of a scenario."""
        faults = [fault for fault in faults if fault in _WITH_REPLICAS or not request.replicas]
        self._run_each(request, lambda injection: injection.fault in faults)

    def run_second_faults(self, request: Request) -> None:
        """Kill the first process that has run the scenario's script in `KILLS`, and try each fault after that."""
        wanted = KILLS[request.scenario], Fault.DIE_AFTER
        injections = self._simulators[0].run(request).injections
        kill = next(injection for injection in injections if (injection.command.name, injection.fault) == wanted)
        runs_before = self.runs
        self._run_each(replace(request, first=kill), lambda _: True)
        assert self.failed_runs or self.runs > runs_before + 1, f"nothing is written after {kill.command}"

    def _run_each(self, request: Request, is_wanted: Callable[[Injection], bool]) -> bool:
        """Run a request, and if it passes, again with each wanted fault that it lists. Return whether it has passed."""
        baseline = self._simulators[0].run(request)
        if not self.judge(request, baseline):
            return False
        requests = [replace(request, injection=injection) for injection in filter(is_wanted, baseline.injections)]
        for faulty, outcome in zip(requests, self._run_all(requests), strict=True):
            self.judge(faulty, outcome)
        return True

    def _run_all(self, requests: list[Request]) -> Iterator[Outcome]:
        def run(request: Request) -> Outcome:
            simulator = idle.get()
            try:
                return simulator.run(request)
            finally:
                idle.put(simulator)

        idle: SimpleQueue[Simulator] = SimpleQueue()
        for simulator in self._simulators:
            idle.put(simulator)
        with ThreadPoolExecutor(len(self._simulators)) as pool:
            yield from pool.map(run, requests)

    def judge(self, request: Request, outcome: Outcome) -> bool:
        """Count a run, print it if it has failed, and return whether it has passed."""
        self.runs += 1
        problems = [problem for problem in outcome.problems if not self._accept(request, outcome, problem)]
        if not problems:
            self.accepted_runs += bool(outcome.problems)
            return True
        self.failed_runs += 1
        faults = ", then ".join(f"{injection.fault} at {injection.command}" for injection in request.faults)
        print(f"FAILED {request.scenario}{' with replicas' * request.replicas}, {faults or 'no fault'}")
        for problem in problems:
            print(f"    {problem.text}")
        print(f"    replay: {replay_command(request)}")
        return False

    def _accept(self, request: Request, outcome: Outcome, problem: Problem) -> bool:
        scenario = request.scenario
        for (entry, occurred), injection in product(self._occurred.items(), request.faults):
            if entry.covers(scenario, injection, problem):
                occurred |= {("scenario", scenario), ("script", injection.command.name), ("fault", injection.fault)}
                return True
        found = {entry for entry in AFTER_FALLBACK if entry.covers(request, outcome, problem)}
        self._occurred_after_fallback |= found
        return bool(found)

    def stale_entries(self) -> list[str]:
        """List the scenarios, scripts and faults in accepted entries that have not occurred in the sweep so far."""
        stale, not_swept = [], set(self._simulators[0].scenarios) - self._swept
        for entry, occurred in self._occurred.items():
            named = {("scenario", name) for name in entry.scenarios.split() if name not in not_swept}
            if not_swept.isdisjoint(entry.scenarios.split()):
                named |= {("script", name) for name in entry.scripts.split()}
                named |= {("fault", name) for name in entry.faults.split()}
            stale += [f"{entry.problem!r} no longer occurs with the {kind} {name}" for kind, name in named - occurred]
        if not not_swept:
            unused = set(AFTER_FALLBACK) - self._occurred_after_fallback
            stale += [f"{entry.problem!r} no longer occurs after a fallback" for entry in unused]
        return sorted(stale)
