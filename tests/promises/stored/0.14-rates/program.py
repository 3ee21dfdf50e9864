"""A program written for release 0.14, with what that release stores for rates.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. A queue and a lane may each start two jobs in twenty years, and have started one.
The queue's key `limiter` is gone, as if a full server had evicted it.
"""

import logging
import os
import sys
from pathlib import Path

from echomq import EchoMQ, Worker, jobs

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
RATE = "2/7300d"

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, result_ttl=0)


@mq.job(name="in_queue", queue="rated")
def in_queue() -> None: ...


@mq.job(name="in_lane", queue="laned", lane="api", lane_rate=RATE)
def in_lane() -> None: ...


def write() -> None:
    mq.queue("rated").set(rate=RATE)
    mq.enqueue_many([in_queue.s(), in_lane.s()])
    Worker(mq, burst=True).run()
    assert mq.connection().execute("DEL", "emq:{rated}:limiter") == 1


def read() -> None:
    mq.enqueue_many([in_queue.s(), in_lane.s()] * 2)
    assert [len(mq.run(jobs.claim_many(queue, 2)).jobs) for queue in ("rated", "laned")] == [1, 1]


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
