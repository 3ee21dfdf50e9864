"""How long the first send waits for an embedded server that has to load a backlog.

    python bench/loading.py [JOBS]

It fills a data folder with waiting jobs, each with a random text of 100 bytes. Then it has the server rewrite the
folder in each format, waits until the server has stopped, and times a send.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from _server import Client

from echomq import EchoMQ

FORMATS = {"a dump": "yes", "commands": "no"}
"""Each format's value of `aof-use-rdb-preamble`."""


def wait_until(condition: Callable[[], bool]) -> None:
    while not condition():
        time.sleep(0.05)


def rewrite(home: Path, preamble: str) -> None:
    client = Client(str(home / "server.sock"))

    def is_idle() -> bool:
        return b"aof_rewrite_in_progress:0" in client.execute("INFO", "persistence")

    client.execute("CONFIG", "SET", "aof-use-rdb-preamble", preamble, "auto-aof-rewrite-percentage", 0)
    wait_until(is_idle)
    client.execute("BGREWRITEAOF")
    wait_until(is_idle)


def stop(mq: EchoMQ, home: Path) -> None:
    mq.close()
    wait_until(lambda: not (home / "supervisor.pid").exists())


def main(jobs: int) -> None:
    os.environ["ECHOMQ_IDLE_SECONDS"] = "1"
    with tempfile.TemporaryDirectory(prefix="emqb-", dir="/tmp") as folder:
        home = Path(folder, "home")
        mq = EchoMQ(home=home)

        @mq.job(name="mail")
        def mail(text: str) -> None: ...

        for first in range(0, jobs, 10_000):
            mq.enqueue_many(mail.s(os.urandom(50).hex()) for _ in range(min(10_000, jobs - first)))
        for name, preamble in FORMATS.items():
            rewrite(home, preamble)
            stop(mq, home)
            size = sum(path.stat().st_size for path in home.glob("data/*/*"))
            began = time.monotonic()
            mail.enqueue("first")
            print(f"{jobs:,} jobs as {name}: {size / 1e6:,.0f} MB, loaded in {time.monotonic() - began:.1f} s")
        stop(mq, home)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 1_000_000)
