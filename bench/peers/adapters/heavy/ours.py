"""EchoMQ with a pool of job processes."""

from __future__ import annotations

import os

from handler import URL, become

from adapters.heavy import occupy
from echomq import EchoMQ

mq = EchoMQ(URL)
enqueue = mq.job(name="task", process=True)(occupy).enqueue
close = mq.close


def work(_concurrency: int) -> None:
    become(f"echomq worker {__name__}:mq --pool", os.environ["BENCH_VARIANT"])
