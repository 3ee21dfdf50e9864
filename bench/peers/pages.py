"""Writes the figures of a run into docs/performance.md, bench/README.md and README.md, between their marks,
and draws docs/pictures/speed.svg.
"""

from __future__ import annotations

import os
import platform
import statistics
import textwrap
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from chart import bars
from environments import ROOT, versions
from field import Field
from killing import ON_TIME_S
from measures import Figures
from report import Rounds, lines, median, rounded
from rows import (
    DISTANT,
    EVERYDAY,
    FEATURES,
    IN_DJANGO,
    KILLED,
    LANES,
    LIBRARIES,
    MANUAL_ROWS,
    QUEUE_ROWS,
    QUEUES,
    REALISTIC,
    RESUMING,
    ROWS,
    RUNNING_COSTS,
    TUNED,
    WAITING,
)

BEGIN = "<!-- `make bench` writes what follows -->\n"
END = "<!-- `make bench` wrote what precedes -->\n"
KILLED_MARKS = (
    "<!-- `make bench ONLY=killed` writes what follows -->\n",
    "<!-- `make bench ONLY=killed` wrote what precedes -->\n",
)
OTHER_ROWS = tuple(
    row
    for row in (*DISTANT, *WAITING, *EVERYDAY, *IN_DJANGO, *RUNNING_COSTS, *RESUMING, *LANES, *TUNED)
    if row not in MANUAL_ROWS
)
"""The rows of the first table under "More comparisons" in bench/README.md."""
HEADLINES = {
    "spread": "Lateness of a job due every 10 ms: milliseconds, 99th percentile",
    "realistic": "Writing a pydantic model of 1 kB to PostgreSQL: jobs per second",
    "plain": "An empty plain function: jobs per second",
    "far-wait": "An async job that waits 5 ms, 1 ms from the server: jobs per second",
    "far-auto": "The same with EchoMQ's `--concurrency auto`, once it has grown: jobs per second",
}
"""The rows of README.md, with their titles there."""
COLUMNS = ("EchoMQ", "Celery", "Dramatiq")
ABSENT = {("far-wait", "Celery"): "no async jobs", ("far-auto", "Celery"): "no async jobs"}
"""Why a library of `COLUMNS` has no figure in a row of README.md."""


def write_manual(field: Field, rounds: Rounds) -> None:
    """Write the tables of README.md and docs/performance.md, and the chart."""
    count = len(rounds["plain"]["ours"])
    named = named_versions(field, peer_packages({key: None for row in MANUAL_ROWS for key in rounds[row]}))
    told = textwrap.fill(f"Medians of {count} rounds on {time.strftime('%Y-%m-%d')}: {machine(field)}; {named}.", 120)
    replace(ROOT / "README.md", headlines(rounds))
    replace(ROOT / "docs" / "performance.md", f"{table(rounds, MANUAL_ROWS)}\n{told}\n", queues(rounds))
    (ROOT / "docs" / "pictures" / "speed.svg").write_text(chart(rounds), encoding="utf-8")


def write_details(field: Field, rounds: Rounds) -> None:
    """Write the tables of bench/README.md."""
    details = (
        method(field, rounds),
        table(rounds, OTHER_ROWS),
        features(rounds),
        f"Microseconds of processor time a job:\n\n{costs(rounds)}",
    )
    replace(ROOT / "bench" / "README.md", "\n".join(details))


def write_killed(field: Field, rounds: Rounds) -> None:
    """Write the table of delayed jobs after a kill, and the date, machine and versions of its run."""
    text = [
        f"| Delayed jobs that start within {ON_TIME_S} s of their time | {' | '.join(COLUMNS)} |",
        "|---|--:|--:|--:|",
    ]
    for name, row in KILLED.items():
        cells = {LIBRARIES[key].name: mean_and_range(seen) for key, seen in rounds[name].items()}
        text.append(f"| {row.lines[0].title} | {' | '.join(cells[column] for column in COLUMNS)} |")
    with_kill, control = (len(rounds[name]["ours_real"]) for name in KILLED)
    note = (
        f"These are means and ranges of {with_kill} rounds with a kill at a random time, and {control} without. Their"
        f" machine: {processor()}, {os.cpu_count()} cores."
    )
    replace(ROOT / "README.md", "\n".join(text) + f"\n\n{textwrap.fill(note, 120)}\n", marks=KILLED_MARKS)
    named = named_versions(field, peer_packages(rounds["one-killed"]))
    told = textwrap.fill(f"Measured on {time.strftime('%Y-%m-%d')}: {machine(field)}; {named}.", 120)
    replace(ROOT / "bench" / "README.md", f"{told}\n", marks=KILLED_MARKS)


