"""A stream's listeners beside a hand-written XADD and XREAD with redis-py. `make bench ONLY=listeners` runs it.

    python bench/listeners.py [SCALE]

One process yields the items of all streams, each stream at its own time, and this process listens to each. XREAD BLOCK
needs a connection per listener. The two versions take turns. The exit code is 1 if the fast streams have over 1.5 times
the median delay of XREAD, or if the listeners of the slow streams need more processor time than with XREAD.
"""

from __future__ import annotations

import asyncio
import logging
import random
import resource
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from _server import Server, new_loop
from peers.processes import worked
from redis.asyncio import Redis

from echomq import EchoMQ

SECONDS, WARM_UP_S, ROUNDS = 4, 1.5, 5


class Load(NamedTuple):
    streams: int
    period_s: float


class Figures(NamedTuple):
    """The median delay in milliseconds, and each process's share of a core in percent."""

    delay: float
    listeners: float
    writer: float
    server: float


GOALS = [(Load(50, 0.02), "delay", 1.5), (Load(1_000, 1), "listeners", 1.0)]
"""A load, a figure, and its highest ratio to that of XREAD."""

mq = EchoMQ()


async def tokens(period_s: float) -> AsyncIterator[str]:
    """Each item is the time at which it was yielded."""
    await asyncio.sleep(random.random() * period_s)
    while True:
        yield repr(time.monotonic())
        await asyncio.sleep(period_s)


tokens_job = mq.job(name="tokens")(tokens)


def write_by_hand(url: str, load: Load) -> None:
    client = Redis.from_url(url, max_connections=load.streams, socket_timeout=None)

    async def write(number: int) -> None:
        async for item in tokens(load.period_s):
            await client.xadd(f"stream:{number}", {"item": item})

    loop = new_loop()
    loop.run_until_complete(asyncio.wait([loop.create_task(write(number)) for number in range(load.streams)]))


async def read_by_hand(client: Redis, number: int) -> AsyncIterator[bytes]:
    last_id = b"0"
    while True:
        ((_, entries),) = await client.xread({f"stream:{number}": last_id}, block=0)
        last_id = entries[-1][0]
        for _, fields in entries:
            yield fields[b"item"]


@contextmanager
def writer(*arguments: str) -> Iterator[int]:
    with subprocess.Popen([sys.executable, *arguments], cwd=Path(__file__).parent, stderr=subprocess.DEVNULL) as child:
        try:
            yield child.pid
        finally:
            child.kill()


async def listen(streams: list[AsyncIterator[str | bytes]], pids: list[int], scale: float) -> Figures:
    delays: list[float] = []

    def processor_times() -> list[float]:
        return [time.process_time(), *map(worked, pids)]

    async def follow(stream: AsyncIterator[str | bytes]) -> None:
        async for item in stream:
            delays.append(time.monotonic() - float(item))  # noqa: PERF401  (the stream never ends)

    await asyncio.wait_for(asyncio.gather(*map(anext, streams)), 100)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(follow(stream)) for stream in streams]
        await asyncio.sleep(WARM_UP_S * scale)
        delays.clear()
        before, began = processor_times(), time.monotonic()
        while not delays:  # noqa: ASYNC110  (a small scale may need several periods)
            await asyncio.sleep(SECONDS * scale)
        seconds = time.monotonic() - began
        shares = [(end - start) / seconds * 100 for start, end in zip(before, processor_times(), strict=True)]
        for task in tasks:
            task.cancel()
    return Figures(median(delays) * 1e3, *shares)


async def with_echomq(server: Server, load: Load, scale: float) -> Figures:
    mq.use_server(server.url)
    with writer(
        "-m", "echomq", "worker", "listeners:mq", f"--concurrency={load.streams}", f"--url={server.url}"
    ) as pid:
        async with mq:
            jobs = [await tokens_job.aenqueue(load.period_s) for _ in range(load.streams)]
            return await listen([aiter(job.stream()) for job in jobs], [pid, server.pid], scale)


async def by_hand(server: Server, load: Load, scale: float) -> Figures:
    with writer("-c", f"from listeners import Load, write_by_hand; write_by_hand({server.url!r}, {load!r})") as pid:
        async with Redis.from_url(server.url, max_connections=load.streams, socket_timeout=None) as client:
            streams = [read_by_hand(client, number) for number in range(load.streams)]
            return await listen(streams, [pid, server.pid], scale)


def compare(load: Load, figure: str, goal: float, scale: float) -> bool:
    """Print the figures of one load, and return whether they meet the goal."""
    ours, theirs = list[Figures](), list[Figures]()
    for _ in range(ROUNDS if scale >= 1 else 1):
        for version, rounds in ((with_echomq, ours), (by_hand, theirs)):
            with Server("--tcp-backlog", "4096") as server, asyncio.Runner(loop_factory=new_loop) as runner:
                rounds.append(runner.run(version(server, load, scale)))
    ratios = [getattr(a, figure) / getattr(b, figure) for a, b in zip(ours, theirs, strict=True)]
    is_met = median(ratios) <= goal
    print(
        "met   " if is_met else "MISSED",
        f"{load.streams:,} streams with an item every {load.period_s:g} s, {figure} relative to XREAD:",
        f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}); the goal is {goal:g}",
    )
    for name, rounds in (("EchoMQ", ours), ("XREAD", theirs)):
        typical = Figures(*map(median, zip(*rounds, strict=True)))
        print(
            f"       {name}: delay {typical.delay:.2f} ms; of a core, listeners {typical.listeners:.0f} %,",
            f"writer {typical.writer:.0f} %, server {typical.server:.0f} %",
            flush=True,
        )
    return is_met


def main(scale: float = 1) -> int:
    logging.disable(logging.WARNING)
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    verdicts = [
        compare(load._replace(streams=max(1, round(load.streams * min(scale, 1)))), figure, goal, scale)
        for load, figure, goal in GOALS
    ]
    return int(not all(verdicts))


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
