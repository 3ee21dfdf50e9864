"""A curve over the number of workers on one queue: what they cost the server. `make bench ONLY=workers` runs it.

    python bench/workers.py [SCALE]

Given the scale 1, it writes its table to bench/README.md. With PYTHONPATH, it measures the EchoMQ that is there.
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from echomq import EchoMQ, Worker, admin, connect, jobs  # first, because `_server` puts this tree on the path
from echomq.wire import Connector

# isort: split
from _machine import measured_on
from _server import Server, new_loop
from size import Column, spent_ms, table

BEGIN = "<!-- `make bench ONLY=workers` writes what follows -->\n"
END = "<!-- `make bench ONLY=workers` wrote what precedes -->\n"
QUEUE = "main"
JOB = "JOB00000000001"
SIZES = (1, 10, 50, 200)
PER_PROCESS = 100
ROUND_S = 10
"""In this time a worker does all that it does often, and opens the connections for it."""


async def serve(url: str, count: int) -> None:
    """Be `count` workers until stdin is closed. Their starts are spread over a beat, as those of processes are."""

    async def nothing() -> None: ...

    async with asyncio.TaskGroup() as tasks:
        workers: list[Worker] = []
        for _ in range(count):
            mq = EchoMQ(url, default_queue=QUEUE)
            mq.job(name="nothing")(nothing)
            workers.append(Worker(mq))
            tasks.create_task(workers[-1].serve())
            await asyncio.sleep(1 / count)
        await asyncio.to_thread(sys.stdin.read)
        for worker in workers:
            worker.stop()


@contextmanager
def fleet(count: int) -> Generator[Server]:
    """A server with so many workers, and a scheduled job so that they have a time to keep."""
    with Server() as server, ExitStack() as processes:
        with connect(server.url) as conn:
            conn.run(jobs.enqueue_in(QUEUE, JOB, b"{}", delay_ms=3_600_000))
        for first in range(0, count, PER_PROCESS):
            line = [sys.executable, __file__, "serve", server.url, str(min(PER_PROCESS, count - first))]
            processes.enter_context(subprocess.Popen(line, stdin=subprocess.PIPE))
        yield server


def idle(server: Server, count: int) -> Column:
    client, end = server.client(), time.monotonic() + 60
    while client.execute("ZCARD", f"emq:{{{QUEUE}}}:workers") < count:
        if time.monotonic() > end:
            raise SystemExit(f"{count:,} workers have not started within a minute")
        time.sleep(0.05)
    time.sleep(ROUND_S + 0.5)
    before = sum(client.calls().values()) + 1
    idle_ms = spent_ms(server.pid, lambda: time.sleep(ROUND_S))
    return {
        "idle: the server, % of a core": idle_ms / ROUND_S / 10,
        "idle: commands a second, with those in scripts": (sum(client.calls().values()) - before) / ROUND_S,
        "connections": client.execute("CLIENT", "LIST").count(b"\n") - 1,
    }


def progress_us(servers: list[Server]) -> list[float]:
    """Return each server's time for one call. The servers take turns, and sleep between calls whatever workers do."""
    call = admin.update_progress(QUEUE, JOB, "half")

    def one_us(server: Server, conn: Connector) -> float:
        return spent_ms(server.pid, lambda: [(conn.run(call), time.sleep(0.001)) for _ in range(10)]) * 100

    with ExitStack() as stack:
        conns = [stack.enter_context(connect(server.url)) for server in servers]
        rounds = [list(map(one_us, servers, conns, strict=False)) for _ in range(21)]
    return [median(times) for times in zip(*rounds, strict=True)]


def curve(scale: float = 1) -> str:
    """Measure all sizes side by side, each on a server of its own, and return the table in Markdown."""
    logging.getLogger("echomq").setLevel(logging.ERROR)
    sizes = sorted({max(1, int(size * scale)) for size in SIZES})
    with ExitStack() as stack, ThreadPoolExecutor(len(sizes)) as threads:
        servers = [stack.enter_context(fleet(size)) for size in sizes]
        columns = list(threads.map(idle, servers, sizes))
        for column, cost in zip(columns, progress_us(servers), strict=True):
            column["one `progress()`, µs of the server"] = cost
    return table("workers", sizes, columns)


def main(scale: float | None) -> None:
    text = curve(scale or 1)
    print(text)
    if scale == 1:
        page = Path(__file__).with_name("README.md")
        old = page.read_text(encoding="utf-8")
        text += f"\n{measured_on()}\n"
        page.write_text(f"{old[: old.index(BEGIN)]}{BEGIN}\n{text}\n{old[old.index(END) :]}", encoding="utf-8")
        print("written to bench/README.md")


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        logging.getLogger("echomq").setLevel(logging.ERROR)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(serve(sys.argv[2], int(sys.argv[3])))
    else:
        main(float(sys.argv[1]) if sys.argv[1:] else None)