def mean_and_range(seen: Sequence[Figures]) -> str:
    """The rounds' percentages of jobs on time. They are rounded down to a tenth, so that 100% means every job."""
    shares = [figures["on_time"] for figures in seen]
    mean, least, most = (int(share * 10) / 10 for share in (statistics.mean(shares), min(shares), max(shares)))
    return f"{mean:g}%" if least == most else f"{mean:g}% ({least:g} to {most:g})"


def replace(page: Path, *texts: str, marks: tuple[str, str] = (BEGIN, END)) -> None:
    """Put each of `texts` between the page's next pair of marks."""
    begin, end = marks
    start, *sections = page.read_text(encoding="utf-8").split(begin)
    new = (f"\n{text}\n{old[old.index(end) :]}" for text, old in zip(texts, sections, strict=True))
    page.write_text(begin.join([start, *new]), encoding="utf-8")


def queues(rounds: Rounds) -> str:
    """What the everyday plain job costs in one queue and in several."""
    written = ["| | the worker's time a job | the server's | EchoMQ's rate | others |", "|---|--:|--:|--:|---|"]
    titles = {"plain": "a backlog in one queue", "plain-native": "the same with the native module"}
    compared = {key for row in QUEUES.values() for key in row.jobs}
    for row in QUEUE_ROWS:
        title = titles.get(row) or ROWS[row].lines[0].title
        ((_, (ours, *peers)),) = lines(rounds, [row])
        times = [f"{rounded(median(rounds[row][ours.key], name)):,.0f} µs" for name in ("worker_us", "server_us")]
        beside = "<br>".join(f"{LIBRARIES[each.key].name} {each.figure}" for each in peers if each.key in compared)
        written.append(f"| {title} | {' | '.join(times)} | {ours.figure} | {beside} |")
    return "\n".join(written) + "\n"


def table(rounds: Rounds, rows: tuple[str, ...]) -> str:
    """A line a figure: EchoMQ's, the others', and how many times as good EchoMQ's is."""
    written = ["| | EchoMQ | others | advantage: times (range) |", "|---|---|---|---|"]
    for title, (ours, *others) in lines(rounds, rows):
        beside = "<br>".join(f"{LIBRARIES[each.key].name} {each.figure}" for each in others)
        times = "<br>".join(each.times for each in others)
        written.append(f"| {title} | {ours.figure} | {beside} | {times} |")
    return "\n".join(written) + "\n"


def headlines(rounds: Rounds) -> str:
    """The README's table. The fastest peer is the best of all other libraries, including those with a column."""
    text = [f"| | {' | '.join(COLUMNS)} | Fastest peer |", "|---|--:|--:|--:|--:|"]
    for row, title in HEADLINES.items():
        line = ROWS[row].lines[0]
        figures = {LIBRARIES[key].name: median(seen, line.figure) for key, seen in rounds[row].items()}
        _title, entries = next(lines(rounds, [row]))
        shown = {LIBRARIES[entry.key].name: entry.figure for entry in entries}
        cells = [shown.get(name) or ABSENT[row, name] for name in COLUMNS]
        fastest = (max if line.more else min)((name for name in figures if name != "EchoMQ"), key=figures.__getitem__)
        text.append(f"| {title} | {' | '.join(cells)} | {fastest} {shown[fastest]} |")
    return "\n".join(text) + f"\n\n{repeat(rounds)}\n"


