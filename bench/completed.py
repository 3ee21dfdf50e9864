"""What the list of completed jobs costs, and how pages and searches hold up beside a million of them.

    python bench/completed.py [bytes] [cost] [reach] [JOBS]

`bytes`: the server's memory for each completed job. `cost`: the server's instructions in a drain, with and without the
list, counted by callgrind, so a busy machine does no harm. `reach`: each page's time and the server's longest step,
with JOBS waiting and JOBS completed jobs, a million by default. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import html
import logging
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from statistics import median

from _server import Client, Server

import echomq
from dashboard import dashboard
from echomq import EchoMQ, Worker
from echomq.app.inspect.searching.completed import BYTES_A_JOB
from echomq.app.inspect.searching.search import _STEP, Query, Search
from echomq.protocol.scanning import DELETE_STEP
from echomq.protocol.verbs import admin
from echomq.wire.module_file import module_path

Figures = Iterator[tuple[str, bool]]
"""Each figure with its goal, and whether that is met."""

GOAL_PAGE_MS, GOAL_STEP_MS, GOAL_SHARE = 100, 5, 0.10
WEIGHED, COUNTED = 40_000, 2_000
BEFORE = "b164879"
SOURCE = Path(echomq.__file__).parent
MODULE = ("--loadmodule", str(module_path()))

DRAIN = """
import logging, subprocess, sys
from echomq import EchoMQ, Worker
url, pid, keep_info, concurrency, count = sys.argv[1:]
logging.disable(logging.WARNING)
mq = EchoMQ(url, keep_info=keep_info == "True")
@mq.job(name="ship")
async def ship(order_id: int) -> int: return order_id
for some in (100, int(count)):  # the first round loads the scripts
    mq.enqueue_many(ship.s(order_id=n) for n in range(some))
    subprocess.run(["callgrind_control", "--zero", pid], check=True, capture_output=True)
    Worker(mq, burst=True, concurrency=int(concurrency)).run()
subprocess.run(["callgrind_control", "--dump", pid], check=True, capture_output=True)
"""


def shop(url: str, *, keep_info: bool = True) -> EchoMQ:
    mq = EchoMQ(url, keep_info=keep_info, result_ttl=timedelta(days=7))

    @mq.job(name="ship")
    async def ship(order_id: int) -> int:
        return order_id

    @mq.job(name="fails", max_attempts=1)
    async def fails(order_id: int) -> None:
        raise TimeoutError(f"gateway timed out for order {order_id}")

    return mq


def complete(mq: EchoMQ, count: int) -> None:
    for first in range(0, count, 100_000):
        mq.enqueue_many(mq.jobs["ship"].s(order_id=n) for n in range(first, min(first + 100_000, count)))
        Worker(mq, burst=True, concurrency=200).run()


def weigh(_: int) -> Figures:
    def used(client: Client) -> int:
        return int(re.findall(rb"used_memory:(\d+)", client.execute("INFO", "memory"))[0])

    each: list[float] = []
    for keep_info in (False, True):
        with Server(*MODULE) as server, shop(server.url, keep_info=keep_info) as mq:
            complete(mq, 100)
            before = used(client := server.client())
            complete(mq, WEIGHED)
            each.append((used(client) - before) / WEIGHED)
    more = each[1] - each[0]
    text = f"a result takes {each[0]:.0f} bytes, and keep_info {more:.0f} more (the hint says about {BYTES_A_JOB})"
    yield text, abs(more / BYTES_A_JOB - 1) < 0.15


def without_the_list(folder: Path) -> Path:
    """Copy the package, with the script that keeps a job's info as it was before it listed jobs."""
    then, now = "protocol/lua/record_run_info.lua", "protocol/lua/workers/record_run_info.lua"
    old = subprocess.run(["git", "show", f"{BEFORE}:src/echomq/{then}"], cwd=SOURCE, check=True, capture_output=True)
    (shutil.copytree(SOURCE, folder / "echomq") / now).write_bytes(old.stdout)
    return folder


