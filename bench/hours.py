"""What jobs that wait for their hours cost a worker.

    python bench/hours.py

Both times another queue has as many jobs, because on a server with many keys of any kind, one worker scans a few pages
of them every ten seconds for unlisted queues. The exit code is 1 if the waiting jobs cost an idle worker anything.
"""

from __future__ import annotations

import logging
import sys
from datetime import UTC, datetime, timedelta

from _server import Server
from resuming import app, idle_beside

from echomq import EchoMQ, Hours

WAITING = 100_000


def main() -> int:
    logging.disable(logging.WARNING)
    today = datetime.now(UTC).date()
    closed = Hours("09:00-17:00", tz="UTC", exclude=(today, today + timedelta(days=1)))
    with Server() as server, app(server.url) as mq:
        with EchoMQ(server.url, default_queue="other") as other:
            other.enqueue_many([other.remote("child").s(0)] * WAITING)
        call = mq.jobs["child"].options(during=closed).s(0)
        (core, size), (core_now, size_now) = (idle_beside(server, mq, call, count) for count in (1, WAITING))
    met = core_now < core + 0.001 and size_now < size + 1
    told = f"an idle worker beside {WAITING:,} jobs outside their hours: {core_now:.2%} of a core and {size_now:.1f} MB"
    print("met   " if met else "MISSED", f"{told}; beside one: {core:.2%} and {size:.1f} MB")
    return int(not met)


if __name__ == "__main__":
    sys.exit(main())
