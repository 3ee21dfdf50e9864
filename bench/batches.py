"""What a job costs in a batch, beside the same job run singly. `make bench ONLY=batches` runs it.

    python bench/batches.py [SCALE]

Costs are the processor time of worker, server and PostgreSQL together, without sending. The worker is `echomq worker`
with no options. The exit code is 1 if a row in a batch costs more than a quarter of one inserted singly.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from _server import Server
from peers.processes import worked

from echomq import EchoMQ

SIZE, JOBS, ROUNDS = 500, 5_000, 5
GOAL = 0.25
WORK = {"row": "a row into PostgreSQL", "plain": "an empty plain function", "process": "an empty one in a job process"}

Row = tuple[int, str]
_local = threading.local()


def database() -> Any:
    """This thread's connection."""
    if not hasattr(_local, "db"):
        import psycopg

        _local.db = psycopg.connect(os.environ["DATABASE_URL"])
    return _local.db


def insert(row: Row) -> None:
    database().execute("INSERT INTO events VALUES (%s, %s)", row)
    database().commit()


def copy(rows: list[Row]) -> None:
    with database().cursor().copy("COPY events FROM STDIN") as stream:
        for row in rows:
            stream.write_row(row)
    database().commit()


def nothing(row: Row) -> None: ...


def nothing_for_all(rows: list[Row]) -> None: ...


def app(url: str | None = None) -> EchoMQ:
    """Each job has a queue of its name."""
    mq = EchoMQ(url)
    for work in WORK:
        one, many = (insert, copy) if work == "row" else (nothing, nothing_for_all)
        mq.job(name=work, queue=work, process=work == "process")(one)
        mq.batch(name=f"{work}-batch", queue=f"{work}-batch", size=SIZE, process=work == "process")(many)
    return mq


def drain_us(mq: EchoMQ, name: str, count: int, pids: Sequence[int]) -> list[float]:
    """Return what each of these processes spends on one job of a full queue."""
    queue = mq.queue(name)
    queue.pause()
    wanted = queue.info().completed + count
    *_, last = mq.enqueue_many([mq.jobs[name].s((number * 7_919 % count, "signed in")) for number in range(count)])
    before = [*map(worked, pids)]
    queue.resume()
    last.get(300)
    while (info := queue.info()).completed < wanted:
        assert not info.dead, f"a job of {name} has died"
        time.sleep(0.05)
    return [(worked(pid) - began) / count * 1e6 for pid, began in zip(pids, before, strict=True)]


def measure(count: int, rounds: int) -> dict[str, list[list[float]]]:
    """Return each job's rounds. The jobs take turns, after a round that opens connections and starts processes."""
    from support.postgres import Postgres

    with Server() as server, Postgres(settings=()) as postgres, app(server.url) as mq:
        db = postgres.create_database()
        db.sql("CREATE TABLE events (account int, what text); CREATE INDEX ON events (account)")
        settings = {"ECHOMQ_URL": server.url, "DATABASE_URL": db.url.replace("+psycopg", "")}
        command = [sys.executable, "-m", "echomq", "worker", "batches:mq"]
        how = {"cwd": Path(__file__).parent, "env": os.environ | settings, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(command, **how) as worker:
            try:
                pids = worker.pid, server.pid, postgres.pid
                seen = [{name: drain_us(mq, name, count, pids) for name in mq.jobs} for _ in range(rounds + 1)]
            finally:
                worker.terminate()
        assert db.sql("SELECT count(*) FROM events") == [(2 * count * len(seen),)]
    return {name: [each[name] for each in seen[1:]] for name in seen[0]}


def told(rounds: list[list[float]]) -> str:
    worker, server, postgres = map(median, zip(*rounds, strict=True))
    return f"{median(map(sum, rounds)):,.0f} µs (worker {worker:.0f}, server {server:.0f}, PostgreSQL {postgres:.0f})"


def main(scale: float = 1) -> int:
    logging.disable(logging.WARNING)
    seen, missed = measure(max(20, int(JOBS * scale)), ROUNDS if scale >= 1 else 1), False
    for work, title in WORK.items():
        singly, batched = seen[work], seen[f"{work}-batch"]
        shares = [sum(many) / sum(one) for one, many in zip(singly, batched, strict=True)]
        verdict = "      " if work != "row" else "met   " if median(shares) <= GOAL else "MISSED"
        missed |= verdict == "MISSED"
        print(f"{verdict} {title}: {median(shares):.2f} of the time ({min(shares):.2f} to {max(shares):.2f})")
        print(f"         singly {told(singly)}\n         in batches of {SIZE} {told(batched)}")
    return int(missed)


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
else:
    mq = app()