def instructions(source: Path, options: tuple[str, ...], *, keep_info: bool, concurrency: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        under = ("valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={folder}/out")
        with Server(*options, "--hz", "1", under=under) as server:
            words = map(str, (server.url, server.pid, keep_info, concurrency, COUNTED))
            subprocess.run(
                [sys.executable, "-c", DRAIN, *words], env=os.environ | {"PYTHONPATH": str(source)}, check=True
            )
            return (
                int(re.findall(r"^(?:summary|totals): (\d+)", Path(folder, "out.1").read_text(), re.MULTILINE)[0])
                / COUNTED
            )


def cost(_: int) -> Figures:
    with tempfile.TemporaryDirectory() as folder:
        sources = without_the_list(Path(folder)), SOURCE.parent
        for name, options in (("scripts", ()), ("module", MODULE)):
            for keep_info, concurrency, goal in ((False, 100, 0.01), (True, 100, GOAL_SHARE), (True, 10, GOAL_SHARE)):
                before, now = (
                    instructions(each, options, keep_info=keep_info, concurrency=concurrency) for each in sources
                )
                what = f"{name}, {keep_info=}, {concurrency} at once: {before:,.0f} instructions a job"
                yield f"{what}, with the list {now / before - 1:+.1%} (goal: below {goal:.0%})", now / before - 1 < goal


def fetch(address: str, page: str) -> tuple[float, str]:
    began = time.monotonic()
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", f"/{page}")
        response = connection.getresponse()
        body = response.read().decode()
    assert response.status == 200, page
    return (time.monotonic() - began) * 1e3, body


def reach(count: int) -> Figures:
    with (
        Server(*MODULE, "--slowlog-log-slower-than", "1000", "--slowlog-max-len", "100000") as server,
        shop(server.url) as mq,
    ):
        mq.enqueue_many(mq.jobs["fails"].s(order_id=n) for n in range(2_000))
        complete(mq, count)
        mq.jobs["ship"].cron("0 3 * * *", name="nightly").register(1)
        mq.enqueue_many(mq.jobs["ship"].s(order_id=-n) for n in range(count))
        newest = mq.inspect.jobs(state="completed").page(size=1).jobs[0].id
        mq.inspect.queues()  # a new server's keys are scanned once, by whoever looks first
        client = server.client()
        client.execute("SLOWLOG", "RESET")
        with dashboard(server) as address:
            fetch(address, "server")  # a process's first request is measured by dashboard.py
            yield from pages(address, newest)
            yield from long_search(address, "jobs?state=completed&text=order_id%3D17", "order_id=17")
            yield from long_search(address, "jobs?text=order_id%3D1999", "order_id=1999")
        yield steps(server, "a search of completed jobs", walk(mq, "completed"))
        yield steps(server, "a search of pending jobs", walk(mq, "pending"))
        yield longest_step(client, "all of the above")
        mq.queue("default").set(keep_completed=count // 2)
        yield steps(server, "trimming half of the list", trim(mq))


def walk(mq: EchoMQ, place: str) -> Iterator[object]:
    search = Search(["default"], Query((place,), text="nothing"))
    while search.next and search.looked_at < 100_000:
        yield mq.run(search.take(scan=_STEP))


def trim(mq: EchoMQ) -> Iterator[None]:
    while mq.run(admin.retention_step("default", after="", budget=DELETE_STEP)).trimmed:
        yield


def steps(server: Server, what: str, work: Iterator[object]) -> tuple[str, bool]:
    """Time each step by the server's processor time, which other processes hardly affect."""
    used = Path(f"/proc/{server.pid}/schedstat")
    marks = [int(used.read_text().split()[0]) / 1e6 for _ in work]
    times = sorted(after - before for before, after in pairwise(marks))
    text = f"{len(times):,} steps of {what}: median {median(times):.1f} ms, longest {times[-1]:.1f} ms"
    return f"{text} (goal: {GOAL_STEP_MS} ms)", times[-1] <= GOAL_STEP_MS


def pages(address: str, job_id: str) -> Figures:
    older = html.unescape(
        re.findall(r'href="/(jobs[^"]+)">Next', fetch(address, "jobs?state=completed&queue=default")[1])[0]
    )
    for page in (
        *("", "failures", "jobs", "jobs?state=pending", "jobs?state=dead", "jobs?state=completed", older),
        *("jobs?state=completed&until=30s", "jobs?state=completed&until=yesterday", f"job?id={job_id}"),
        *("queue-info?queue=default", "queue-info?queue=default&period=month", "schedules"),
        *("schedule-info?queue=default&name=nightly", "lanes", "workers", "time", "server"),
    ):
        time.sleep(2.1)  # then what was read for the page before is read again
        ms, body = fetch(address, page)
        yield (
            f"/{page:.60}: {ms:.0f} ms (goal: {GOAL_PAGE_MS} ms)",
            ms <= GOAL_PAGE_MS and 'id="placeholder"' not in body,
        )


def long_search(address: str, page: str, wanted: str) -> Figures:
    """Ask again as the browser does, and open another page meanwhile."""
    began, times, others, body = time.monotonic(), [], [], 'id="searching"'
    while 'id="searching"' in body:
        assert "No match" not in body
        ms, body = fetch(address, page)
        times.append(ms)
        others.append(fetch(address, "queue-info?queue=default")[0])
        time.sleep(0.7)
    assert f">{wanted}</code>" in body
    text = (
        f"/{page} ends after {time.monotonic() - began:.0f} s; its {len(times)} answers: median {median(times):.0f} ms"
    )
    text += f", slowest {max(times):.0f} ms; another page meanwhile: slowest {max(others):.0f} ms"
    yield f"{text} (goal: {GOAL_PAGE_MS} ms)", max(times + others) <= GOAL_PAGE_MS


def longest_step(client: Client, what: str) -> tuple[str, bool]:
    """The slow log goes by the clock, so it also counts the time in which other processes had the core."""
    steps = sorted(entry[2] / 1e3 for entry in client.execute("SLOWLOG", "GET", -1))
    client.execute("SLOWLOG", "RESET")
    if not steps:
        return f"the server's steps in {what}: none of 1 ms or more (goal: {GOAL_STEP_MS} ms)", True
    text = f"{len(steps):,} of 1 ms or more, median {median(steps):.1f} ms, longest {steps[-1]:.1f} ms"
    over = sum(ms > GOAL_STEP_MS for ms in steps)
    return f"the server's steps in {what}: {text}, {over} too long (goal: {GOAL_STEP_MS} ms)", not over


def main() -> int:
    parts = {"bytes": weigh, "cost": cost, "reach": reach}
    count = next((int(word) for word in sys.argv[1:] if word.isdigit()), 1_000_000)
    logging.disable(logging.ERROR)
    missed = False
    for name in [word for word in sys.argv[1:] if not word.isdigit()] or parts:
        for text, met in parts[name](count):
            print("met   " if met else "MISSED", text, flush=True)
            missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
