"""Curves over size: what things cost as queues, lanes and jobs grow. `make bench ONLY=size` runs it.

    python bench/size.py [SCALE]

At scale 1 it writes its tables to bench/README.md.
"""

from __future__ import annotations

import json
import logging
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from _machine import measured_on
from _server import Client, Server

from echomq import EchoMQ, Worker, admin, audit, connect, flows, jobs, lanes
from echomq.wire import Connector

ROOT = Path(__file__).resolve().parent.parent
BEGIN = "<!-- `make bench ONLY=size` writes what follows -->\n"
END = "<!-- `make bench ONLY=size` wrote what precedes -->\n"
QUEUE = "main"

Column = dict[str, float]
"""The figures at one size, by the title of their line."""

# Writes what an admission would, several times as fast. ARGV: first number, last number, `lanes` for a lane each.
FILL = """
local base = 'emq:{main}:'
for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do
  local id = string.format('JOB%011d', n)
  redis.call('HSET', base .. 'job:' .. id, 'state', 'pending', 'attempts', '0', 'payload', '{}')
  if ARGV[3] == 'lanes' then
    local lane = string.format('LAN%011d', n)
    redis.call('HSET', base .. 'job:' .. id, 'group', lane)
    redis.call('ZADD', base .. 'g:' .. lane .. ':pending', '0', id)
    redis.call('RPUSH', base .. 'ring', lane)
  else
    redis.call('ZADD', base .. 'pending', '0', id)
  end
end
"""


def fill(client: Client, first: int, end: int, kind: str = "flat") -> None:
    for start in range(first, end, 20_000):
        client.execute("EVAL", FILL, 0, start, min(start + 20_000, end) - 1, kind)