def repeat(rounds: Rounds) -> str:
    """Say how much a repeat differed. EchoMQ ships with ten slots, so its row `plain-ten` repeats `plain`."""
    first, second = (rounded(median(rounds[row]["ours"], "rate")) for row in ("plain", "plain-ten"))
    text = (
        f"The figures are medians of {len(rounds['plain']['ours'])} rounds, and a repeat of EchoMQ's empty function in"
        f" the same run differed by {abs(second / first - 1):.0%}."
    )
    return textwrap.fill(text, 120)


def chart(rounds: Rounds) -> str:
    """The rates at a distance."""
    return bars(
        {
            row.lines[0].title.replace("`", ""): {
                LIBRARIES[key].name: median(seen, row.lines[0].figure) for key, seen in rounds[name].items()
            }
            for name, row in DISTANT.items()
        }
    )


def features(rounds: Rounds) -> str:
    """What each feature costs."""
    written = [
        "What a feature costs, in microseconds of processor time a job. All rows but one use scripts:\n",
        "| the tuned job, with | to run it: worker | server | to send it in bulk: sender | server |",
        "|---|---|---|---|---|",
    ]
    for name, row in FEATURES.items():
        seen = rounds[name][next(iter(row.jobs))]
        found = [f"{median(seen, each):.0f}" for each in ("worker_us", "server_us", "fill_us", "fill_server_us")]
        written.append(f"| {row.lines[0].title} | {' | '.join(found)} |")
    return "\n".join(written) + "\n"


def costs(rounds: Rounds) -> str:
    """What EchoMQ's own processes and the server work for a job."""
    written = ["| | worker | sender | server |", "|---|---|---|---|"]
    for row in REALISTIC | DISTANT | EVERYDAY | IN_DJANGO | LANES | TUNED:
        seen = rounds[row][next(iter(ROWS[row].jobs))]
        if "server_us" in seen[0]:
            found = [
                f"{median(seen, name):.1f}" if name in seen[0] else ""
                for name in ("worker_us", "sender_us", "server_us")
            ]
            written.append(f"| {ROWS[row].lines[0].title} | {' | '.join(found)} |")
    return "\n".join(written) + "\n"


def method(field: Field, rounds: Rounds) -> str:
    """The machine, the date and what took part."""
    late = median(rounds["spread"]["ours_real"], "sleeper_p99")
    ping = median([each for row in DISTANT for seen in rounds[row].values() for each in seen], "ping_ms")
    named = named_versions(field, peer_packages(field.contestants) | {"ours_django": "Django"})
    told = (
        f"Medians of interleaved rounds on {time.strftime('%Y-%m-%d')}: {counts(rounds)}."
        f" {machine(field)}; {named}. A PING through the relay took {ping:.2f} ms."
        f" A program that only slept until an instant woke {late:.1f} ms after it at the 99th percentile."
    )
    return textwrap.fill(told, 120, break_on_hyphens=False) + "\n"


def peer_packages(keys: Iterable[str]) -> dict[str, str]:
    """The main package of each of these libraries except EchoMQ, by the library's key."""
    return {key: LIBRARIES[key].packages[0].partition("[")[0] for key in keys if LIBRARIES[key].packages}


def named_versions(field: Field, packages: dict[str, str]) -> str:
    """Each package with its version in the environment of the contestant that has its key."""
    found = {name: versions(field.contestants[key].python)[name] for key, name in packages.items()}
    return ", ".join(f"{name} {version}" for name, version in found.items())


def processor() -> str:
    model = next(line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name"))
    return model.partition(":")[2].strip()


def machine(field: Field) -> str:
    """The processor, the system, the Python and the server."""
    return (
        f"{processor()}, {os.cpu_count()} cores, Linux {platform.release().partition('-')[0]},"
        f" Python {field.build}, Redis {field.version}"
    )


def counts(rounds: Rounds) -> str:
    """How many rounds the rows had."""
    first, few, rest = (len(next(iter(rounds[row].values()))) for row in ("far", "memory", "drain"))
    return (
        f"{first} for the rows of the README and of the chart, the empty everyday jobs and Django, {few} for"
        f" bytes and idleness, {rest} for the rest"
    )
