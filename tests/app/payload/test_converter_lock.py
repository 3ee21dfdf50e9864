"""Threads may first read a result at once. `lowest_versions` in `.ci/test-rest` runs this with an affected msgspec."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from echomq.app.payload import converter_lock
from echomq.app.payload.signature import Parameter
from support.apps import burst
from support.subprocesses import SOURCE, python

FIRST_RESULTS = """
from __future__ import annotations
import sys, threading
from dataclasses import dataclass
from echomq import EchoMQ

mq, is_analysing, has_read = EchoMQ(), threading.Event(), threading.Event()

def pause():
    # msgspec evaluates this annotation after it has cached an incomplete description of `Order`.
    if "__msgspec_cache__" in vars(Order) and not is_analysing.is_set():
        is_analysing.set()
        has_read.wait(0.5)  # with the lock, the other thread cannot read meanwhile
    return int

@dataclass
class Line:
    number: pause()

@dataclass
class Order:
    lines: list[Line]

@mq.job(name="order")
def order() -> Order: ...

def ship(order: Order): ...

def define():
    mq.job(name="ship")(ship)
    is_analysing.set()

# The other thread defines a job. If it read a result too, Python 3.11's `cached_property` would serialise the threads.
threading.Thread(target=define).start()
is_analysing.wait()
print(order.handle(sys.argv[1]).get(0))
has_read.set()
"""


@pytest.mark.slow
@pytest.mark.usefixtures("fresh_interpreters")
def test_thread_reads_a_result_while_another_thread_is_analysing_its_class(mq, server, queue):
    job = mq.job(name="order")(lambda: {"lines": [{"number": 7}]}).enqueue()
    burst(mq)
    program = FIRST_RESULTS.replace("EchoMQ()", f"EchoMQ({server.url!r}, default_queue={queue!r})")
    path = os.pathsep.join([SOURCE, str(Path(msgspec.__file__).parents[1])])  # the same msgspec as in this process
    done = python("-c", program, job.id, PYTHONPATH=path)
    assert (done.returncode, done.stdout) == (0, "Order(lines=[Line(number=7)])\n"), done.stderr


def test_wait_for_the_lock_is_limited(monkeypatch):
    monkeypatch.setattr(converter_lock, "NEEDS_LOCK", True)
    monkeypatch.setattr(converter_lock, "_WAIT_S", 0.01)
    with ThreadPoolExecutor(1) as pool, converter_lock.converter_lock():
        assert pool.submit(Parameter, list[int]).result().decode([1]) == [1]
