"""What sleeping jobs cost a worker, and the server's longest steps for jobs that resume at their limits.

    python bench/resuming.py

A step's cost beside DBOS is the rows `step` and `astep` of `make bench`. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import logging
import subprocess
import sys
import time
from pathlib import Path

from _server import Server
from completed import Figures, longest_step
from peers.processes import resident, worked

from echomq import Bound, EchoMQ, Job, Worker, current_job
from echomq.protocol.limits import MAX_GATHERED, MAX_MEMO_NAMES

SLEEPERS, IDLE_S = 100_000, 20
IDLE_WORKER = "import sys, echomq, resuming; echomq.Worker(resuming.app(sys.argv[1])).run()"


def app(url: str) -> EchoMQ:
    mq = EchoMQ(url, result_ttl=0)

    @mq.job(name="records")
    async def records(names: int, size: int) -> None:
        job = current_job()
        for number in range(names):
            await job.astep(f"page:{number}", text, size)
        await job.asleep("nap", days=1)

    @mq.job(name="child")
    async def child(number: int) -> int:
        return number

    @mq.job(name="gathers")
    async def gathers() -> None:
        job = current_job()
        assert await job.agather("all", map(child.s, range(MAX_GATHERED))) == list(range(MAX_GATHERED))
        await job.asleep("nap", days=1)

    return mq


async def text(size: int) -> str:
    return "x" * size


def work(mq: EchoMQ) -> None:
    Worker(mq, burst=True).run()


def run_through(mq: EchoMQ, job: Job[None]) -> None:
    """Run a job up to its sleep, look at it, and run it to its end."""
    while not (job.info().why or "").startswith("it sleeps"):
        assert job.state() != "dead", job.info().error
        work(mq)
    job.promote()
    work(mq)
    assert job.state() == "absent"


def idle_beside(server: Server, mq: EchoMQ, call: Bound[object], count: int) -> tuple[float, float]:
    """Let so many such jobs wait in all. Return the share of a core and the megabytes of a worker beside them."""
    mq.enqueue_many([call] * (count - mq.queue("default").info().scheduled))
    work(mq)
    assert mq.queue("default").info().scheduled == count
    command = [sys.executable, "-c", IDLE_WORKER, server.url]
    with subprocess.Popen(command, cwd=Path(__file__).parent, stderr=subprocess.DEVNULL) as worker:
        try:
            time.sleep(IDLE_S)  # its start
            before = worked(worker.pid)
            time.sleep(IDLE_S)
            assert mq.queue("default").info().workers == 1
            return (worked(worker.pid) - before) / IDLE_S, resident(worker.pid) / 1e6
        finally:
            worker.terminate()


def figures(server: Server, mq: EchoMQ) -> Figures:
    client = server.client()
    for what, call in {
        f"{MAX_MEMO_NAMES:,} names": mq.jobs["records"].s(MAX_MEMO_NAMES - 1, 4_000),
        "four values of a megabyte": mq.jobs["records"].s(4, 1_000_000),
        f"{MAX_GATHERED:,} children": mq.jobs["gathers"].s(),
    }.items():
        run_through(mq, call.enqueue())
        yield longest_step(client, f"a job with {what}")
    sleeper = mq.jobs["records"].s(0, 0)
    (core, size), (core_now, size_now) = (idle_beside(server, mq, sleeper, count) for count in (1, SLEEPERS))
    told = f"an idle worker beside {SLEEPERS:,} sleeping jobs: {core_now:.2%} of a core and {size_now:.1f} MB"
    yield f"{told}; beside one: {core:.2%} and {size:.1f} MB", core_now < core + 0.001 and size_now < size + 1
    yield longest_step(client, f"putting {SLEEPERS:,} jobs to sleep")


def main() -> int:
    logging.disable(logging.WARNING)
    missed = False
    with Server("--slowlog-log-slower-than", "1000", "--slowlog-max-len", "100000") as server, app(server.url) as mq:
        for told, met in figures(server, mq):
            print("met   " if met else "MISSED", told, flush=True)
            missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
