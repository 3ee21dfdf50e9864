"""Two examples for the fictional shop: an order that waits for its payment, and a nightly export that has failed."""

from __future__ import annotations

import math
import time
from typing import Any

from echomq import EchoMQ, Job, Signal, Worker, chain, current_job, group

PAID = Signal("paid", int)


def tell(mq: EchoMQ) -> tuple[Job[Any], Job[Any]]:
    """Run both in the queue `orders`, and return the order, whose own id is order-17, and the export's last job."""
    job, refusals = (lambda name, **more: mq.job(name=f"shop.{name}", queue="orders", **more)), ["once"]

    def invoice(order: int) -> str:
        time.sleep(0.25)  # so that the manual's picture has bars; no test depends on it
        if refusals and refusals.pop():
            raise ConnectionError("the tax service did not answer")
        return f"INV-{order}"

    @job("fulfil", backoff=[1])
    def fulfil(order: int) -> None:
        current_job().step("reserve", time.sleep, 0.12)
        current_job().step("invoice", invoice, order)
        if current_job().receive(PAID, timeout=math.inf):
            current_job().sleep("delivery", days=3)

    @job("crunch", max_attempts=1)
    def crunch(region: str) -> None:
        if region == "asia":
            raise ConnectionError("the warehouse refused")

    extract, publish = (job(name)(lambda: None) for name in ("extract", "publish"))
    regions = ["europe", "asia", *(f"store-{number}" for number in range(40))]
    export = chain(extract.s(), group([crunch.s(each) for each in regions]), publish.s()).enqueue().job
    order = fulfil.options(own_id="order-17").enqueue(17)
    while not order.info().waits_for:
        Worker(mq, queues=["orders"], burst=True).run()
    return order, export
