"""How long `echomq prometheus` takes to answer a scrape of 1,000 queues.

    python bench/scrape.py [NAMES]

Each queue has pending and scheduled jobs, and the history of NAMES job names (default 3); every tenth has lanes. The
scrapes ask as Prometheus does, for OpenMetrics with gzip. The exit code is 1 if a scrape takes a second.
"""

from __future__ import annotations

import gzip
import subprocess
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from statistics import median

from _server import Server

from echomq import EchoMQ
from echomq.protocol.verbs import history

QUEUES, SCRAPES, GOAL_MS = 1_000, 9, 1_000
HEADERS = {"Accept": "application/openmetrics-text;version=1.0.0", "Accept-Encoding": "gzip"}


def fill(server: Server, names: int) -> None:
    queues = [f"tenant-{n}" for n in range(QUEUES)]
    totals = [(f"tasks.job_{n}", history.Totals(900, 10, 1, 910, 4_000_000, 900, 7_000)) for n in range(names)]
    with EchoMQ(server.url, queues=queues) as mq:

        @mq.job(name="nothing")
        async def nothing() -> None: ...

        for number, queue in enumerate(queues):
            own = nothing.options(queue=queue)
            in_lanes = [own.options(lane=f"lane-{n}").s() for n in range(0 if number % 10 else 5)]
            mq.enqueue_many([*[own.s()] * 10, own.after(hours=1).s(), *in_lanes])
            if totals:
                mq.run(history.add(queue, totals))
        mq.inspect.queues()  # a new server's keys are scanned once, by whoever looks first


def scrape(address: str) -> tuple[float, bytes]:
    """Return a scrape's milliseconds and text."""
    began = time.monotonic()
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/metrics", headers=HEADERS)
        body = connection.getresponse().read()
    return (time.monotonic() - began) * 1e3, gzip.decompress(body)


def main() -> int:
    with Server() as server:
        fill(server, int(sys.argv[1]) if len(sys.argv) > 1 else 3)
        command = [sys.executable, "-m", "echomq.cli", "prometheus", "--port", "0", "--url", server.url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as exporter:
            try:
                address = exporter.stdout.readline().split("/")[2]
                times, texts = zip(*(scrape(address) for _ in range(SCRAPES)), strict=True)
            finally:
                exporter.terminate()
    assert all(text.count(b"\nechomq_workers{") == QUEUES for text in texts)
    met = median(times) < GOAL_MS
    print(
        "met   " if met else "MISSED",
        f"a scrape of {QUEUES:,} queues, {texts[-1].count(b'{') + 1:,} series: median {median(times):.0f} ms,",
        f"slowest of {SCRAPES} {max(times):.0f} ms (goal: a median below {GOAL_MS:,} ms)",
    )
    return int(not met)


if __name__ == "__main__":
    sys.exit(main())
