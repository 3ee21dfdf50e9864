"""What large and small arguments cost the sender and the worker, in this tree, in another checkout and in Celery.

    python bench/payloads.py OTHER_CHECKOUT [ROUNDS]

Each job returns its argument. The figures are processor time. Celery is installed below build/bench.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil
import pydantic
from _server import Client, Server
from peers.environments import ROOT, environment


class Row(NamedTuple):
    """A job in `COMMON`, and how many of them a turn has."""

    job: str
    title: str
    count: int


ROWS = (
    Row("models", "100 kB of nested models", 10),
    Row("dicts", "100 kB of dicts", 20),
    Row("small_model", "one small model", 800),
    Row("small_dataclass", "one small dataclass", 800),
    Row("small_dict", "one small dict", 800),
)
ROUNDS = 3
"""Each round has new processes, because two processes of the same code differ by a few percent."""
TURNS = 4
CELERY_MOST_JOBS = 200

COMMON = """
import dataclasses, os, sys, time
from typing import Any
from pydantic import BaseModel

class Price(BaseModel):
    amount: float
    currency: str = "EUR"

class Line(BaseModel):
    sku: str
    count: int
    price: Price
    tags: list[str]
    note: str | None = None

class Cart(BaseModel):
    lines: list[Line]

@dataclasses.dataclass
class Order:
    number: int
    customer: str
    items: list[int]

cart = Cart(lines=[dict(sku=f"sku-{n:06}", count=n, price={"amount": n / 4}, tags=["a", "b"]) for n in range(1_000)])
order = Order(17, "customer@example.org", [1, 2, 3])
VALUES = {
    "models": (Cart, cart),
    "dicts": (dict[str, Any], cart.model_dump()),
    "small_model": (Line, cart.lines[0]),
    "small_dataclass": (Order, order),
    "small_dict": (dict[str, Any], dataclasses.asdict(order)),
}

def echo_of(kind):
    def echo(value: kind) -> kind:
        return value
    return echo

def send_on_request(send):
    for line in sys.stdin:
        name, count = line.split()
        began = time.process_time()
        for _ in range(int(count)):
            send(name, VALUES[name][1])
        print(time.process_time() - began, flush=True)
"""
ECHOMQ = f"""{COMMON}
from echomq import EchoMQ
mq = EchoMQ(os.environ["PAYLOADS_SERVER"])
jobs = {{name: mq.job(name=name)(echo_of(kind)) for name, (kind, _) in VALUES.items()}}
if __name__ == "__main__":
    import logging
    logging.disable(logging.WARNING)
    send_on_request(lambda name, value: jobs[name].enqueue(value))
"""
CELERY = f"""{COMMON}
from celery import Celery
url = "redis+socket://" + os.environ["PAYLOADS_SOCKET"]
app = Celery(broker=url, backend=url)
tasks = {{
    name: app.task(name=name, pydantic=isinstance(value, BaseModel))(echo_of(kind))
    for name, (kind, value) in VALUES.items()
}}
def plain(value):
    if isinstance(value, BaseModel):
        return value.model_dump(mode="json")
    return dataclasses.asdict(value) if isinstance(value, Order) else value
if __name__ == "__main__":
    send_on_request(lambda name, value: tasks[name].delay(plain(value)))
"""


@dataclass(frozen=True, eq=False)
class Stand:
    """A sender and a worker, with a server of their own."""

    server: Client
    results: str
    """The pattern of the keys that hold results."""
    sender: subprocess.Popen[str]
    worker: psutil.Process

    def turn(self, job: str, count: int) -> tuple[float, float]:
        """Send a backlog and run it. Return the sender's and the worker's microseconds for each job."""
        self.worker.suspend()
        try:
            print(job, count, file=self.sender.stdin, flush=True)
            sender_s = float(self.sender.stdout.readline() or sys.exit("the sender has ended"))
            before_s = self._worker_s()
        finally:
            self.worker.resume()
        deadline = time.monotonic() + 120
        while len(keys := self.server.execute("KEYS", self.results)) < count:
            if time.monotonic() > deadline or self.worker.status() == psutil.STATUS_ZOMBIE:
                sys.exit("the worker has ended or is stuck")
            time.sleep(0.03)
        worker_s = self._worker_s() - before_s
        self.server.execute("DEL", *keys)
        return sender_s / count * 1e6, worker_s / count * 1e6

    def _worker_s(self) -> float:
        """Read the worker's processor clock (Linux), since `cpu_times` counts only hundredths of a second."""
        return time.clock_gettime(~self.worker.pid << 3 | 2)


@contextmanager
def stand(program: str, python: str | Path, command: str, results: str, source: Path | str = "") -> Iterator[Stand]:
    with ExitStack() as stack:
        server = stack.enter_context(Server())
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        Path(folder, "tasks.py").write_text(program)
        env = os.environ | {"PYTHONPATH": str(source), "PAYLOADS_SERVER": server.url}
        env |= {"PAYLOADS_SOCKET": str(server.path), "PYTHONWARNINGS": "ignore"}  # Celery warns if it runs as root

        def start(*words: str, **pipes: int) -> subprocess.Popen[str]:
            child = stack.enter_context(subprocess.Popen((python, *words), cwd=folder, env=env, text=True, **pipes))
            stack.callback(child.kill)
            return child

        sender = start("tasks.py", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        worker = start("-m", *command.split(), stdout=subprocess.DEVNULL)
        started = Stand(server.client(), results, sender, psutil.Process(worker.pid))
        for row in ROWS:  # wait for the start, and warm up
            started.turn(row.job, min(row.count // 2, 50))
        yield started


def measure_checkouts(other: Path, rounds: int) -> dict[Row, list[list[tuple[float, float]]]]:
    """Return the turns of each row. A turn has this tree's times, and then the other checkout's."""
    turns = {row: [] for row in ROWS}
    worker = (ECHOMQ, sys.executable, "echomq worker tasks:mq --log-level error", "emq:*:result")
    for _ in range(rounds):
        with stand(*worker, ROOT / "src") as ours, stand(*worker, other / "src") as theirs:
            for row in ROWS:
                for turn in range(TURNS):
                    order = (theirs, ours) if turn % 2 else (ours, theirs)
                    took = {side: side.turn(row.job, row.count) for side in order}
                    turns[row].append([took[ours], took[theirs]])
    return turns


def measure_celery() -> dict[Row, tuple[float, float]]:
    packages = ("celery[redis]", "hiredis", f"pydantic=={pydantic.VERSION}")
    python = environment("celery-models", sys.executable, packages)
    command = "celery --quiet --app tasks worker --pool solo --loglevel error"
    with stand(CELERY, python, command, "celery-task-meta-*") as celery:
        return {row: celery.turn(row.job, min(row.count, CELERY_MOST_JOBS)) for row in ROWS}


def main() -> None:
    if len(sys.argv) < 2 or not Path(sys.argv[1], "src", "echomq").is_dir():
        sys.exit(__doc__)
    turns = measure_checkouts(Path(sys.argv[1]).resolve(), int(sys.argv[2]) if sys.argv[2:] else ROUNDS)
    celery = measure_celery()
    for row in ROWS:
        for index, side in enumerate(("sender", "worker")):
            pairs = [(ours[index], theirs[index]) for ours, theirs in turns[row]]
            ratio = median(this / other for this, other in pairs)
            this, other = map(median, zip(*pairs, strict=True))
            print(
                f"{row.title}, {side}: {ratio:.2f} times; {this:,.0f} µs against {other:,.0f};",
                f"Celery {celery[row][index]:,.0f}",
            )


if __name__ == "__main__":
    main()
