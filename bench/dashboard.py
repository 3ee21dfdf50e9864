"""How soon the dashboard's pages answer, and what ten open ones add to the server's processor time in a drain.

    python bench/dashboard.py [SECONDS]

The server holds a million jobs, 50,000 lanes, 5,000 queues and 5,000 schedules. Drains differ by more than the pages
cost, so the pages are watched alone for SECONDS, and set against what the server spends in a second of draining. The
default is 300, in which even the costliest reading is renewed. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import logging
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from statistics import median

from _server import Client, Server

from echomq import EchoMQ, Worker

PAGES = (
    "",
    "failures",
    "jobs?state=pending",
    "jobs?state=active",
    "jobs?state=dead",
    "schedules",
    "lanes",
    "workers",
    "time",
    "server",
)
REFRESH_S = 3
JOBS, LANES, QUEUES, DEAD, DRAINED = 1_000_000, 50_000, 5_000, 2_000, 100_000
GOAL_MS, GOAL_SHARE = 100, 0.03


def fetch(address: str, page: str) -> tuple[float, str]:
    """Return a page's milliseconds, and how much it shows."""
    began = time.monotonic()
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", f"/{page}")
        response = connection.getresponse()
        body = response.read()
    assert response.status == 200, page
    shows = "preview" if b"covers only" in body else "nothing" if b'id="placeholder"' in body else "all"
    return (time.monotonic() - began) * 1e3, "all but history" if b"reading the history" in body else shows


@contextmanager
def dashboard(server: Server) -> Iterator[str]:
    command = [sys.executable, "-m", "echomq.cli", "dash", "--port", "0", "--url", server.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as dash:
        try:
            yield dash.stdout.readline().split("/")[2]
        finally:
            dash.terminate()


@contextmanager
def open_pages(address: str) -> Iterator[list[float]]:
    times: list[float] = []
    closed = threading.Event()

    def watch(number: int) -> None:
        wait = number * REFRESH_S / len(PAGES)
        while not closed.wait(wait):
            times.append(fetch(address, PAGES[number])[0])
            wait = REFRESH_S

    with ThreadPoolExecutor(len(PAGES)) as pool:
        watchers = pool.map(watch, range(len(PAGES)))
        try:
            yield times
        finally:
            closed.set()
        list(watchers)


def cost(client: Client, work: Callable[[], object]) -> tuple[float, float]:
    """Return the server's processor seconds during `work`, and their share of a core."""

    def used() -> float:
        return sum(map(float, re.findall(rb"used_cpu_(?:sys|user):([\d.]+)", client.execute("INFO", "cpu"))))

    began, before = time.monotonic(), used()
    work()
    spent = used() - before
    return spent, spent / (time.monotonic() - began)


def fill_and_drain(server: Server) -> float:
    """Fill the server, and return its share of a core while one worker drains no-op jobs."""
    tenants = [f"tenant-{n}" for n in range(QUEUES)]
    with EchoMQ(server.url, queues=["lanes", *tenants]) as mq:

        @mq.job(name="nothing")
        async def nothing() -> None: ...

        @mq.job(name="fails", max_attempts=1)
        async def fails() -> None:
            raise ValueError("no")

        def drain() -> None:
            Worker(mq, queues=["default"], burst=True, concurrency=100).run()

        mq.enqueue_many([fails.s()] * DEAD)
        drain()
        mq.enqueue_many(nothing.options(queue="lanes", lane=f"lane-{n}").s() for n in range(LANES))
        for tenant in tenants:
            own = nothing.options(queue=tenant)
            mq.enqueue_many([own.s()] * ((JOBS - LANES) // QUEUES))
            own.cron("0 3 * * *", name="nightly").register()
        mq.inspect.queues()  # a new server's keys are scanned once, by whoever looks first
        mq.enqueue_many([nothing.s()] * DRAINED)
        spent, share = cost(server.client(), drain)
    print(f"the drain takes {spent / DRAINED * 1e6:.1f} µs a job on the server")
    return share


def until_whole(address: str, page: str) -> float:
    began = time.monotonic()
    while fetch(address, page)[1] != "all":
        time.sleep(0.5)
    return time.monotonic() - began


def measure(server: Server, draining: float, seconds: float) -> Iterator[tuple[str, bool]]:
    """Yield each figure with its goal, and whether that is met."""
    for page in PAGES:
        with dashboard(server) as address:
            ms, shows = fetch(address, page)
        text = f"/{page} as a process's first request: {ms:.0f} ms, shows {shows} (goal: {GOAL_MS} ms, with numbers)"
        yield text, ms <= GOAL_MS and shows != "nothing"
    client = server.client()
    idle = cost(client, lambda: time.sleep(3 * REFRESH_S))[1]
    with dashboard(server) as address:
        print("whole after", ", ".join(f"/{page} {until_whole(address, page):.1f} s" for page in PAGES))
        with open_pages(address) as times:
            pages = cost(client, lambda: time.sleep(seconds))[1] - idle
    text = f"median {median(times):.0f} ms, slowest {max(times):.0f} ms, {sum(ms > GOAL_MS for ms in times)} too slow"
    yield f"{len(times)} refreshes: {text} (goal: {GOAL_MS} ms)", max(times) <= GOAL_MS
    text = f"{pages * 1e3:.2f} ms a second, {pages / draining:.1%} of a drain's {draining * 1e3:.0f} ms"
    yield f"ten open pages: {text} (goal: below {GOAL_SHARE:.0%})", pages / draining < GOAL_SHARE


def main() -> int:
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else 300
    logging.disable(logging.ERROR)
    missed = False
    with Server() as server:
        for text, met in measure(server, fill_and_drain(server), seconds):
            print("met   " if met else "MISSED", text, flush=True)
            missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
