"""How soon a job's page answers with a long timeline or a large flow, and its longest step on the server.

    python bench/job_pages.py

The jobs are in two queues, behind 100,000 others. Each flow is looked at from its last job, its first and one in the
middle: before it runs, and after one of its jobs has died. Each page is asked for five times, by a dashboard that has
read nothing of it. The median time counts, and the least of the longest steps, since the server's log also counts the
time in which another process had its core. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from statistics import median
from typing import Any

from _server import Client, Server

from dashboard import dashboard, fetch
from echomq import EchoMQ, Flow, Job, Worker, chain, current_job, flow, group

GOAL_MS, GOAL_STEP_MS = 200, 5
BACKLOG = 100_000


async def part(number: int) -> int:
    if number < 0:
        raise ValueError("no")
    return number


def steps(count: int) -> None:
    for number in range(count - 1):
        current_job().step(f"page:{number}", str.ljust, "", 4_000)
    current_job().sleep("nap", days=1)


def sleeps(count: int) -> None:
    for number in range(count):
        current_job().sleep(f"nap:{number}", days=number // (count - 1))


def flows(mq: EchoMQ) -> dict[str, Flow[Any]]:
    here, there = mq.jobs["part"], mq.jobs["part"].options(queue="other")

    def tree(fan: int, depth: int, *, fails: bool) -> Any:
        below = (tree(fan, depth - 1, fails=fails and number == fan // 2) for number in range(fan))
        return flow(here.s(1), below) if depth else there.s(-fails)

    groups = [link for n in range(10) for link in (group([there.s(-(n == 5))] * 999), here.s(1))]
    return {
        "a group of 10,000": tree(10_000, 1, fails=True),
        "100 groups of 100": tree(100, 2, fails=True),
        "groups of 6, 5 deep": tree(6, 5, fails=True),
        "a chain with 10 groups of 999": chain(*groups),
        "a chain of 100": chain(*((here, there)[n % 2].s(-(n == 50)) for n in range(100))),
    }


def measure(server: Server, client: Client, pages: dict[str, list[Job[Any]]]) -> Iterator[tuple[str, bool]]:
    times: dict[tuple[str, str], list[tuple[float, float]]] = {}
    for _ in range(5):
        with dashboard(server) as address:
            fetch(address, "backoff")  # connects
            for title, job in ((title, job) for title, jobs in pages.items() for job in jobs):
                client.execute("SLOWLOG", "RESET")
                ms, shows = fetch(address, f"job?id={job.id}")
                assert shows == "all", title
                step = max((entry[2] for entry in client.execute("SLOWLOG", "GET", 1_000)), default=0) / 1_000
                times.setdefault((title, job.id), []).append((ms, step))
    for title, jobs in pages.items():
        ms = max(median(ms for ms, _ in times[title, job.id]) for job in jobs)
        step = max(min(step for _, step in times[title, job.id]) for job in jobs)
        yield f"{title}: {ms:.0f} ms, step {step:.1f} ms", ms <= GOAL_MS and step <= GOAL_STEP_MS


def main() -> int:
    logging.disable(logging.ERROR)
    missed = False
    with Server() as server, EchoMQ(server.url, queues=["other"], max_attempts=1, keep_info=True) as mq:
        client = server.client()
        client.execute("CONFIG", "SET", "slowlog-log-slower-than", 200, "slowlog-max-len", 1_000)
        for function in (part, steps, sleeps):
            mq.job(name=function.__name__)(function)

        @mq.job(name="gathers")
        def gathers(count: int) -> None:
            current_job().gather("all", [mq.jobs["part"].s(number - 1) for number in range(count)])

        mq.enqueue_many([mq.jobs["part"].after(days=1).s(1)] * BACKLOG)
        sent = {title: list(each.enqueue()) for title, each in flows(mq).items()}
        pages = {title: [jobs[0], jobs[len(jobs) // 2], jobs[-1]] for title, jobs in sent.items()}
        counts = {"steps": 1_000, "sleeps": 1_000, "gathers": 10_000}
        resuming = {f"{name}, {count:,}": [mq.jobs[name].enqueue(count)] for name, count in counts.items()}
        mq.inspect.queues()  # a new server's keys are scanned once, by whoever looks first
        for has_run in (False, True):
            if has_run:
                Worker(mq, burst=True, concurrency=100).run()
            print("After the run" if has_run else "Before the run")
            for text, met in measure(server, client, pages | resuming if has_run else pages):
                print("met   " if met else "MISSED", text, flush=True)
                missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
