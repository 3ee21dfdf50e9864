"""What a send and a worker's job cost on the embedded server, with and without a sync of every write.

    python bench/durability.py [ROUNDS] [FOLDER]

The two servers keep their data below FOLDER, by default the working directory, so choose one on the disk that you care
about. They take turns within each round. The first row is that disk's own time for a small write and its sync.
"""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from echomq import EchoMQ, Worker

SENDS = 500
JOBS = 5_000


def microseconds_each(count: int, work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) / count * 1e6


def bare_sync(folder: Path) -> float:
    with (folder / "probe").open("ab", buffering=0) as file:
        return microseconds_each(SENDS, lambda: [(file.write(b"x" * 200), os.fsync(file)) for _ in range(SENDS)])


def one_round(home: Path, *, durable: bool) -> dict[str, float]:
    with EchoMQ(home=home, durable=durable) as mq:

        @mq.job(name="empty")
        async def empty() -> None: ...

        empty.enqueue()
        return {
            "One send": microseconds_each(SENDS, lambda: [empty.enqueue() for _ in range(SENDS)]),
            "A job in a bulk send": microseconds_each(JOBS, lambda: mq.enqueue_many(empty.s() for _ in range(JOBS))),
            "An empty job in a worker": microseconds_each(1 + SENDS + JOBS, Worker(mq, burst=True).run),
        }


def main(rounds: int, place: str) -> None:
    os.environ["ECHOMQ_IDLE_SECONDS"] = "1"
    with tempfile.TemporaryDirectory(prefix="emqb-", dir=place) as name:
        folder = Path(name).resolve()
        print(f"The disk's own sync: {bare_sync(folder):,.0f} µs")
        seen: dict[bool, list[dict[str, float]]] = {False: [], True: []}
        for number in range(rounds):
            for durable in (False, True) if number % 2 else (True, False):
                seen[durable].append(one_round(folder / f"{number}-{durable}", durable=durable))
        for row in seen[True][0]:
            without, synced = (statistics.median(each[row] for each in seen[durable]) for durable in (False, True))
            print(f"{row}: {without:,.1f} µs without the sync, {synced:,.1f} µs with it, {synced / without:.1f} times")
        while any(folder.glob("*/supervisor.pid")):
            time.sleep(0.05)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 7, sys.argv[2] if sys.argv[2:] else ".")
