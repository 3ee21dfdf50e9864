"""The app of `test_rolling_deploy.py`, which the last release and this tree both run. It follows the manual of both.

The new code has one more job, moves a schedule to another queue, and deletes another. Each event is a line of JSON in a
shared file.
"""

import json
import os
import signal
import threading
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from echomq import EchoMQ, Every, __version__, chain, current_job

HERE = Path(__file__).parent
IS_NEW = False
"""The test edits this line. If the same source declared a schedule in two queues, those would be separate schedules."""
TIMES = {"milliseconds": 200, "anchor": datetime(2020, 1, 1, tzinfo=UTC)}
"""With an anchor, two copies of a schedule would have the same times."""

mq = EchoMQ(queues=["other"])


def note(event: str, **facts: object) -> None:
    with (HERE.parent / "events").open("a") as file:
        file.write(json.dumps({"event": event, "version": __version__, **facts}) + "\n")


def run(label: str) -> str:
    note("ran", label=label)
    return label


plain = mq.job(name="plain")(run)


@mq.job(name="apart", process=True)
def apart(label: str) -> str:
    return run(label)


@mq.job(name="flaky", max_attempts=20, backoff=0.05)
def flaky(label: str) -> str:
    if not current_job().failures:
        raise ValueError(label)
    return run(label)


@mq.job(name="resuming")
def resuming(label: str) -> str:
    current_job().step("run", run, label)
    current_job().sleep("rest", seconds=0.05)
    return label


if IS_NEW:
    fresh = mq.job(name="fresh")(run)


def tick(schedule: str) -> None:
    job = current_job()
    note("tick", schedule=schedule, slot=job.slot.timestamp(), id=job.id, queue=job.queue)


@mq.job(name="stays", schedule=Every(**TIMES, name="stays"))
def stays() -> None:
    tick("stays")


@mq.job(name="moves", schedule=Every(**TIMES, name="moves", queue="other" if IS_NEW else "default"))
def moves() -> None:
    tick("moves")


@mq.job(name="deleted", schedule=None if IS_NEW else Every(**TIMES))
def deleted() -> None:
    tick("deleted")


def send_wave(wave: str) -> None:
    """Send jobs of every kind, and wait for their results, so that the traffic follows the workers' speed."""
    kinds = [plain.options(), plain.options(lane="acme"), plain.after(0.05), apart, flaky, resuming]
    kinds += [fresh] if IS_NEW else []
    jobs = {f"{wave} {number}": kind.enqueue(f"{wave} {number}") for number, kind in enumerate(kinds * 3)}
    jobs[f"{wave} last"] = chain(plain.s(f"{wave} first"), plain.s(f"{wave} last")).enqueue().job
    note("sent", labels=[*jobs, f"{wave} first"])
    for label, job in jobs.items():
        assert job.get(timeout=600) == label


def send() -> None:
    """Send one wave after the other, until SIGTERM or the end of the parent."""
    parent, stopped = os.getppid(), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    for wave in count():
        send_wave(f"{__version__} {os.getpid()}.{wave}")
        if stopped.is_set() or os.getppid() != parent:
            return
