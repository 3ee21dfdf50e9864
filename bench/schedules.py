"""Many schedules, spread over an hour, beside a full load.

    python bench/schedules.py [SCHEDULES] [SECONDS]

They are spread in two ways, each on a new server. Over the seconds: a third each are plain periods, periods with
options, and lines with seconds, so all registries are used. Over the minutes: all are five-field lines with a zone, so
a sixtieth is due at one instant; this waits for the next full minute.

One worker fires them while its queue is kept full of jobs that do nothing. Needs Linux, for the worker's memory.
"""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import os
import re
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import TypeVar

from _server import Client, Server

from echomq import EchoMQ, mint
from echomq.protocol.call import Call
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.verbs import cron
from echomq.protocol.views.schedule_view import PER_PAGE, schedule_page
from echomq.runtime.schedule_firing.prepared_fires import PER_CALL
from echomq.runtime.schedule_firing.schedule_runner import PER_READ
from echomq.timetables.fire_call import fire_call

T = TypeVar("T")
BASE = "emq:{default}:"
HOUR_MS = 3_600_000
START_S = 6
mq = EchoMQ()


@mq.job(name="noop")
async def noop(n: int = 0) -> None: ...


async def register_over_seconds(count: int) -> None:
    async def some(first: int) -> None:
        for n in range(first, count, 32):
            second = n * 3_600 / count
            if n % 3 == 0:
                schedule = noop.every(hours=1, name=str(n), first_in=second)
            elif n % 3 == 1:
                schedule = noop.every(hours=1, name=str(n), anchor=datetime.fromtimestamp(second, UTC), overlap="skip")
            else:
                schedule = noop.cron(f"{int(second % 60)} {int(second // 60)} * * * *", name=str(n), tz="Europe/Berlin")
            await schedule.aregister()

    await asyncio.gather(*map(some, range(32)))


def register_over_minutes(count: int) -> None:
    """Start with the minute that has just passed and go backwards, so that few come due meanwhile."""
    minute = datetime.now(UTC).minute
    for n in range(count):
        noop.cron(f"{(minute - n * 60 // count) % 60} * * * *", name=str(n), tz="Europe/Berlin").register(n)


