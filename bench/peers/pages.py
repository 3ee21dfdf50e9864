"""Writes the figures of a whole run into docs/performance.md, bench/README.md and README.md, between their marks,
and draws docs/pictures/speed.svg.
"""

from __future__ import annotations

import os
import platform
import textwrap
import time
from pathlib import Path

from chart import bars
from environments import ROOT, versions
from field import Field
from report import Rounds, lines, median, rounded
from rows import (
    DISTANT,
    EVERYDAY,
    FEATURES,
    IN_DJANGO,
    LANES,
    LIBRARIES,
    QUEUES,
    RESUMING,
    ROWS,
    RUNNING_COSTS,
    TUNED,
    WAITING,
)

BEGIN = "<!-- `make bench` writes what follows -->\n"
END = "<!-- `make bench` wrote what precedes -->\n"
MANUAL_ROWS = (*DISTANT, *WAITING, *EVERYDAY, *IN_DJANGO, "start", "due", "spread", "memory", *RUNNING_COSTS)
"""The rows of docs/performance.md. The other rows go into bench/README.md."""
HEADLINES = {
    "plain": "Empty plain function, on loopback",
    "django": "Empty Django task, on loopback",
    "django-async": "Empty async Django task, on loopback",
    "far-wait": "Async job that waits 5 ms, 1 ms from the server",
    "far-auto": "The same with `--concurrency auto`, once it has grown",
}
"""The rows of README.md, with their titles there."""


def write(field: Field, rounds: Rounds) -> None:
    other_rows = tuple(row for row in (*RESUMING, *LANES, *TUNED) if row not in MANUAL_ROWS)
    details = (
        method(field, rounds),
        table(rounds, other_rows),
        features(rounds),
        f"Microseconds of processor time a job:\n\n{costs(rounds)}",
    )
    replace(ROOT / "README.md", headlines(rounds))
    replace(ROOT / "docs" / "performance.md", table(rounds, MANUAL_ROWS))
    (ROOT / "docs" / "pictures" / "speed.svg").write_text(chart(rounds), encoding="utf-8")
    replace(ROOT / "bench" / "README.md", "\n".join(details))


def write_queues(field: Field, rounds: Rounds) -> None:
    """Write what the everyday plain job costs in one queue and in several, and how that was measured."""
    written = ["| | the worker's time a job | the server's | EchoMQ's rate | others |", "|---|--:|--:|--:|---|"]
    for row in QUEUES:
        ((title, (ours, *peers)),) = lines(rounds, [row])
        times = [f"{rounded(median(rounds[row]['ours'], name)):,.0f} µs" for name in ("worker_us", "server_us")]
        beside = "<br>".join(f"{LIBRARIES[each.key].name} {each.figure}" for each in peers)
        written.append(f"| {title} | {' | '.join(times)} | {ours.figure} | {beside} |")
    peers_named = (f"{key} {versions(field.contestants[key].python)[key]}" for key in ("cauli", "dramatiq"))
    told = (
        f"Medians of {len(rounds['queues-1']['ours'])} rounds on {time.strftime('%Y-%m-%d')}. {machine(field)};"
        f" {', '.join(peers_named)}."
    )
    text = "\n".join([*written, "", textwrap.fill(told, 120, break_on_hyphens=False), ""])
    replace(ROOT / "docs" / "performance.md", text, "make bench ONLY=queues")


def replace(page: Path, text: str, command: str = "make bench") -> None:
    """Put `text` between the marks that name `command`."""
    old = page.read_text(encoding="utf-8")
    begin, end = (mark.replace("make bench", command) for mark in (BEGIN, END))
    begins, ends = old.index(begin) + len(begin), old.index(end)
    page.write_text(f"{old[:begins]}\n{text}\n{old[ends:]}", encoding="utf-8")


def table(rounds: Rounds, rows: tuple[str, ...]) -> str:
    """A line a figure: EchoMQ's, the others', and how many times as good EchoMQ's is."""
    written = ["| | EchoMQ | others | advantage: times (range) |", "|---|---|---|---|"]
    for title, (ours, *others) in lines(rounds, rows):
        beside = "<br>".join(f"{LIBRARIES[each.key].name} {each.figure}" for each in others)
        times = "<br>".join(each.times for each in others)
        written.append(f"| {title} | {ours.figure} | {beside} | {times} |")
    return "\n".join(written) + "\n"


def headlines(rounds: Rounds) -> str:
    """The README's table of jobs per second: EchoMQ, the fastest peer, and the other peers from fast to slow."""
    written = ["| Jobs per second | EchoMQ | Fastest peer | Other peers |", "|---|--:|--:|---|"]
    for row, title in HEADLINES.items():
        ((_, (ours, *peers)),) = lines(rounds, [row])
        rates = {key: median(seen, ROWS[row].lines[0].figure) for key, seen in rounds[row].items()}
        peers.sort(key=lambda entry, rates=rates: -rates[entry.key])
        fastest, *others = (f"{LIBRARIES[entry.key].name} {entry.figure.removesuffix('/s')}" for entry in peers)
        written.append(f"| {title} | {ours.figure.removesuffix('/s')} | {fastest} | {', '.join(others)} |")
    return "\n".join(written) + f"\n\n{repeat(rounds)}\n"


def repeat(rounds: Rounds) -> str:
    """Say how much a repeat differed. EchoMQ ships with ten slots, so its row `plain-ten` repeats `plain`."""
    first, second = (rounded(median(rounds[row]["ours"], "rate")) for row in ("plain", "plain-ten"))
    rates = [rounded(each["rate"]) for row in ("plain", "plain-ten") for each in rounds[row]["ours"]]
    text = (
        f"The figures are medians. In the same run, a repeat of EchoMQ's first measurement gave {second:,.0f}, which"
        f" differs by {abs(second / first - 1):.0%}, and single rounds gave {min(rates):,.0f} to {max(rates):,.0f}."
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
    for row in DISTANT | EVERYDAY | IN_DJANGO | LANES | TUNED:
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
    peers = {key: LIBRARIES[key].packages[0].partition("[")[0] for key in field.contestants if LIBRARIES[key].packages}
    late = median(rounds["spread"]["ours6"], "sleeper_p99")
    ping = median([each for row in DISTANT for seen in rounds[row].values() for each in seen], "ping_ms")
    peers["ours_django"] = "Django"
    found = {name: versions(field.contestants[key].python)[name] for key, name in peers.items()}
    named = ", ".join(f"{name} {version}" for name, version in found.items())
    told = (
        f"Medians of interleaved rounds on {time.strftime('%Y-%m-%d')}: {counts(rounds)}."
        f" {machine(field)}; {named}. A PING through the relay took {ping:.2f} ms."
        f" A program that only slept until an instant woke {late:.1f} ms after it at the 99th percentile."
    )
    return textwrap.fill(told, 120, break_on_hyphens=False) + "\n"


def machine(field: Field) -> str:
    """The processor, the system, the Python and the server."""
    processor = next(line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name"))
    return (
        f"{processor.partition(':')[2].strip()}, {os.cpu_count()} cores, Linux {platform.release().partition('-')[0]},"
        f" Python {field.python}, Redis {field.version}"
    )


def counts(rounds: Rounds) -> str:
    """How many rounds the rows had."""
    first, few, rest = (len(next(iter(rounds[row].values()))) for row in ("far", "memory", "drain"))
    return (
        f"{first} for the first four rows of Performance, the empty everyday jobs and the Django tasks, {few} for bytes"
        f" and idleness, {rest} for the rest"
    )
