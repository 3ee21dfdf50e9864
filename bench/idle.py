"""What idle workers cost the server in commands and in written bytes, compared with another checkout.

    python bench/idle.py OTHER_CHECKOUT [SECONDS]

Each `echomq worker` has 100 functions, one queue and default settings. Commands include those inside scripts, and bytes
are those added to the append-only file. Neither depends on the machine's speed, so all cases run at the same time, each
on a server of its own.

Then several idle consumers share a queue whose jobs come due one by one. If they all woke for each job, it would cost
two script calls a consumer.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from _server import Client, Server, new_loop

from echomq import jobs
from echomq.identity.minter import mint
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claimed
from echomq.runtime import ConnectionFactory, Consumer
from echomq.wire import aconnect, connect

THIS_TREE = Path(__file__).resolve().parent.parent / "src"
SECONDS = 60
SETTLE_S = 12
"""A worker's first scan for queues, which opens a connection, is over after this time."""
DAY_S = 86_400
PARKED = 12
TIMED_JOBS = 40

TASKS = """
from echomq import EchoMQ

mq = EchoMQ()


def send_invoice(customer: int) -> None:
    pass


for number in range(100):
    mq.job(name=f"shop.billing.tasks.send_invoice_{number}")(send_invoice)
"""


class Case(NamedTuple):
    """A set-up of idle workers."""

    name: str
    workers: int = 1
    has_delayed_job: bool = False


CASES = (
    Case("one worker"),
    Case("one worker beside a delayed job", has_delayed_job=True),
    Case("six workers", workers=6),
)


@contextmanager
def idle_workers(tree: Path, case: Case) -> Iterator[Client]:
    """Start a server and the case's workers from the source in `tree`. Yield a client once all are registered."""
    with Server("--appendonly", "yes") as server, tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        Path(folder, "tasks.py").write_text(TASKS)
        if case.has_delayed_job:
            with connect(server.url) as conn:
                conn.run(jobs.enqueue_in("default", mint(), "{}", delay_ms=DAY_S * 1_000))
        command = (sys.executable, "-m", "echomq", "worker", "tasks:mq", "--url", server.url)
        env = os.environ | {"PYTHONPATH": str(tree)}
        for _ in range(case.workers):
            worker = stack.enter_context(subprocess.Popen(command, cwd=folder, env=env, stderr=subprocess.DEVNULL))
            stack.callback(worker.terminate)
        client, deadline = server.client(), time.monotonic() + 120
        while client.execute("ZCARD", keys("default").workers) < case.workers:
            if time.monotonic() > deadline:
                raise SystemExit(f"the workers of {tree} did not start")
            time.sleep(0.05)
        yield client
        if client.execute("ZCARD", keys("default").workers) < case.workers:
            raise SystemExit(f"a worker of {tree} has ended")


def totals(client: Client) -> tuple[int, int]:
    """Return the server's commands so far, apart from this program's INFO, and the size of its append-only file."""
    calls = client.calls()
    size = int(client.execute("INFO", "persistence").split(b"aof_current_size:")[1].split()[0])
    return sum(calls.values()) - calls.get("info", 0), size


def compare(other_tree: Path, seconds: float) -> None:
    """Print the figures of each case."""
    with ExitStack() as stack:
        clients = {
            (case, tree): stack.enter_context(idle_workers(tree, case))
            for case in CASES
            for tree in (THIS_TREE, other_tree)
        }
        time.sleep(SETTLE_S)
        before = {key: totals(client) for key, client in clients.items()}
        time.sleep(seconds)
        daily = {
            key: [(end - start) / seconds * DAY_S for start, end in zip(before[key], totals(client), strict=True)]
            for key, client in clients.items()
        }
    for case in CASES:
        figures = zip(("commands", "bytes written"), daily[case, THIS_TREE], daily[case, other_tree], strict=True)
        for name, this, other in figures:
            print(f"{case.name}, {name}: {this / other:.3f} times; {this:,.0f} a day against {other:,.0f}")


async def count_timer_calls(server: Server) -> None:
    started = asyncio.Semaphore(0)

    async def handler(_: Claimed) -> None:
        started.release()

    dial, client = ConnectionFactory(server.url), server.client()
    consumers = [Consumer(dial, "timed", handler, beat_ms=60_000) for _ in range(PARKED)]
    for consumer in consumers:
        await consumer.start()
        await consumer.parked.reach(1)
    async with aconnect(server.url) as conn:
        await conn.run_many(jobs.enqueue_in("timed", mint(), "{}", delay_ms=500 + 25 * n) for n in range(TIMED_JOBS))
    before = client.calls()["evalsha"]
    for _ in range(TIMED_JOBS):
        await started.acquire()
    calls = client.calls()["evalsha"] - before
    print(f"{PARKED} idle consumers of one queue, {TIMED_JOBS} jobs due 25 ms apart")
    print(f"  script calls a job {calls / TIMED_JOBS:.1f}; {2 * PARKED} if all kept the time")
    for consumer in consumers:
        await consumer.stop(0)


def main() -> None:
    if len(sys.argv) < 2 or not Path(sys.argv[1], "src", "echomq").is_dir():
        raise SystemExit(__doc__)
    compare(Path(sys.argv[1], "src").resolve(), float(sys.argv[2]) if sys.argv[2:] else SECONDS)
    with Server() as server, asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(count_timer_calls(server))


if __name__ == "__main__":
    main()
