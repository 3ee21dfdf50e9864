"""A program written for release 0.13, with what that release added to stored schedules.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. It holds a deleted schedule that rests, a moved one and a placed one, one whose
zone has changed, one whose runs were skipped, and dead runs with a UTC offset of a schedule that forbids overlap.
"""

import json
import logging
import os
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from echomq import Cron, Discard, EchoMQ, Snooze, Worker, current_job
from echomq.errors import StateError

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
FUTURE = datetime(2046, 1, 1, tzinfo=UTC)
YEARLY = "0 9 1 6 *"

HOME.mkdir(exist_ok=True)
offsets, intervals = [], []


def report() -> None: ...


def bill() -> None:
    if WHAT == "write":
        raise Discard("no money")
    offsets.append(current_job().slot.utcoffset())


def export() -> None:
    if WHAT == "write":
        raise Snooze(timedelta(days=7300))
    intervals.append(current_job().interval)


def release(queue: str, *declared: str) -> EchoMQ:
    """Return a version of the app, whose job `report` is in this queue and has these declared schedules."""
    mq = EchoMQ(home=HOME, queues=["old", "new", "chosen"])
    schedules = [Cron(YEARLY, start=FUTURE, name=name, queue="default") for name in declared]
    mq.job(name="report", queue=queue, schedule=schedules)(report)
    mq.job(name="bill")(bill)
    mq.job(name="export")(export)
    return mq


def register(job, name: str, **options):
    return job.cron(YEARLY, start=FUTURE, name=name, **options).register()


def work(mq: EchoMQ, done=lambda: True) -> None:
    for _ in range(50):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.1)


def write() -> None:
    old, mq = release("old", "deleted"), release("new")
    work(old)
    for version in (old, mq):
        register(version.jobs["report"], "moved")
    register(mq.jobs["report"].options(queue="chosen"), "placed")
    for tz in ("Asia/Tokyo", "UTC"):
        register(mq.jobs["report"], "travelled", tz=tz)
    register(mq.jobs["bill"], "billing", tz="Asia/Tokyo", overlap="skip")
    dead = [mq.schedule("billing").run_now().id for _ in range(2)]
    skipping = mq.jobs["export"].every(milliseconds=100, name="skipping", overlap="skip")
    skipping.register()
    work(mq, lambda: skipping.info().skipped > 1)
    (HOME / "ids.json").write_text(json.dumps({"dead": dead, "snoozed": skipping.info().last_id}))


def read() -> None:
    ids, bad, mq = json.loads((HOME / "ids.json").read_text()), [], release("new")

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    def queues_of(name: str) -> list[str]:
        return sorted(info.queue for info in mq.schedules() if info.name == name)

    same("the deleted schedule rests", mq.schedule("deleted").info().resting, True)
    register(EchoMQ(home=HOME).job(name="report", queue="old")(report), "moved")
    for name, queues in {"moved": ["new"], "placed": ["chosen", "new"]}.items():
        register(mq.jobs["report"], name)
        same(f"the queues of the {name} schedule", queues_of(name), queues)
    travelled = register(mq.jobs["report"], "travelled", tz="UTC")
    same("the new zone", (travelled.verdict, travelled.next_run), ("unchanged", FUTURE.replace(month=6, hour=9)))
    first, second = map(mq.handle, ids["dead"])
    first.retry()
    with suppress(StateError):
        same("a second retry", second.retry(), StateError)
    mq.handle(ids["snoozed"]).promote()
    work(release("new", "deleted"), lambda: len(intervals) > 1)
    same("the intervals join", intervals[1][0], intervals[0][1])
    same("the offset", offsets, [timedelta(hours=9)])
    same("the rollback", mq.schedule("deleted").info().next_run, FUTURE.replace(month=6, hour=9))
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
