"""Runs scenarios with each of their faults, and compares the problems with the accepted ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from queue import SimpleQueue

from support.faults.accepted import ACCEPTED, Accepted
from support.faults.records import Outcome, Problem, Request
from support.faults.simulator import Simulator


def replay_command(request: Request) -> str:
    options = f" SEED={request.seed}" * bool(request.seed)
    return f"make faults ONLY={request.scenario} REPLAY={request.injection or 'none'}{options}"


class Sweep:
    def __init__(self, simulators: Sequence[Simulator], accepted: Sequence[Accepted] = ACCEPTED) -> None:
        self.runs = self.accepted_runs = self.failed_runs = 0
        self._simulators = simulators
        self._swept: set[str] = set()
        self._occurred: dict[Accepted, set[tuple[str, str]]] = {entry: set() for entry in accepted}

    def run_scenario(self, request: Request) -> None:
        """Run a scenario without a fault, and then with each fault. Print the runs that fail."""
        baseline = self._simulators[0].run(request)
        if not self.judge(request, baseline):
            return
        requests = [replace(request, injection=injection) for injection in baseline.injections]
        for faulty, outcome in zip(requests, self._run_all(requests), strict=True):
            self.judge(faulty, outcome)
        self._swept.add(request.scenario)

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
        problems = [problem for problem in outcome.problems if not self._accept(request, problem)]
        if not problems:
            self.accepted_runs += bool(outcome.problems)
            return True
        self.failed_runs += 1
        injection = request.injection
        print(f"FAILED {request.scenario},", f"{injection.fault} at {injection.command}" if injection else "no fault")
        for problem in problems:
            print(f"    {problem.text}")
        print(f"    replay: {replay_command(request)}")
        return False

    def _accept(self, request: Request, problem: Problem) -> bool:
        scenario, injection = request.scenario, request.injection
        for entry, occurred in self._occurred.items():
            if injection and entry.covers(scenario, injection, problem):
                occurred |= {("scenario", scenario), ("script", injection.command.name), ("fault", injection.fault)}
                return True
        return False

    def stale_entries(self) -> list[str]:
        """List the scenarios, scripts and faults in accepted entries that have not occurred in the sweep so far."""
        stale, not_swept = [], set(self._simulators[0].scenarios) - self._swept
        for entry, occurred in self._occurred.items():
            named = {("scenario", name) for name in entry.scenarios.split() if name not in not_swept}
            if not_swept.isdisjoint(entry.scenarios.split()):
                named |= {("script", name) for name in entry.scripts.split()}
                named |= {("fault", name) for name in entry.faults.split()}
            stale += [f"{entry.problem!r} no longer occurs with the {kind} {name}" for kind, name in named - occurred]
        return sorted(stale)
