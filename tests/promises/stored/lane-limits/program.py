"""A program that gave lanes limits, was rolled back to 0.2 for one of its two queues, and is upgraded again.

program.py write      made the data beside this file, once, with the first version that had `lane_rate`
program.py rollback   then ran on it, once, with EchoMQ 0.2, and checked the way out of docs/upgrading.md
program.py read       is run with each later version on a copy of it

All work in the folder $ECHOMQ_HOME. What rests, rests until 2066.
"""

import logging
import subprocess
import sys
from collections import Counter
from datetime import timedelta

from echomq import EchoMQ, Worker, jobs

STEP = sys.argv[1]
YEARS = timedelta(days=14_600)
RATE = "2/14600d"
LIMITS = {} if STEP == "rollback" else {"lane_by": "shop", "lane_limit": 1, "lane_rate": RATE}
RAN: list[str] = []
BAD: list[str] = []
mq = EchoMQ(default_queue="back", queues=["kept"])


@mq.job(name="sync", result_ttl=0, **LIMITS)
async def sync(shop: str) -> None:
    RAN.append(shop)


def same(what: str, got: object, want: object) -> None:
    if got != want:
        BAD.append(f"{what}: {got!r}, not {want!r}")


def work(queue: str) -> dict[str, int]:
    RAN.clear()
    Worker(mq, queues=[queue], burst=True).run()
    return dict(Counter(RAN))


def mend() -> None:
    done = subprocess.run([sys.executable, "-m", "echomq", "audit", "back", "--mend"], capture_output=True, text=True)
    same("what the audit says", done.returncode and done.stdout + done.stderr, 0)


def write() -> None:
    for queue in ("back", "kept"):
        mq.lane("paused", queue=queue).pause(YEARS)
        mq.lane("big", queue=queue).rate("3/14600d")
        mq.lane("big", queue=queue).limit(float("inf"))
        mq.enqueue_many(sync.options(queue=queue).s(shop) for shop in ("spent", "paused", "big") for _ in range(5))
        same(f"ran in {queue}", work(queue), {"spent": 2, "big": 3})
    kept = sync.options(queue="kept")
    kept.every(YEARS, name="rarely", first_in=YEARS).register("scheduled")
    mq.lane("heavy", queue="kept").weight(3)
    plain = mq.remote("sync", queue="kept")
    mq.enqueue_many(plain.options(lane=shop).s(shop) for shop in ("heavy", "light") for _ in range(4))
    first = mq.run(jobs.claim("kept"))  # the turn of `heavy` has begun
    mq.run(jobs.complete("kept", first.id, first.attempts))


def rollback() -> None:
    same("ran from resting lanes", work("back"), {})
    mend()
    same("ran after the audit", work("back"), {"spent": 3, "paused": 5, "big": 2})
    same("limits", {each.name: each.limit for each in mq.inspect.lanes("back")}, {"spent": 1, "paused": 1, "big": None})
    mq.lane("spent").limit(None)


def read() -> None:
    def lanes(queue: str) -> dict[str, tuple[object, ...]]:
        found = mq.inspect.lanes(queue)
        return {
            e.name: (e.depth, e.limit, e.limit_from, e.rate, e.rate_from, e.paused) for e in found if e.rate or e.paused
        }

    want = {
        "spent": (3, 1, "code", RATE, "code", False),
        "paused": (5, 1, "code", RATE, "code", True),
        "big": (2, None, "operator", "3/14600d", "operator", False),
    }
    same("lanes", lanes("kept"), want)
    turns = mq.run(jobs.claim_many("kept", 9)).jobs
    same("turns", "".join("h" if job.group == mq.lane("heavy").id else "l" for job in turns), "hhlhlll")
    mq.run(jobs.complete_many("kept", [(job.id, job.attempts) for job in turns]))
    mq.lane("paused", queue="kept").resume()
    mq.lane("spent", queue="kept").rate("3/14600d")
    for _ in range(3):
        mq.schedule("rarely", queue="kept").run_now()
    same("ran", work("kept"), {"paused": 2, "spent": 1, "scheduled": 2})

    mend()
    want = {"paused": (0, None, None, None, None, True), "big": (0, None, "operator", "3/14600d", "operator", False)}
    same("lanes after the rollback", lanes("back"), want)
    mq.lane("paused").resume()
    mq.enqueue_many(sync.s(shop) for shop in ("spent", "paused", "big") for _ in range(3))
    same("ran after the rollback", work("back"), {"paused": 2})


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "rollback": rollback, "read": read}[STEP]()
    sys.exit("\n".join(BAD) or None)
