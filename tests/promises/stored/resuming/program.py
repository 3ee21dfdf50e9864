"""A program whose jobs wait in the middle of their work, and that keeps a list of completed jobs.

program.py write   made the data beside this file, once, with the first version that had `step`
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. What sleeps or is kept, is so until 2066.
"""

import logging
import math
import sys
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal

from echomq import EchoMQ, Signal, Worker, current_job

STEP = sys.argv[1]
YEARS = timedelta(days=14_600)
RAN: list[str] = []
BAD: list[str] = []
mq = EchoMQ(default_queue="orders", queues=["store"], keep_info=True, result_ttl=YEARS)


@dataclass
class Invoice:
    day: date


PAID, EARLY = Signal("paid", Invoice), Signal("early", int)


def bill() -> Invoice:
    RAN.append("bill")
    return Invoice(date(2030, 1, 2))


@mq.job(name="pack")
def pack(item: str) -> str:
    RAN.append(f"pack {item}")
    return item.upper()


@mq.job(name="order")
def order(wait: str) -> str:
    job = current_job()
    seen: list[object] = [job.step("bill", bill).day.year, job.step("price", lambda: Decimal("4.20")) * 2]
    rows = job.cursor("rows", 0)
    if not rows.value:
        RAN.append("rows")
        rows.save(17)
    if wait == "sleep":
        job.sleep("delivery", YEARS)
    elif wait == "signal":
        seen.append(job.receive(PAID, timeout=math.inf))
    else:
        seen += job.gather("pack", [pack.s("cups"), pack.options(queue="store").s("teapot")])
    return " ".join(map(str, [*seen, rows.value, job.receive(EARLY, timeout=0)]))


def same(what: str, got: object, want: object) -> None:
    if got != want:
        BAD.append(f"{what}: {got!r}, not {want!r}")


def work(queue: str) -> None:
    Worker(mq, queues=[queue], burst=True).run()


def write() -> None:
    for wait in ("sleep", "signal", "gather"):
        order.options(own_id=wait).enqueue(wait).signal(EARLY, 5)
    work("orders")


def read() -> None:
    same("completed", [(job.args, job.result) for job in mq.inspect.jobs(state="completed")], [(("cups",), "CUPS")])
    work("orders")
    sleeps, receives, gathers = jobs = [mq.find(wait) for wait in ("sleep", "signal", "gather")]
    same("states", [job.state() for job in jobs], ["scheduled"] * 3)
    same("steps", sorted(each.name for each in sleeps.info().steps), ["bill", "early", "price", "rows"])
    sleeps.promote()
    receives.signal(PAID, Invoice(date(2031, 1, 1)))
    work("store")
    while any(job.state() not in ("completed", "dead") for job in jobs):
        work("orders")
    same("after the sleep", sleeps.get(0), "2030 8.40 17 5")
    same("after the signal", receives.get(0), "2030 8.40 Invoice(day=datetime.date(2031, 1, 1)) 17 5")
    same("after the children", gathers.get(0), "2030 8.40 CUPS TEAPOT 17 5")
    same("ran", RAN, ["pack teapot"])


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[STEP]()
    sys.exit("\n".join(BAD) or None)