def processor_ms(pid: int) -> float:
    """The processor time of all of a process's threads."""
    return sum(int(each.read_text().split()[0]) for each in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e6


def spent_ms(pid: int, work: Callable[[], object]) -> float:
    before = processor_ms(pid)
    work()
    return processor_ms(pid) - before


def command_ms(server: Server, *words: str) -> float:
    """The server's processor time during a terminal command, including its connect."""

    def run() -> None:
        line = [sys.executable, "-m", "echomq", *words, "--url", server.url]
        done = subprocess.run(line, cwd=ROOT / "src", capture_output=True, text=True, check=False)
        if done.returncode not in (0, 3):
            raise SystemExit(f"echomq {' '.join(words)}: {done.stderr}")

    return spent_ms(server.pid, run)


def serve(url: str, queues: int) -> None:
    """Be the worker of `by_queues`. Each job prints how many ms late it began."""
    mq = EchoMQ(url, queues=[f"q{n}" for n in range(queues)], default_queue="q0")

    @mq.job(name="late")
    async def late(due_ms: int) -> None:
        print(time.time() * 1_000 - due_ms, flush=True)

    Worker(mq, concurrency=100).run()


def lateness(conn: Connector, worker: subprocess.Popen[str], queues: int) -> list[float]:
    """Make 100 jobs due at one instant, spread over the queues, and return how many ms late each began."""
    due_ms = int(time.time() * 1_000) + 1_000
    payload = json.dumps({"v": 1, "job": "late", "args": [due_ms]})
    for n in range(100):
        conn.run(jobs.enqueue_at(f"q{queues - 1 - n * queues // 100}", conn.mint(), payload, at_ms=due_ms))
    assert worker.stdout is not None
    lines = [worker.stdout.readline() for _ in range(100)]
    if not all(lines):
        raise SystemExit(f"the worker on {queues:,} queues has ended with {worker.wait()}")
    return [float(line) for line in lines]


def by_queues(sizes: list[int]) -> Iterator[Column]:
    for size in sizes:
        with Server() as server, connect(server.url) as conn:
            line = [sys.executable, __file__, "serve", server.url, str(size)]
            with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as worker:
                try:
                    lateness(conn, worker, size)
                    time.sleep(2)
                    before = processor_ms(server.pid)
                    idle_ms = spent_ms(worker.pid, partial(time.sleep, 5))
                    server_ms = processor_ms(server.pid) - before
                    late = lateness(conn, worker, size)
                    yield {
                        "an idle worker, % of a core": idle_ms / 50,
                        "the server beside it, % of a core": server_ms / 50,
                        "the worker's connections": server.client().execute("CLIENT", "LIST").count(b"\n") - 2,
                        "100 jobs due at once: the median begins, ms late": median(late),
                        "the last begins, ms late": max(late),
                    }
                finally:
                    worker.kill()


def lane_costs_us(server: Server, conn: Connector) -> tuple[float, float]:
    """The cost of opening a lane, and of claiming and completing its only job. Leaves as many lanes as it found."""

    def last_jobs() -> None:
        for _ in range(50):
            (job,) = conn.run(jobs.claim_many(QUEUE, 1)).jobs
            conn.run(jobs.complete(QUEUE, job.id, job.token))

    calls = [lanes.enqueue(QUEUE, conn.mint(), b"{}", conn.mint("LAN")) for _ in range(50)]
    return 20 * spent_ms(server.pid, lambda: [conn.run(call) for call in calls]), 20 * spent_ms(server.pid, last_jobs)


def by_lanes(sizes: list[int]) -> Iterator[Column]:
    with Server("--activerehashing", "no") as server, connect(server.url) as conn:
        lane_costs_us(server, conn)
        command_ms(server, "health")  # loads the scripts
        for before, size in zip([0, *sizes], sizes, strict=False):
            fill(server.client(), before, size, "lanes")
            first, last = zip(*(lane_costs_us(server, conn) for _ in range(21)), strict=True)
            yield {
                "a lane's first job is admitted, µs of the server": median(first),
                "its last is claimed and completed, µs of the server": median(last),
                "`echomq health`, ms of the server": command_ms(server, "health"),
            }


def by_jobs(sizes: list[int]) -> Iterator[Column]:
    # Otherwise the server would spend the time of a command on growing its table of keys.
    with Server("--activerehashing", "no") as server, connect(server.url) as conn:
        conn.run(jobs.enqueue(QUEUE, job_id := conn.mint(), b"{}"))
        commands = (["health"], ["queues"], ["workers"], ["job", job_id])
        command_ms(server, "job", job_id)  # loads the scripts
        for before, size in zip([0, *sizes], sizes, strict=False):
            fill(server.client(), before, size)
            yield {f"`echomq {words[0]}`, ms of the server": command_ms(server, *words) for words in commands}


def longest_step_ms(server: Server, conn: Connector, plan: Any) -> float:
    """Run a plan call by call, and return the most processor time that the server spent on one."""
    longest, reply = 0.0, None
    main_thread = Path(f"/proc/{server.pid}/schedstat")
    while True:
        try:
            call = plan.send(reply)
        except StopIteration:
            return longest
        before = int(main_thread.read_text().split()[0])
        reply = conn.run(call)
        time.sleep(0.0001)  # the kernel books the time once the server sleeps
        longest = max(longest, (int(main_thread.read_text().split()[0]) - before) / 1e6)


def steps(sizes: list[int]) -> Iterator[Column]:
    for size in sizes:
        with Server("--activerehashing", "no") as server, connect(server.url) as conn:
            longest, client = partial(longest_step_ms, server, conn), server.client()
            children = tuple(flows.Node(QUEUE, conn.mint(), b"{}") for _ in range(size))
            flow = flows.Node(QUEUE, conn.mint(), b"{}", children=children)
            column = {"adding a flow of so many children, longest step in ms": longest(flows.add(flow))}
            column["`drain` of those children"] = longest(admin.drain(QUEUE))
            fill(client, 0, size, "lanes")
            client.execute("DEL", "emq:{main}:ring")
            column["`audit --mend` of so many lanes, their ring lost"] = longest(audit.audit(QUEUE, mend=True))
            conn.run(admin.pause_queue(QUEUE))
            column["`obliterate` of those lanes"] = longest(admin.obliterate(QUEUE))
            yield column


CURVES = (
    ("queues", (10, 100, 1_000), by_queues),
    ("lanes at work", (100, 10_000, 200_000), by_lanes),
    ("jobs on the server", (20_000, 200_000, 2_000_000), by_jobs),
    ("jobs in one operation", (1_000, 10_000, 30_000), steps),
)


def table(title: str, sizes: list[int], columns: list[Column]) -> str:
    rows = [[title, *(f"{size:,}" for size in sizes)], ["---"] * (len(sizes) + 1)]
    rows += [[line, *(f"{round(column[line], 1):,}" for column in columns)] for line in columns[0]]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def main(scale: float) -> None:
    logging.getLogger("echomq").setLevel(logging.ERROR)
    tables: list[str] = []
    for title, whole, measure in CURVES:
        sizes = [max(1, int(size * scale)) for size in whole]
        tables.append(table(title, sizes, list(measure(sizes))))
        print(tables[-1], flush=True)
    if scale == 1:
        page = ROOT / "bench" / "README.md"
        old = page.read_text(encoding="utf-8")
        text = "\n".join([*tables, f"{measured_on()}\n"])
        page.write_text(f"{old[: old.index(BEGIN)]}{BEGIN}\n{text}\n{old[old.index(END) :]}", encoding="utf-8")
        print("written to bench/README.md")


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        serve(sys.argv[2], int(sys.argv[3]))
    else:
        main(float(sys.argv[1]) if sys.argv[1:] else 1)
