"""Measures `echomq copy` with 100,000 and 1,000,000 jobs: python bench/copying.py [SCALE]

A third of the jobs are pending, a third are in 100 lanes, and a third are scheduled. The exit code is 1 if a job takes
over 1.3 times as long in the large copy, or if the command needs 150 MB.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import time
from pathlib import Path

from _server import Server

import echomq

COMMAND = """
import atexit, re
atexit.register(lambda: print(re.search(r"VmHWM:\\s+(\\d+)", open("/proc/self/status").read())[1]))
from echomq.cli.program import run
run()
"""


def measure(jobs: int) -> tuple[float, float]:
    """Return the seconds per job, and the command's peak memory in MB."""
    with Server() as source, Server() as destination:
        with echomq.EchoMQ(source.url) as mq:
            work = mq.remote("work", queue="default")
            kinds = [kind for n in range(100) for kind in (work, work.options(lane=f"t{n}"), work.after(hours=9))]
            for first in range(0, jobs, 3_000):
                mq.enqueue_many(kinds[n % 300].s("x" * 100) for n in range(first, min(first + 3_000, jobs)))
        began = time.perf_counter()
        printed = subprocess.check_output(
            [sys.executable, "-c", COMMAND, "copy", "--url", source.url, "--to", destination.url],
            env=os.environ | {"PYTHONPATH": str(Path(echomq.__file__).parents[1])},
        )
        took_s, peak_mb = time.perf_counter() - began, int(printed.split()[-1]) * 1_024 / 1e6
    print(f"{jobs:,} jobs: {took_s:.1f} s, {peak_mb:.0f} MB")
    return took_s / jobs, peak_mb


def main(scale: float = 1) -> int:
    logging.disable(logging.WARNING)
    (small_s, _), (large_s, peak_mb) = (measure(int(jobs * scale)) for jobs in (100_000, 1_000_000))
    goals = {
        f"time per job, large against small: {large_s / small_s:.2f}": large_s / small_s <= 1.3,
        f"peak memory: {peak_mb:.0f} MB": peak_mb < 150,
    }
    for text, is_met in goals.items():
        print("met   " if is_met else "MISSED", text)
    return int(not all(goals.values()))


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
