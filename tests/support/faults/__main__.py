"""Runs each scenario once for each of its writing commands and each kind of fault, or replays one such run."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from contextlib import ExitStack
from dataclasses import replace

from support.faults.records import Request
from support.faults.simulator import Simulator, start_simulator
from support.faults.sweep import KILLS, Sweep
from support.faults.timeliness.loads import LOADS
from support.requirements import find_compiler


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m support.faults", description=__doc__)
    parser.add_argument("--only", type=lambda names: names.split(","), metavar="SCENARIO,...")
    parser.add_argument(
        "--replay", metavar="[replicas,]NUMBER:FAULT,...", help="trace one run; `none` is the run without a fault"
    )
    parser.add_argument("--seed", type=int, default=0, help="other than 0, gives the connections different delays")
    parser.add_argument("--wide", action="store_true", help="fail every command, not only those that write")
    return parser


def replay(simulator: Simulator, request: Request, wanted: str) -> bool:
    names = wanted.split(",")
    request = replace(request, replicas="replicas" in names)
    for name in (name for name in names if name not in ("none", "replicas")):
        request = replace(request, first=request.injection, injection=None)
        injections = {str(found): found for found in simulator.run(replace(request, wide=True)).injections}
        if name not in injections:
            sys.exit(f"{request.scenario} has no run {wanted}. Numbers change with the code, so sweep it again.")
        request = replace(request, injection=injections[name])
    outcome = simulator.run(replace(request, verbose=True))
    print(f"checksum of the commands: {outcome.checksum:08x}")
    if has_passed := Sweep([simulator]).judge(request, outcome):
        print("passed", *(f"    accepted: {problem.text}" for problem in outcome.problems), sep="\n")
    return has_passed


def sweep_all(simulators: list[Simulator], requests: list[Request], *, check_entries: bool) -> bool:
    sweep, began = Sweep(simulators), time.monotonic()
    for request in requests:
        runs_before = sweep.runs
        sweep.run_scenario(request)
        sweep.run_fallbacks(request)
        sweep.run_fallbacks(replace(request, replicas=True))
        if request.scenario in KILLS:
            sweep.run_second_faults(request)
        print(f"{request.scenario}: {sweep.runs - runs_before} runs")
    stale = sweep.stale_entries() if check_entries else []
    for entry in stale:
        print(f"FAILED accepted.py: {entry}")
    print(
        f"{sweep.runs:,} runs of {len(requests)} scenarios in {time.monotonic() - began:.0f} s: "
        f"{sweep.failed_runs} failed, and {sweep.accepted_runs} had an accepted outcome"
    )
    return not (sweep.failed_runs or stale)


def main() -> bool:
    parser = _parser()
    options = parser.parse_args()
    if options.replay and len(options.only or ()) != 1:
        parser.error("a replay needs exactly one scenario")
    if sys.platform != "linux" or not find_compiler():
        sys.exit("The fault sweep needs Linux and a C compiler, to set the server's clock.")
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        cores = [None] if options.replay else sorted(os.sched_getaffinity(0))
        simulators = [stack.enter_context(start_simulator(core)) for core in cores]
        known = simulators[0].scenarios
        if unknown := [name for name in options.only or () if name not in known and name not in LOADS]:
            parser.error(f"there is no scenario {unknown[0]!r}. There are: {', '.join(known)}")
        requests = [Request(name, seed=options.seed, wide=options.wide) for name in options.only or known]
        if options.replay:
            return replay(simulators[0], requests[0], options.replay)
        return sweep_all(simulators, requests, check_entries=not options.seed)


if __name__ == "__main__":
    try:
        sys.exit(not main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
