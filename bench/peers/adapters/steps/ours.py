"""EchoMQ. Each job ends by sending the next."""

from __future__ import annotations

from handler import URL, become, note

from adapters.steps import KIND, STEPS
from echomq import EchoMQ, current_job

mq = EchoMQ(URL)


def nothing(number: int) -> int:
    return number


async def anothing(number: int) -> int:
    return number


@mq.job(name="plain")
def plain() -> None:
    job = current_job()
    note(sum(job.step(f"step:{number}", nothing, number) for number in range(STEPS)))
    plain.enqueue()


@mq.job(name="async")
async def awaited() -> None:
    job = current_job()
    note(sum([await job.astep(f"step:{number}", anothing, number) for number in range(STEPS)]))
    await awaited.aenqueue()


def work(concurrency: int) -> None:
    mq.enqueue_many([mq.jobs[KIND].s()] * concurrency)
    become(f"echomq worker {__name__}:mq --concurrency {concurrency}")
