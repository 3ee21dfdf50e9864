"""Measures how many delayed jobs start on time after one of two workers is killed."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence

from contestant import Contestant
from measures import WARM, Figures
from server import Server
from worker import Execution, Worker, faults

ON_TIME_S = 2
"""A job is on time if it starts within so many seconds of its due time."""
STEP_S = 0.025
"""The time between two sends, and between two due times."""
LEAD_S = 1
"""How long before the first due time the kill may come."""
LAUNCH_S = 2
"""The time that the sender gets to start, and again to exit."""


def delayed_jobs(contestant: Contestant, count: int, kill: bool) -> Figures:
    """Send delayed jobs to two workers, and kill one of them at a random time. Without `kill`, this is the control.

    The kill comes after the last send, and at the latest when half of the jobs are due.
    """
    span_s = count * STEP_S
    delay_s = span_s + LAUNCH_S + LEAD_S
    with (
        contestant.server() as server,
        contestant.worker(server.port, 0) as first,
        contestant.worker(server.port, 0) as second,
    ):
        workers = (first, second)
        warm_up_all(contestant, server, workers)
        first_due = time.time() + LAUNCH_S + delay_s
        contestant.send(server, "delayed", count, 0, first_due, STEP_S, delay_s)
        if time.time() > first_due:
            raise RuntimeError(f"{contestant.key} was still sending when the first jobs fell due")
        sleep_until(first_due + random.uniform(-LEAD_S, span_s / 2))
        killed_at = time.time()
        if kill:
            random.choice(workers).kill()
        sleep_until(first_due + span_s + ON_TIME_S)
        runs = [run for worker in workers for run in worker.executions() if run.number < count]
    due_times = [first_due + number * STEP_S for number in range(count)]
    return {
        "on_time": percent_on_time(runs, due_times, killed_at),
        "worst_ms": max((run.at - due_times[run.number] for run in runs), default=0) * 1_000,
        "repeated": faults(runs, range(count))["repeated"],
    }


def percent_on_time(runs: Sequence[Execution], due_times: Sequence[float], killed_at: float) -> float:
    """Of the jobs that had not started by the time of the kill, return the percentage that started on time."""
    waiting = set(range(len(due_times))) - {run.number for run in runs if run.at < killed_at}
    on_time = {run.number for run in runs if run.at <= due_times[run.number] + ON_TIME_S}
    return len(waiting & on_time) / len(waiting) * 100


def warm_up_all(contestant: Contestant, server: Server, workers: Sequence[Worker]) -> None:
    """Send jobs until every worker has run one."""
    deadline = time.monotonic() + 60
    while not all(worker.count() for worker in workers):
        if time.monotonic() > deadline:
            raise RuntimeError(f"a worker of {contestant.key} does not run a single job: {contestant.log} may say why")
        contestant.send(server, "paced", 20, WARM - 20, time.time() + 1, STEP_S)


def sleep_until(instant: float) -> None:
    time.sleep(max(0, instant - time.time()))
