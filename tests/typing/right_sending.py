"""Remote jobs, the app's defaults and a send's callbacks, as a type checker must accept them."""

from __future__ import annotations

from typing import assert_type

from echomq import EchoMQ, Failure, Job

mq = EchoMQ("valkey://localhost", timeout=60, max_attempts=5, backoff=[10, 60], on_dead="alert", imports=["shop.mail"])


@mq.job
def alert(failure: Failure) -> None:
    del failure


@mq.remote("reports.count", queue="reports")
def count(report: int) -> int:
    raise NotImplementedError(report)


@mq.remote("reports.title", queue="reports")
async def title(report: int) -> str:
    raise NotImplementedError(report)


assert_type(count.options(on_dead=alert, on_success="thank").enqueue(17), Job[int])
assert_type(title.enqueue(report=17), Job[str])
mq.remote("reports.make", queue="reports").enqueue(17, title="May")
