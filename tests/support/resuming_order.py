"""A job that has recorded every kind of entry, and then waits. Its names and values have tags and quotes."""

from __future__ import annotations

import math
from typing import Any

from echomq import EchoMQ, Job, Signal, current_job
from support.apps import burst

BILL = "<b>\"bill\" & 'co'</b>"
PAID, LATE, REVIEW = Signal("paid", str), Signal("late", str), Signal("<i>review</i>", str)
ENTRIES = [
    ("signal", "paid"),
    ("step", BILL),
    ("step", "card"),
    ("cursor", "rows"),
    ("signal", "late"),
    ("gather", "pack"),
]


def waiting_order(mq: EchoMQ, wait: str = "signal") -> Job[Any]:
    """Run an order until its last wait, which is `signal` (without a timeout), `timeout`, `sleep` or `gather`."""

    @mq.job(name="pack")
    def pack() -> None: ...

    @mq.job(name="order", keep_info=True)
    def order() -> None:
        job = current_job()
        job.step(BILL, lambda: {"note": "<script>x</script>"})
        job.step("card", lambda: "4111 1111")
        job.cursor("rows", 0).save(17)
        job.receive(PAID, timeout=0)
        job.receive(LATE, timeout=0)
        job.gather("pack", [pack.s(), pack.s()])
        if wait == "sleep":
            job.sleep("delivery", days=3)
        elif wait == "gather":
            job.gather("ship", [pack.after(days=1).s()])
        else:
            job.receive(REVIEW, timeout=math.inf if wait == "signal" else 3_600)

    job = order.enqueue()
    job.signal(PAID, "by transfer")
    while not (job.info().why or "").startswith(
        ("it sleeps", "it waits for signal <", "it waits for the children of s")
    ):
        assert job.state() != "dead", job.info().error
        burst(mq)
    return job
