"""An app whose orders wait for a signal, sleep, gather or retry. The names of its waits have tags and quotes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date
from typing import Any

from echomq import EchoMQ, Job, Signal, current_job
from support.apps import burst

NAME = "<b>\"settled\"; & 'co'</b>"
VALUE = '{"card": "<i>4111</i>", "day": "2027-01-04"}'


@dataclass
class Payment:
    card: str
    day: date


SETTLED = Signal(NAME, Payment)
PAYMENT = Payment("<i>4111</i>", date(2027, 1, 4))


class Reversing:
    name = "reversed"

    def encode(self, data: bytes) -> bytes:
        return data[::-1]

    decode = encode


def orders(mq: EchoMQ, *kinds: str) -> list[Job[Any]]:
    """Run an order of each kind until it waits: `signal`, `gather`, `retry`, or else a sleep of that name."""

    @mq.job(name="pack")
    def pack() -> None: ...

    @mq.job(name="order", backoff=[3_600])
    def order(kind: str) -> Payment | None:
        job = current_job()
        job.sleep("at once", 0)
        if kind == "signal":
            return job.receive(SETTLED, timeout=3_600)
        if kind == "retry":
            raise ConnectionError("no answer")
        if kind == "gather":
            job.gather("ship", [pack.after(days=1).s()])
        job.sleep(kind, days=3)
        return None

    sent = [order.options(own_id=f"<u>order-{n}").enqueue(kind) for n, kind in enumerate(kinds)]
    while not all(info.waits_for or info.failures for info in (job.info() for job in sent)):
        burst(mq)
    return sent


def result_of(mq: EchoMQ, job: Job[Any]) -> Any:
    """Run a due job to completion, and return its result."""
    while (info := job.info()).state != "completed":
        assert (info.failures, info.waits_for) == (0, None), info
        burst(mq)
    return info.result
