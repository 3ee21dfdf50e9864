"""What sleeping jobs cost a worker, and the server's longest steps for jobs that resume at their limits.

    python bench/resuming.py

A step's cost beside DBOS is the rows `step` and `astep` of `make bench`. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from _server import Server
from completed import Figures, longest_step
from peers.processes import resident, worked

from echomq import EchoMQ, Worker, current_job
from echomq.protocol.limits import MAX_GATHERED, MAX_MEMO_NAMES

SLEEPERS, IDLE_S = 100_000, 20

mq = EchoMQ(result_ttl=0)


@mq.job(name="sleeps")
async def sleeps(until: datetime) -> None:
    await current_job().asleep("nap", until)


@mq.job(name="records")
def records(names: int, size: int) -> None:
    job = current_job()
    for number in range(names):
        job.step(f"page:{number}", lambda: "x" * size)
    job.sleep("nap", days=1)


@mq.job(name="child")
async def child(number: int) -> int:
    return number


@mq.job(name="gathers")
async def gathers() -> None:
    job = current_job()
    assert len(await job.agather("all", map(child.s, range(MAX_GATHERED)))) == MAX_GATHERED
    await job.asleep("nap", days=1)


def work() -> None:
    Worker(mq, burst=True, concurrency=100).run()


def put_to_sleep(count: int) -> None:
    mq.enqueue_many([sleeps.s(datetime.now(UTC) + timedelta(days=1))] * count)
    work()


def idle(server: Server) -> tuple[float, float]:
    """Return the share of a core and the megabytes of a worker that has nothing to do."""
    command = [sys.executable, "-m", "echomq.cli", "worker", "resuming:mq", "--url", server.url, "--log-level", "error"]
    with subprocess.Popen(command, cwd=Path(__file__).parent) as worker:
        try:
            time.sleep(IDLE_S)  # its start, and its one scan of the keys for queues
            before = worked(worker.pid)
            time.sleep(IDLE_S)
            return (worked(worker.pid) - before) / IDLE_S, resident(worker.pid) / 1e6
        finally:
            worker.terminate()


def resumes(send: Callable[[], object]) -> Callable[[], None]:
    """Run a job up to its sleep, look at it, and run it to its end."""

    def run() -> None:
        job = send()
        while not (job.info().why or "").startswith("it sleeps"):
            assert job.state() != "dead", job.info().error
            work()
        job.promote()
        work()

    return run


def figures(server: Server) -> Figures:
    client = server.client()
    for what, run in {
        f"{MAX_MEMO_NAMES:,} names": resumes(lambda: records.enqueue(MAX_MEMO_NAMES - 1, 4_000)),
        "four values of a megabyte": resumes(lambda: records.enqueue(4, 1_000_000)),
        f"{MAX_GATHERED:,} children": resumes(gathers.enqueue),
    }.items():
        run()
        yield longest_step(client, f"a job with {what}")
    put_to_sleep(1)
    core, size = idle(server)
    put_to_sleep(SLEEPERS - 1)
    core_now, size_now = idle(server)
    text = f"an idle worker beside {SLEEPERS:,} sleeping jobs: {core_now:.2%} of a core and {size_now:.1f} MB"
    yield f"{text}; beside one: {core:.2%} and {size:.1f} MB", core_now < core + 0.001 and size_now < size + 1
    yield longest_step(client, f"putting {SLEEPERS:,} jobs to sleep")


def main() -> int:
    logging.disable(logging.WARNING)
    missed = False
    with Server("--slowlog-log-slower-than", "1000") as server:
        os.environ["ECHOMQ_URL"] = server.url
        with mq:
            for text, met in figures(server):
                print("met   " if met else "MISSED", text, flush=True)
                missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
