"""Jobs that resume as a type checker must accept them, and what it must understand of them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import assert_type

from echomq import Cursor, EchoMQ, Signal, Suspended, current_job, may_fail

mq = EchoMQ("valkey://localhost:6379/0")


@dataclass
class Payment:
    cents: int


PAID = Signal("paid", Payment)
assert_type(PAID, Signal[Payment])
assert_type(Signal("ids", list[int]), Signal[list[int]])


def bill(number: int, *, name: str = "") -> Payment:
    return Payment(number + len(name))


@mq.job
async def pack(item: str) -> bytes:
    return item.encode()


@mq.job
def order(number: int) -> None:
    job = current_job()
    assert_type(job.step("bill", bill, number, name="its own keyword"), Payment)
    assert_type(job.receive(PAID, timeout=timedelta(days=7)), Payment | None)
    assert_type(job.gather("pack", [pack.s("a"), pack.after(5).s("b")]), list[bytes])
    assert_type(job.gather("try", [may_fail(pack.s("a"))]), list[bytes | None])
    job.sleep("span", days=3)
    job.sleep("instant", datetime.now(UTC))
    done = job.cursor("users", 0)
    assert_type(done, Cursor[int])
    done.save(done.value + 1)


@mq.job
async def awaited() -> None:
    job = current_job()
    assert_type(await job.astep("pack", pack, "a"), bytes)
    assert_type(await job.areceive(PAID, timeout=math.inf), Payment | None)
    assert_type(await job.agather("pack", (pack.s(item) for item in "ab")), list[bytes])
    assert_type(await job.agather("try", [may_fail(pack.s("a"))]), list[bytes | None])
    await (await job.acursor("page", "")).asave("next")
    try:
        await job.asleep("span", 1.5)
    except Suspended:
        assert_type(await order.handle(job.id).asignal(PAID, Payment(1)), bool)
        raise


if (found := mq.find("order:7")) is not None:
    assert_type(found.signal(PAID, Payment(1)), bool)
