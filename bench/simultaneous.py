"""Cron schedules that are all due at one instant, in this tree, in another checkout and in APScheduler.

    python bench/simultaneous.py OTHER_CHECKOUT [SCHEDULES] [PART OF A ROW'S NAME]

Each schedule's job notes its start and does nothing else. The exit code is 1 if a schedule does not get exactly one
job, or if the row `recipe` or `another queue` misses its target. APScheduler is installed below build/bench.

The row `recipe` compares this tree's schedules with the delayed jobs of docs/recipes/daily-digest.md. The row
`another queue` times jobs of a second queue, which come due while 5,000 schedules fire. `$ROUNDS` sets the rounds.
"""

from __future__ import annotations

import os
import re
import struct
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import NamedTuple
from zoneinfo import ZoneInfo

import psutil
from _server import Client, Server
from peers.environments import ROOT, environment

WORKER_COUNTS = (1, 4)

RECIPE_TARGET = 0.3
"""How late the recipe's last job may start, as a share of the lateness with a schedule for each customer."""
OTHER_QUEUE_TARGET_S = 0.1

ROUNDS = int(os.environ.get("ROUNDS", "3"))
ZONE = "Europe/Berlin"
START = struct.Struct("<qd")
COMMON = f"""
import os, struct, time
starts = os.open("starts", os.O_WRONLY | os.O_APPEND)
def note(customer):
    os.write(starts, struct.pack({START.format!r}, customer, time.time()))
"""
ECHOMQ = f"""{COMMON}
import logging
from echomq import EchoMQ
mq = EchoMQ()
@mq.job(name="digest")
async def digest(customer: int) -> None:
    note(customer)
if __name__ == "__main__":
    logging.disable(logging.WARNING)
    digest.cron("0 9 1 7 *", name="customer:0", tz={ZONE!r}).register(0)
"""
RECIPE = f"""{COMMON}
import logging, sys
from datetime import UTC, datetime
from echomq import EchoMQ
mq = EchoMQ()
@mq.job(name="digest", queue="digests", result_ttl=86_400)
async def digest(customer: int) -> None:
    note(customer)
@mq.job(name="plan")
def plan(due: int, count: int) -> None:
    eight = datetime.fromtimestamp(due, UTC)
    mq.enqueue_many(digest.at(eight).options(own_id=f"{{n}}-{{eight.date()}}").s(n) for n in range(count))
if __name__ == "__main__":
    logging.disable(logging.WARNING)
    plan.enqueue(*map(int, sys.argv[1:])).get()
"""
WITH_OTHER_QUEUE = f"""{ECHOMQ}
@mq.job(name="urgent", queue="urgent")
async def urgent(due: float) -> None:
    print(time.time() - due, flush=True)
"""
SEND_URGENT = """
import logging, sys
from datetime import UTC, datetime
from tasks import urgent
logging.disable(logging.WARNING)
for due in map(float, sys.argv[1:]):
    urgent.at(datetime.fromtimestamp(due, UTC)).enqueue(due)
"""
WORKER = (sys.executable, "-m", "echomq", "worker", "tasks:mq", "--log-level", "error")
APSCHEDULER = f"""{COMMON}
import sys
from datetime import UTC, datetime
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
scheduler = BackgroundScheduler(jobstores={{"default": RedisJobStore(unix_socket_path=sys.argv[1])}}, timezone=UTC)
scheduler.start(paused=True)
for n in range(int(sys.argv[2])):
    scheduler.add_job(
        note, "cron", [n], hour=9, timezone={ZONE!r}, misfire_grace_time=None, next_run_time=datetime.now(UTC)
    )
print(flush=True)
input()
scheduler.resume()
input()
"""
# Registering takes too long to aim at an instant. So one schedule is copied, and all are then moved to that instant.
COPY = """
local set = 'emq:{default}:cron'
local template, score = redis.call('HGET', set .. ':customer:0', 'template'), redis.call('ZSCORE', set, 'customer:0')
for n = math.max(ARGV[1], 1), ARGV[2] - 1 do
  redis.call('COPY', set .. ':customer:0', set .. ':customer:' .. n)
  redis.call('HSET', set .. ':customer:' .. n, 'template', (string.gsub(template, '%[0%]', '[' .. n .. ']')))
  redis.call('ZADD', set, score, 'customer:' .. n)
end
"""
MOVE = """
local set = 'emq:{default}:cron'
for n = tonumber(ARGV[1]), ARGV[2] - 1 do
  redis.call('HSET', set .. ':customer:' .. n, 'slot_ms', ARGV[3], 'slot_offset', ARGV[3] .. ' ' .. ARGV[4])
  redis.call('ZADD', set, ARGV[3], 'customer:' .. n)
end
"""


