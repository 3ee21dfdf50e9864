"""How soon a queue's page, a schedule's page and the schedule clock answer, and their longest step on the server.

    python bench/queue_pages.py

One queue has a million pending jobs, 100,000 scheduled ones, 10,000 schedules and a month of history for each of 1,000
job names. Then 1,000 other queues are added, each with a schedule and scheduled jobs. Each page is asked for by a
dashboard that has read nothing of it, and again until it is whole. The exit code is 1 if a goal is missed.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator

import msgspec
from _server import Client, Server

from dashboard import GOAL_MS, dashboard, fetch
from echomq import EchoMQ
from echomq.protocol.keys import keys
from echomq.protocol.verbs.history import RINGS

JOBS, SCHEDULED, SCHEDULES, NAMES, QUEUES = 1_000_000, 100_000, 10_000, 1_000, 1_000
GOAL_STEP_MS = 5
PAGES = (
    "queue-info?queue=default",
    "queue-info?queue=default&period=month&page=20",
    "queue-info?queue=default&period=month&name=job-7",
    "schedule-info?queue=default&name=s-7",
    "schedules",
    "time",
    "time?page=400",
    "",
)


def nothing() -> None: ...


def fill(mq: EchoMQ, client: Client) -> None:
    job = mq.jobs["job-7"]
    for _ in range(JOBS // 10_000):
        mq.enqueue_many([job.s()] * 10_000)
    for hours in range(1, 21):
        mq.enqueue_many([job.after(hours=hours).s()] * (SCHEDULED // 20))
    for n in range(SCHEDULES):
        job.cron(f"{n % 60} * * * *", name=f"s-{n}", overlap=("allow", "skip")[n % 2]).register()
    now_ms = time.time_ns() // 1_000_000
    periods = [(ring, now_ms // ring.period_ms - ago) for ring in RINGS.values() for ago in range(ring.size)]
    totals = (900, 9, 1, 909, 9_000_000, 909, 30_000, 50_000, 600)
    fields = [w for ring, n in periods for w in (f"{ring.letter}{n % ring.size}", msgspec.msgpack.encode([n, *totals]))]
    for n in range(NAMES):
        client.execute("HSET", keys("default").job_history(f"job-{n}"), *fields)
        client.execute("ZADD", keys("default").history, now_ms, f"job-{n}")


def add_queues(mq: EchoMQ) -> None:
    for n in range(QUEUES):
        own = mq.jobs["job-7"].options(queue=f"a-{n}")
        mq.enqueue_many([own.after(hours=1).s()] * 20)
        own.cron("0 * * * *", name="hourly").register()


def measure(server: Server, client: Client) -> Iterator[tuple[str, bool]]:
    for page in PAGES:
        with dashboard(server) as address:
            fetch(address, "backoff")  # connects
            client.execute("SLOWLOG", "RESET")
            began, answers = time.monotonic(), [fetch(address, page)]
            while answers[-1][1] != "all" and len(answers) < 60:
                time.sleep(0.7)
                answers.append(fetch(address, page))
            whole_s = time.monotonic() - began
        slowest = max(ms for ms, _ in answers)
        step = max((entry[2] for entry in client.execute("SLOWLOG", "GET", 128)), default=0) / 1_000
        text = f"/{page}: {slowest:.0f} ms, first shows {answers[0][1]}, {answers[-1][1]} after {whole_s:.1f} s"
        yield f"{text}, step {step:.1f} ms", slowest <= GOAL_MS and step <= GOAL_STEP_MS and answers[-1][1] == "all"


def main() -> int:
    missed = False
    with Server() as server, EchoMQ(server.url, queues=[f"a-{n}" for n in range(QUEUES)]) as mq:
        client = server.client()
        client.execute("CONFIG", "SET", "slowlog-log-slower-than", 200)
        mq.job(name="job-7")(nothing)
        for title, grow in (("One queue", lambda: fill(mq, client)), ("With the others", lambda: add_queues(mq))):
            grow()
            mq.inspect.queues()  # a new server's keys are scanned once, by whoever looks first
            print(title)
            for text, met in measure(server, client):
                print("met   " if met else "MISSED", text, flush=True)
                missed |= not met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
