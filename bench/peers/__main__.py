"""EchoMQ beside other job queues, or beside an earlier commit of its own. `make bench` runs it; see bench/README.md."""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence

import pages
import report
from environments import BUILD, ROOT, MissingError, relay
from field import Field, gathered
from measures import Figures
from processes import adopt, busy, worked_in_all
from rows import DISTANT, GROUPS, KILLED, LANES, LIBRARIES, ROWS, WAITING

LOUD = 0.15
"""Cores that others may use before a figure is worth little."""
CURVES = ("workers", "size")
"""Programs beside this folder, which measure this tree alone."""
GOALS = ("batches", "streams", "listeners", "copying")
"""More of them, which run only when they are named, and exit with 1 if they miss a goal."""
NAMES = (*ROWS, *GROUPS, *CURVES, *GOALS)


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__)
    parser.add_argument("--only", metavar="ROWS", help=f"some of {','.join(NAMES)}")
    parser.add_argument("--against", metavar="COMMIT", help="measure this commit of EchoMQ as well")
    parser.add_argument("--alone", action="store_true", help="leave the other libraries out")
    parser.add_argument("--rounds", type=int, help="of each row, instead of its own number")
    parser.add_argument("--scale", type=float, default=1, help="of the numbers of jobs")
    given = parser.parse_args()
    asked = given.only.split(",") if given.only else list(ROWS)
    asked = list(dict.fromkeys(row for name in asked for row in GROUPS.get(name, [name])))
    given.rows = [row for row in asked if row not in CURVES + GOALS]
    given.curves = [curve for curve in CURVES if curve in asked or not (given.only or given.against)]
    given.goals = [program for program in GOALS if program in asked]
    if unknown := [row for row in given.rows if row not in ROWS]:
        parser.error(f"no such row: {', '.join(unknown)}; there are {', '.join(NAMES)}")
    return given


def turns(field: Field, rows: Sequence[str], rounds: int | None) -> Iterator[tuple[str, str]]:
    """Row and contestant, in the order of the run: those of a row follow each other, every second round backwards."""
    counts = {row: rounds or ROWS[row].rounds for row in rows}
    for number in range(max(counts.values())):
        for row in (row for row in rows if number < counts[row]):
            keys = [each for key in ROWS[row].jobs for each in field.contestants if each.partition("@")[0] == key]
            yield from ((row, key) for key in (reversed(keys) if number % 2 else keys))


def measured(field: Field, row: str, key: str, scale: float) -> Figures | None:
    """The figures of one measurement, which are printed as well; None where it failed."""
    jobs = max(20, int(ROWS[row].jobs[key.partition("@")[0]] * scale))
    began, all_began, ours_began = time.monotonic(), busy(), worked_in_all(os.getpid())
    try:
        figures = ROWS[row].measure(field.contestants[key], jobs)
    except RuntimeError as error:
        print(f"FAILED {row}, {key}: {error}", flush=True)
        return None
    others = (busy() - all_began - worked_in_all(os.getpid()) + ours_began) / (time.monotonic() - began)
    told = "  ".join(f"{name} {value:,.{0 if value >= 100 else 2}f}" for name, value in figures.items() if value)
    loud = f"   OTHER PROGRAMS USED {others:.1f} CORES" if others > LOUD else ""
    print(f"{time.strftime('%T')} {row:13} {key:20} {told}{loud}", flush=True)
    return figures


def main() -> None:
    given = options()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if given.rows:
        compare(given)
    sys.stdout.flush()
    for curve in given.curves:
        if code := run(curve, given.scale):
            sys.exit(code)
    codes = [run(program, given.scale) for program in given.goals]
    sys.exit(int(any(codes)))


def run(program: str, scale: float) -> int:
    return subprocess.call([sys.executable, ROOT / "bench" / f"{program}.py", str(scale)])


def compare(given: argparse.Namespace) -> None:
    adopt()
    wanted = {key for row in given.rows for key in ROWS[row].jobs}
    try:
        field = gathered([key for key in LIBRARIES if key in wanted], given.alone, given.against)
        if (DISTANT | WAITING | LANES).keys() & given.rows:
            relay()
    except MissingError as error:
        raise SystemExit(f"make bench: {error}") from None
    for key, why in field.missing.items():
        print(f"WITHOUT {key}: {why}")
    print(f"Python {field.build}, Redis {field.version}, load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    taken: dict[tuple[str, str], list[Figures]] = {turn: [] for turn in turns(field, given.rows, 1)}
    for row, key in turns(field, given.rows, given.rounds):
        if figures := measured(field, row, key, given.scale):
            taken[row, key].append(figures)
    rounds = {row: {key: taken[of, key] for of, key in taken if of == row and taken[of, key]} for row in given.rows}
    (BUILD / "rounds.json").write_text(json.dumps(rounds, indent=1), encoding="utf-8")
    print()
    for title, entries in report.lines(rounds, given.rows, finer=1):
        for entry in entries:
            print(f"{title:60} {entry.key:20} {entry.figure:>12}  {entry.times}")
    for fault in report.faults(rounds):
        print(f"FAULT {fault}")
    if given.scale == 1 and (given.rounds is None or given.rounds >= 3):
        publish(field, rounds)


def publish(field: Field, rounds: report.Rounds) -> None:
    """Rewrite the tables whose rows have all been measured, each with all its libraries."""
    whole = {
        row: {key: seen[key] for key in ROWS[row].jobs}
        for row, seen in rounds.items()
        if seen.keys() >= ROWS[row].jobs.keys()
    }
    if whole.keys() >= KILLED.keys():
        pages.write_killed(field, whole)
        print("the table of the killed worker was written to README.md, and its machine to bench/README.md")
    if whole.keys() >= set(GROUPS["manual"]):
        pages.write_manual(field, whole)
        print("written to docs/performance.md and README.md")
    if whole.keys() >= ROWS.keys() - KILLED.keys():
        pages.write_details(field, whole)
        print("written to bench/README.md")


if __name__ == "__main__":
    main()
