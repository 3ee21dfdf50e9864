"""What waiting for replicas by default costs, compared with another checkout in which it is an option.

    python bench/replicas.py OTHER_CHECKOUT [ROUNDS] [ROW]

ROW runs only the rows whose names contain that text. Instructions are counted by Valgrind. `ECHOMQ_TEST_SERVER` picks
the server, as for the tests. Exits with 1 if a median misses its goal.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from subprocess import PIPE, STDOUT

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests"))

from support.deployments.cluster import ClusterServers  # noqa: E402
from support.deployments.nodes import Deployment  # noqa: E402
from support.deployments.sentinel import SentinelServers  # noqa: E402

ROUNDS = 7

PROGRAM = """
import asyncio, logging, sys, time
from echomq import EchoMQ, Worker

logging.disable()
url, work, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
mq = EchoMQ(url)


@mq.job(name="nothing")
async def nothing(number: int) -> None:
    pass


async def send_awaited():
    for number in range(count):
        await nothing.aenqueue(number)


def send():
    for number in range(count):
        nothing.enqueue(number)


def send_in_bulk():
    for _ in range(count // 1_000):
        mq.enqueue_many(nothing.s(number) for number in range(1_000))


nothing.enqueue(0)
works = {
    "send": send,
    "awaited": lambda: asyncio.run(send_awaited()),
    "bulk": send_in_bulk,
    "backlog": lambda: Worker(mq, burst=True).run(),
}
began, used = time.perf_counter(), time.process_time()
works[work]()
print((time.perf_counter() - began) / count * 1e6, (time.process_time() - used) / count * 1e6)
"""


def run(tree: Path, servers: Deployment, query: str, work: str, count: int, under: tuple[str, ...] = ()) -> str:
    """Run `work` for `count` jobs on empty servers, with the source in `tree`, and return the program's output."""

    def program(work: str, *under: str) -> str:
        words = (*under, sys.executable, "-c", PROGRAM, servers.url + query, work, str(count))
        env = os.environ | {"PYTHONPATH": str(tree), "PYTHONHASHSEED": "0"}
        return subprocess.run(words, env=env, text=True, check=True, stdout=PIPE, stderr=STDOUT).stdout

    for primary in servers.primaries:
        primary.execute("FLUSHALL", "SYNC")
    if work == "backlog":
        program("bulk")
    return program(work, *under)


def instructions(tree: Path, servers: Deployment, query: str, work: str, count: int) -> float:
    """Return the client's instructions for each job, without those of its start and end."""
    under = ("valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={os.devnull}")
    outputs = (run(tree, servers, query, work, jobs, under) for jobs in (1_000, 1_000 + count))
    few, many = (int(re.findall(r"I +refs: +([\d,]+)", output)[0].replace(",", "")) for output in outputs)
    return (many - few) / count


def elapsed_us(tree: Path, servers: Deployment, query: str, work: str, count: int) -> float:
    return float(run(tree, servers, query, work, count).split()[-2])


def processor_us(tree: Path, servers: Deployment, query: str, work: str, count: int) -> float:
    return float(run(tree, servers, query, work, count).split()[-1])


@dataclass(frozen=True)
class Row:
    """One comparison. `goal` is the highest allowed ratio of this tree's cost to the other's."""

    setup: str
    work: str
    measure: Callable[[Path, Deployment, str, str, int], float]
    count: int
    goal: float
    other_query: str = ""
    query: str = ""

    def __str__(self) -> str:
        against = f", against {self.other_query}" if self.other_query else ""
        return f"{self.setup}{self.query}, {self.work}, {self.measure.__name__}{against}"


SETUPS: dict[str, Callable[[], Deployment]] = {
    "no replica": Deployment,
    "cluster": ClusterServers,
    "one replica": lambda: SentinelServers(sentinels=0),
}
ROWS = (
    Row("no replica", "send", instructions, 10_000, 1.02),
    Row("no replica", "awaited", instructions, 5_000, 1.02),
    Row("no replica", "backlog", instructions, 10_000, 1.02),
    Row("cluster", "send", processor_us, 20_000, 1.1),
    Row("one replica", "bulk", elapsed_us, 100_000, 1 / 0.85),
    Row("one replica", "backlog", elapsed_us, 30_000, 1 / 0.85),
    Row("one replica", "send", elapsed_us, 5_000, 1, "?replicas=1"),
    Row("one replica", "send", processor_us, 5_000, 1, "?replicas=1"),
    Row("one replica", "send", elapsed_us, 5_000, float("inf")),
    Row("one replica", "send", instructions, 4_000, 1.05, "?replicas=1", "?replicas=1"),
)


def main() -> int:
    if len(sys.argv) < 2 or not Path(sys.argv[1], "src", "echomq").is_dir():
        raise SystemExit(__doc__)
    other_tree, rounds = Path(sys.argv[1], "src").resolve(), int(sys.argv[2]) if sys.argv[2:] else ROUNDS
    has_missed = False
    for row in (row for row in ROWS if "".join(sys.argv[3:]) in str(row)):
        sides, pairs = [(ROOT / "src", row.query), (other_tree, row.other_query)], []
        with SETUPS[row.setup]() as servers:
            for turn in range(1 if row.measure is instructions else rounds):
                order = sides[::-1] if turn % 2 else sides
                costs = {side: row.measure(side[0], servers, side[1], row.work, row.count) for side in order}
                pairs.append([costs[side] for side in sides])
        ratios = sorted(this / other for this, other in pairs)
        this, other = map(median, zip(*pairs, strict=True))
        has_missed |= median(ratios) > row.goal
        spread = f"{ratios[0]:.3f} to {ratios[-1]:.3f}"
        print(f"{row}: {median(ratios):.3f} times ({spread}); {this:,.1f} against {other:,.1f}", flush=True)
    return has_missed


if __name__ == "__main__":
    sys.exit(main())
