"""How long a backlog of a new job takes beside an old worker that cannot run it, and what that costs the old worker.

    python bench/deploys.py [PART OF A ROW'S NAME]

The exit code is 1 if a backlog takes over 1.3 times as long as with the new worker alone.
"""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import sys
import time
from statistics import median
from typing import Any

import psutil
from _server import Server

from echomq import EchoMQ, Worker, metrics

TARGET = 1.3
ROUNDS = 5
ROWS: dict[str, tuple[int, float, dict[str, Any]]] = {
    "empty jobs": (50_000, 0, {}),
    "jobs of 5 ms": (5_000, 0.005, {}),
    "jobs of 100 ms": (300, 0.1, {}),
    "jobs of 1 s": (30, 1, {}),
    "a new argument": (1_500, 0.02, {"name": "mail"}),
    "a lane with a limit": (300, 0.01, {"lane": "api", "lane_limit": 1}),
    "20 lanes with a limit": (1_500, 0.02, {"lane_by": "shop", "lane_limit": 1}),
    "20 ordered lanes": (1_500, 0.02, {"lane_by": "shop", "lane_ordered": True}),
    "a lane with a rate": (1_500, 0.02, {"lane": "api", "lane_rate": "400/s"}),
}
"""The number of jobs, the seconds that each takes, and their options."""


async def render(shop: int, seconds: float) -> None:  # noqa: ARG001  (the shop names the lane)
    if seconds:
        await asyncio.sleep(seconds)


def serve(url: str, options: dict[str, Any] | None) -> None:
    """Run the new worker, or the old one if there are no `options`."""
    logging.disable(logging.WARNING)
    mq = EchoMQ(url)
    if options is None:
        mq.job(name="mail")(lambda: None)
    else:
        mq.job(**options)(render)
    Worker(mq).run()


def measure(count: int, seconds: float, options: dict[str, Any], *, beside_old: bool) -> tuple[float, float]:
    """Return the seconds that the backlog takes, and the share of a core that the last worker uses meanwhile."""
    options = {"name": "render"} | options
    with Server() as server, EchoMQ(server.url) as mq:
        job, spawn = mq.job(**options)(render), multiprocessing.get_context("spawn")
        mq.queue("default").pause()
        mq.enqueue_many(job.s(number % 20, seconds) for number in range(count))
        versions = (options, None) if beside_old else (options,)
        workers = [spawn.Process(target=serve, args=(server.url, version), daemon=True) for version in versions]
        for worker in workers:
            worker.start()
        while mq.queue("default").info().workers < len(workers):
            time.sleep(0.05)
        last = psutil.Process(workers[-1].pid)
        began, used = time.monotonic(), sum(last.cpu_times()[:2])
        mq.queue("default").resume()
        while mq.run(metrics.counts("default")).completed < count:
            time.sleep(0.01)
        took, used = time.monotonic() - began, sum(last.cpu_times()[:2]) - used
        for worker in workers:
            worker.terminate()
            worker.join()
        return took, used / took


def compare(count: int, seconds: float, options: dict[str, Any]) -> tuple[float, float, float]:
    """Return the seconds with the new worker alone, the ratio beside the old worker, and that worker's load."""
    alone, _ = measure(count, seconds, options, beside_old=False)
    beside, load = measure(count, seconds, options, beside_old=True)
    return alone, beside / alone, load


def main() -> int:
    logging.disable(logging.WARNING)
    worst = 0.0
    for name, row in ROWS.items():
        if all(word in name for word in sys.argv[1:]):
            alone, ratio, load = map(median, zip(*(compare(*row) for _ in range(ROUNDS)), strict=True))
            worst = max(worst, ratio)
            told = f"{name}: {ratio:.2f} times the {alone:.1f} s alone; the old worker uses {load:.0%} of a core"
            print("met   " if ratio <= TARGET else "MISSED", told, flush=True)
    return int(worst > TARGET)


if __name__ == "__main__":
    sys.exit(main())
