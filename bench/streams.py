"""What an item of a stream costs, and how soon it is heard. `make bench ONLY=streams` runs it.

    python bench/streams.py [SCALE]

50 async jobs in one worker yield 50 items a second, and this process listens to each. The jobs yield in step, as those
that share a model's batch do, or each at its own time. Costs are processor time, less that of the same jobs when they
wake as often and yield nothing. On one server, where items are pushed, the costs are compared with those of jobs that
call XADD with redis-py, for listeners that call XREAD.

The exit code is 1 if a pushed item costs worker and server together over 1.25 times as much as an XADD. It is also 1
if, on the cluster, where items are polled, an item costs the worker or its server 50 µs, or another node 2 µs.
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from _server import Server, new_loop
from peers.processes import worked
from redis.asyncio import Redis

from echomq import EchoMQ, mint

QUEUE = "answers"
JOBS, PERIOD_S, SECONDS, ROUNDS = 50, 0.02, 2, 3
EDGE_S = 0.5
"""Jobs begin and end within this time, which is not measured."""
GOAL_TIMES_XADD = 1.25
"""For a pushed item: the time of worker and server together, relative to their time for an XADD."""
GOAL_US, GOAL_OTHERS_US = 50, 2
"""For a polled item on a cluster: for worker and server each; and for each node that does not have the queue."""


async def tokens(first: float, count: int, *, silent: bool) -> AsyncIterator[str]:
    """Each item is the time at which it was yielded."""
    for number in range(count):
        await asyncio.sleep(first + number * PERIOD_S - time.monotonic())
        if not silent:
            yield f"{time.monotonic():.5f}"


@cache
def redis_client(url: str) -> Redis:
    return Redis.from_url(url, max_connections=JOBS, socket_timeout=None)


async def tokens_by_hand(url: str, key: str, first: float, count: int) -> None:
    async for item in tokens(first, count, silent=False):
        await redis_client(url).xadd(key, {"item": item})


async def read_by_hand(url: str, key: str, count: int) -> AsyncIterator[bytes]:
    last_id = b"0"
    while count:
        ((_, entries),) = await redis_client(url).xread({key: last_id}, block=60_000)
        last_id, count = entries[-1][0], count - len(entries)
        for _, fields in entries:
            yield fields[b"item"]


def app(url: str | None = None) -> EchoMQ:
    mq = EchoMQ(url, default_queue=QUEUE)
    mq.job(name="tokens")(tokens)
    mq.job(name="tokens_by_hand")(tokens_by_hand)
    return mq


@contextmanager
def worker_on(url: str) -> Iterator[int]:
    command = [sys.executable, "-m", "echomq", "worker", "streams:mq", "--concurrency", str(JOBS), "--url", url]
    with subprocess.Popen(command, cwd=Path(__file__).parent, stderr=subprocess.DEVNULL) as worker:
        try:
            yield worker.pid
        finally:
            worker.terminate()


async def window(
    mq: EchoMQ, pids: Sequence[int], seconds: float, *, in_step: bool, silent: bool = False, xadd_to: str | None = None
) -> list[float]:
    """Return the median delay in ms, and the µs for each item of this process and of the others.

    With the URL `xadd_to`, the items go through XADD and XREAD on that server.
    """
    edge = min(EDGE_S, seconds)
    first, count, delays = time.monotonic() + edge, round((seconds + 2 * edge) / PERIOD_S), list[float]()

    async def start(at: float) -> AsyncIterable[str | bytes]:
        if xadd_to is None:
            return (await mq.jobs["tokens"].aenqueue(at, count, silent=silent)).stream(60 + seconds)
        key = f"stream:{mint()}"
        await mq.jobs["tokens_by_hand"].aenqueue(xadd_to, key, at, count)
        return read_by_hand(xadd_to, key, count)

    async def listen(items: AsyncIterable[str | bytes]) -> None:
        heard = [time.monotonic() - float(item) async for item in items]
        assert len(heard) == (0 if silent else count)
        delays.extend(heard)

    async with asyncio.TaskGroup() as listeners:
        for number in range(JOBS):
            phase = 0 if in_step else PERIOD_S * number / JOBS
            listeners.create_task(listen(await start(first + phase)))
        await asyncio.sleep(first + edge - time.monotonic())
        others, own, began = [*map(worked, pids)], time.process_time(), time.monotonic()
        await asyncio.sleep(seconds)
        items, own = (time.monotonic() - began) / PERIOD_S * JOBS, time.process_time() - own
        spent = [own, *(worked(pid) - before for pid, before in zip(pids, others, strict=True))]
    return [median(delays or [0]) * 1e3, *(each / items * 1e6 for each in spent)]


async def measure(url: str, servers: Sequence[int], scale: float) -> bool:
    """Print the figures, and return whether they meet their goals. The first of `servers` has the queue."""
    all_met, is_cluster = True, len(servers) > 1
    with worker_on(url) as worker_pid:
        async with app(url) as mq:
            await (await mq.jobs["tokens"].aenqueue(0, 0, silent=True)).result(60)  # the worker has started
            for in_step in (True, False):
                rounds, xadd_rounds, pids = [], [], [worker_pid, *servers]
                for _ in range(ROUNDS if scale >= 1 else 1):
                    quiet = await window(mq, pids, SECONDS * scale, in_step=in_step, silent=True)
                    loud = await window(mq, pids, SECONDS * scale, in_step=in_step)
                    rounds.append([loud[2], *(a - b for a, b in zip(loud, quiet, strict=True))])
                    if not is_cluster:
                        by_hand = await window(mq, pids, SECONDS * scale, in_step=in_step, xadd_to=url)
                        xadd_rounds.append([a - b for a, b in zip(by_hand, quiet, strict=True)])
                whole, delay, listener, worker, server, *others = map(median, zip(*rounds, strict=True))
                if is_cluster:
                    met = max(worker, server) < GOAL_US and max(others) < GOAL_OTHERS_US
                    beside = ", ".join(f"another node {each:.1f}" for each in others)
                else:
                    _, xadd_listener, xadd_worker, xadd_server = map(median, zip(*xadd_rounds, strict=True))
                    ratio = (worker + server) / (xadd_worker + xadd_server)
                    met = ratio <= GOAL_TIMES_XADD
                    beside = (
                        f"with XADD {xadd_worker:.0f}, {xadd_server:.0f} and {xadd_listener:.0f}, "
                        f"so worker and server take {ratio:.2f} times as long (goal {GOAL_TIMES_XADD:g})"
                    )
                print(
                    "met   " if met else "MISSED",
                    "a cluster," if is_cluster else "one server,",
                    "in step:" if in_step else "each at its own time:",
                    f"worker {worker:.0f} µs an item ({whole:.0f} with the jobs' waking), server {server:.0f},",
                    f"listener {listener:.0f}; {beside}; heard after {delay:.1f} ms",
                    flush=True,
                )
                all_met &= met
    return all_met


def main(scale: float = 1) -> int:
    from support.deployments.cluster import ClusterServers

    logging.disable(logging.WARNING)
    with asyncio.Runner(loop_factory=new_loop) as runner:
        with Server() as server:
            met = runner.run(measure(server.url, [server.pid], scale))
        with ClusterServers() as cluster:
            nodes = sorted(cluster.nodes, key=lambda node: node is not cluster.primary_of(QUEUE))
            met &= runner.run(measure(cluster.url, [node.pid for node in nodes], scale))
    return int(not met)


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
else:
    mq = app()