class Figures(NamedTuple):
    """The processor time for each schedule and its job, how late the jobs started, and the longest command."""

    server_us: float
    workers_us: float
    late_s: list[float]
    longest_ms: float

    def __str__(self) -> str:
        first, middle, last = (self.late_s[n] for n in (0, len(self.late_s) // 2, -1))
        return (
            f"server {self.server_us:4.0f} µs, workers {self.workers_us:4.0f} µs; first, median and last job after "
            f"{first:.2f}, {middle:.1f} and {last:.1f} s; longest command {self.longest_ms:.1f} ms"
        )


class Scene:
    """A server, and a folder with the program `tasks.py` and the file in which its jobs note their starts."""

    def __init__(self, stack: ExitStack, program: str, count: int) -> None:
        self._stack, self.count = stack, count
        self.server = stack.enter_context(Server("--slowlog-log-slower-than", "1000", "--slowlog-max-len", "100000"))
        self.client: Client = self.server.client()
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "tasks.py").write_text(program)
        (self.folder / "starts").touch()

    def start(self, *words: str | Path, source: Path | None = None) -> subprocess.Popen[bytes]:
        variables = os.environ | {"ECHOMQ_URL": self.server.url, "PYTHONPATH": str(source or "")}
        pipe = subprocess.PIPE
        child = self._stack.enter_context(
            subprocess.Popen(words, cwd=self.folder, env=variables, stdin=pipe, stdout=pipe)
        )
        self._stack.callback(child.kill)
        return child

    def for_all(self, script: str, *args: int) -> None:
        for first in range(0, self.count, 2_000):
            self.client.execute("EVAL", script, 0, first, min(first + 2_000, self.count), *args)

    def move_to(self, due: int) -> None:
        self.for_all(MOVE, due * 1_000, datetime.fromtimestamp(due, ZoneInfo(ZONE)).utcoffset().seconds * 1_000)

    def server_s(self) -> float:
        return sum(map(float, re.findall(rb"used_cpu_\w+_main_thread:(\S+)", self.client.execute("INFO", "cpu"))))

    def wait_until_quiet(self) -> None:
        """Wait until the workers have reviewed the schedules, as each does when it starts."""
        before = 0.0
        while (used := self.server_s()) - before > 0.02:
            before = used
            time.sleep(1)

    def measure(self, workers: list[subprocess.Popen[bytes]], due: float) -> Figures:
        def used() -> tuple[float, float]:
            return self.server_s(), sum(sum(psutil.Process(worker.pid).cpu_times()[:2]) for worker in workers)

        self.client.execute("SLOWLOG", "RESET")
        before, starts = used(), self.folder / "starts"
        while starts.stat().st_size < self.count * START.size:
            if time.time() > due + 60 + self.count / 100:
                sys.exit("not every schedule got a job")
            time.sleep(0.05)
        server_us, workers_us = ((end - start) * 1e6 / self.count for start, end in zip(before, used(), strict=True))
        longest_us = max((entry[2] for entry in self.client.execute("SLOWLOG", "GET", -1)), default=1_000)
        self.wait_until_quiet()
        customers, times = zip(*START.iter_unpack(starts.read_bytes()), strict=True)
        if sorted(customers) != list(range(self.count)):
            sys.exit("a schedule got two jobs")
        return Figures(server_us, workers_us, sorted(at - due for at in times), longest_us / 1_000)


def start_workers(scene: Scene, checkouts: list[Path]) -> tuple[list[subprocess.Popen[bytes]], float]:
    """Store the schedules, and start a worker from each checkout. Return the workers, and the schedules' due time."""
    scene.start(sys.executable, "tasks.py", source=checkouts[0] / "src").wait()
    began = time.monotonic()
    scene.for_all(COPY)
    lead_s = 7 + time.monotonic() - began
    workers = [scene.start(*WORKER, source=checkout / "src") for checkout in checkouts]
    while scene.client.execute("ZCARD", "emq:{default}:workers") < len(workers):
        time.sleep(0.1)
    scene.wait_until_quiet()
    due = int(time.time() + lead_s)
    scene.move_to(due)
    return workers, due


def measure_echomq(checkout: Path, workers: int, count: int) -> Figures:
    with ExitStack() as stack:
        scene = Scene(stack, ECHOMQ, count)
        return scene.measure(*start_workers(scene, [checkout] * workers))


def compare(other: Path, workers: int, count: int) -> float:
    """Print one round's figures, and return the ratio of the server's times."""
    ours, theirs = (measure_echomq(checkout, workers, count) for checkout in (ROOT, other))
    print(f"  this tree: {ours}\n  the other: {theirs}", flush=True)
    return ours.server_us / theirs.server_us


def measure_recipe(count: int) -> Figures:
    with ExitStack() as stack:
        scene = Scene(stack, RECIPE, count)
        worker, began = scene.start(*WORKER, source=ROOT / "src"), time.time()
        due = int(began + 5 + count / 5_000)
        if scene.start(sys.executable, "tasks.py", str(due), str(count), source=ROOT / "src").wait():
            sys.exit("the recipe could not send its jobs")
        print(f"  sent within {time.time() - began:.1f} s, {due - time.time():.1f} s before they are due")
        return scene.measure([worker], due)


def compare_recipe(count: int) -> float:
    """Print one round's figures, and return the ratio of the last jobs' lateness."""
    recipe, schedules = measure_recipe(count), measure_echomq(ROOT, 1, count)
    print(f"  the recipe: {recipe}\n  schedules:  {schedules}", flush=True)
    return recipe.late_s[-1] / schedules.late_s[-1]


def measure_other_queue(checkout: Path) -> float:
    """Print one round's figures, and return how late the latest of the other queue's jobs started."""
    with ExitStack() as stack:
        scene = Scene(stack, WITH_OTHER_QUEUE, 5_000)
        scene.start(sys.executable, "tasks.py", source=checkout / "src").wait()
        scene.for_all(COPY)
        scene.move_to(due := int(time.time() + 9))  # before the worker starts, so that it prepares their calls
        worker = scene.start(*WORKER, source=checkout / "src")
        times = [str(due + after_s) for after_s in (0.02, 0.1, 0.2, 0.3)]
        scene.start(sys.executable, "-c", SEND_URGENT, *times, source=checkout / "src").wait()
        figures = scene.measure([worker], due)
        late_s = max(float(worker.stdout.readline()) for _ in times)
        names = (f"emq:{{default}}:cron:customer:{n}" for n in range(scene.count))
        fired_ms = max(int(scene.client.execute("HGET", name, "last_late_ms")) for name in names)
    tree = "this tree" if checkout == ROOT else "the other"
    print(f"  {tree}: {late_s:.3f} s late; all schedules fired after {fired_ms} ms; {figures}", flush=True)
    return late_s


def measure_apscheduler(count: int) -> Figures:
    python = environment("apscheduler", sys.executable, ("apscheduler~=3.11", "redis[hiredis]"))
    with ExitStack() as stack:
        scene = Scene(stack, APSCHEDULER, count)
        scheduler = scene.start(python, "tasks.py", scene.server.path, str(count))
        scheduler.stdout.readline()
        scheduler.stdin.write(b"\n")
        scheduler.stdin.flush()
        return scene.measure([scheduler], time.time())


def main() -> int:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    other, count = Path(sys.argv[1]).resolve(), int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
    only, has_missed = "".join(sys.argv[3:]), False
    for workers in WORKER_COUNTS:
        if only in (row := f"workers: {workers}"):
            print(row)
            ratio = median(compare(other, workers, count) for _ in range(ROUNDS))
            print(f"  the server's time: {ratio:.2f} times in the median", flush=True)
    if only in "recipe":
        print("recipe")
        ratio = median(compare_recipe(count) for _ in range(ROUNDS))
        print(f"  the last job's lateness: {ratio:.2f} times in the median (target: {RECIPE_TARGET})", flush=True)
        has_missed |= ratio > RECIPE_TARGET
    if only in "another queue":
        print("another queue")
        rounds = [(measure_other_queue(ROOT), measure_other_queue(other)) for _ in range(ROUNDS)]
        ours, theirs = map(median, zip(*rounds, strict=True))
        print(f"  {ours:.3f} s late in the median, against {theirs:.3f} s (target: {OTHER_QUEUE_TARGET_S})", flush=True)
        has_missed |= ours > OTHER_QUEUE_TARGET_S
    if only in "APScheduler":
        print(f"APScheduler: {measure_apscheduler(count)}")
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
