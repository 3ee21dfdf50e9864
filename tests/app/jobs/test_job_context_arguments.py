"""`job.args` and `job.kwargs`, as middleware and the job itself see them."""

from __future__ import annotations

import json
from datetime import date
from typing import Any

import pytest

from echomq import Depends, EchoMQ, JobContext, chain, current_job, previous
from support.apps import burst

DAY = date(2026, 3, 1)


class Reversed:
    name = "reversed"
    encode = decode = staticmethod(lambda data: data[::-1])


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_middleware_sees_the_arguments_as_sent_and_with_their_types(kind: str, server, queue: str) -> None:
    seen = []

    class Reports:
        def error(self, job: JobContext, error: BaseException) -> None:
            seen.append((job.args, dict(job.kwargs)))

    mq = EchoMQ(server.url, default_queue=queue, middleware=[Reports()], codec=Reversed(), max_attempts=1)

    def plain(shop: int, day: date, unsent: int = 0, *, late: bool = False, db: int = Depends(int)) -> None:
        json.loads("{")

    async def coroutine(shop: int, day: date, unsent: int = 0, *, late: bool = False) -> None:
        json.loads("{")

    report: Any = mq.job(plain if kind == "plain" else coroutine)

    @mq.job
    def today() -> date:
        return DAY

    report.enqueue(1, DAY)
    report.enqueue(2, late=True, day=DAY)
    chain(today.s(), report.s(3, day=previous())).enqueue()
    burst(mq, concurrency=1)
    mq.close()
    assert sorted(seen, key=lambda each: each[0][0]) == [
        ((1, DAY), {}),
        ((2,), {"day": DAY, "late": True}),
        ((3,), {"day": DAY}),
    ]


def test_current_job_exposes_args_and_kwargs(mq: EchoMQ) -> None:
    async def later() -> list[object]:
        return [current_job().args, dict(current_job().kwargs)]

    @mq.job
    def hands_over(*numbers: int, **more: str):
        return later()

    job = hands_over.enqueue(1, 2, a="b")
    burst(mq)
    assert job.get() == [[1, 2], {"a": "b"}]