def keep_full(client: Client, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if client.execute("ZCARD", BASE + "pending") < 20_000:
            mq.enqueue_many(noop.s(n) for n in range(2_000))
        else:
            time.sleep(0.01)  # the worker has enough


def resident_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def lateness_ms(client: Client, from_ms: int, until_ms: int) -> list[int]:
    """How late each run of that span was admitted. One that is still due counts with its wait so far."""
    late: list[int] = []
    for registry in (BASE + kind for kind in cron.ScheduleKind):
        names = client.execute("ZRANGEBYSCORE", registry, from_ms + HOUR_MS, until_ms + HOUR_MS)
        found = [client.execute("HGET", f"{registry}:{name.decode()}", "last_late_ms") for name in names]
        still_due = client.execute("ZRANGEBYSCORE", registry, 0, until_ms, "WITHSCORES")[1::2]
        late += [int(ms) for ms in found if ms] + [until_ms - int(ms) for ms in still_due]
    return sorted(late)


def server_cpu_ms(client: Client) -> float:
    """Leaves out Valkey's `used_active_time_main_thread`, which is wall time."""
    return sum(map(float, re.findall(rb"used_cpu_\w+_main_thread:(\S+)", client.execute("INFO", "cpu")))) * 1_000


def longest_steps(client: Client) -> str:
    """Run each step at its largest several times, and give the median of the server's processor time.

    Processor time leaves out preemption, and the median leaves out the stalls of a virtual machine.
    """
    times: dict[str, list[float]] = {}

    def timed(call: Call[T]) -> T:
        client.execute("SCRIPT", "LOAD", call.script.source)
        before = server_cpu_ms(client)
        reply = client.execute(*call.words())
        times.setdefault(call.script.name, []).append(server_cpu_ms(client) - before)
        return call.decode(reply)

    def fire(entry: cron.ScheduleRecord, at_ms: int) -> Call[cron.CronFired]:
        return fire_call(ScheduleStore("default"), entry, entry.definition, at_ms, mint)

    template = b'{"v":1,"job":"noop","args":[],"kwargs":{}}'
    missed = cron.ScheduleDefinition(template, line="0 * * * *", tz="UTC", catch_up="all", catch_up_limit=1_000)
    now_ms, cursor = int(time.time() * 1_000), cron.SCAN_START
    long_ago = (now_ms // HOUR_MS - 2_000) * HOUR_MS
    for turn in range(9):
        names = [f"missed {turn} {n}" for n in range(PER_CALL)]
        for name in names:
            timed(
                cron.put("default", name, missed, timed(cron.look("default", name)), slot_ms=long_ago, due_ms=long_ago)
            )
        _, page = timed(cron.coming("default", 0, long_ago, skip=0, limit=PER_CALL))
        assert timed(cron.fire_many("default", [fire(due.entry, long_ago) for due in page], mint))[0] == PER_CALL
        assert timed(fire(timed(cron.look("default", names[0])).entry, now_ms)).admitted > 1
        timed(cron.due("default", now_ms=now_ms + HOUR_MS, limit=PER_READ))
        timed(schedule_page("default", cron=True, count=PER_PAGE))
        cursor = timed(cron.scan("default", cursor, slack_ms=0)).cursor or cron.SCAN_START
    return ", ".join(f"{name} {median(ms):.1f} ms (once {max(ms):.1f})" for name, ms in sorted(times.items()))


def measure(path: str, spread: str, count: int, seconds: float) -> None:
    logging.disable(logging.WARNING)
    client = Client(path)
    began, cpu = time.monotonic(), time.process_time()
    if spread == "seconds":
        print("Over the hour's seconds, registered by 32 tasks:")
        asyncio.run(register_over_seconds(count))
    else:
        print("Over the hour's minutes, registered in a blocking loop:")
        register_over_minutes(count)
    print(
        f"{count:,} registered in {time.monotonic() - began:.1f} s, "
        f"{time.process_time() - cpu:.1f} s of processor time (goal: 100,000 in 60 s)"
    )
    words = [sys.executable, "-m", "echomq", "worker", "schedules:mq", "--concurrency", "100", "--log-level", "error"]
    with subprocess.Popen(words, cwd=Path(__file__).parent) as worker:
        try:
            keep_full(client, START_S)  # it starts, and catches up with what came due meanwhile
            from_ms, before_mb = int(time.time() * 1_000), resident_mb(worker.pid)
            if spread == "minutes":
                seconds = 62 - from_ms / 1_000 % 60 + seconds // 60 * 60
            keep_full(client, seconds)
            after_mb, late = resident_mb(worker.pid), lateness_ms(client, from_ms, int(time.time() * 1_000))
        finally:
            worker.terminate()
    done = int(client.execute("HGET", BASE + "metrics:completed", "count"))
    print(f"{len(late):,} occurrences beside {done / (seconds + START_S):,.0f} jobs a second")
    print(f"admitted late by {late[len(late) // 2]} ms in the median, {late[-1]} ms at most (goal: 100 ms)")
    print(f"the worker's memory went from {before_mb:.1f} to {after_mb:.1f} MB (goal: flat)")
    print(f"longest steps: {longest_steps(client)} (goal: 5 ms)")


def main() -> None:
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 10.0
    for spread in ("seconds", "minutes"):
        with Server() as server:
            os.environ["ECHOMQ_URL"] = server.url
            # In a new process, because the app reads its URL on import.
            args = (server.path, spread, count, seconds)
            child = multiprocessing.get_context("spawn").Process(target=measure, args=args)
            child.start()
            child.join()
        if child.exitcode:
            sys.exit(child.exitcode)


if __name__ == "__main__":
    main()
