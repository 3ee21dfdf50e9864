"""Jobs that resume as a type checker must reject them: every line that ends in `# wrong`, and no other."""

from __future__ import annotations

from echomq import EchoMQ, Signal, current_job, may_fail

mq = EchoMQ("valkey://localhost:6379/0")

PAID = Signal("paid", int)


def bill(number: int) -> str:
    return str(number)


@mq.job
def pack(item: str) -> bytes:
    return item.encode()


@mq.job
async def order() -> None:
    job = current_job()
    job.step("bill", bill, "7")  # wrong
    job.step("bill", bill)  # wrong
    job.step("bill", bill(7))  # wrong
    job.step("bill", bill, 7).bit_length()  # wrong
    await job.astep("bill", bill, 7)  # wrong
    job.cursor("users", 0).save("7")  # wrong
    job.cursor("users", 0).value = 7  # wrong
    job.sleep("delivery", months=1)  # wrong
    job.sleep("delivery", "3 days")  # wrong
    job.receive(PAID)  # wrong
    job.receive("paid", timeout=1)  # wrong
    job.receive(PAID, timeout=1).bit_length()  # wrong
    job.gather("pack", [pack])  # wrong
    job.gather("pack", pack.s("a"))  # wrong
    job.gather("pack", [pack.s("a")])[0].bit_length()  # wrong
    job.gather("pack", [may_fail(pack.s("a"))])[0].hex()  # wrong
    order.handle(job.id).signal(PAID, "7")  # wrong
    await order.handle(job.id).asignal(PAID, None)  # wrong
    Signal("paid", 7)  # wrong
