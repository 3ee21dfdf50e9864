"""Uses of `backfill` and `interval` that a type checker must accept: see `right.py`."""

from __future__ import annotations

from datetime import datetime
from typing import assert_type

from echomq import EchoMQ, Job, current_job

mq = EchoMQ("valkey://localhost")


@mq.job
def report() -> int:
    assert_type(current_job().interval, tuple[datetime, datetime])
    return 1


async def uses(start: datetime, end: datetime) -> None:
    assert_type(mq.schedule("sales").backfill(start, end, at_once=3)[0], Job[object])
    assert_type((await mq.schedule("sales").abackfill(start, end))[0], Job[object])
    assert_type(report.cron("@daily", name="n").backfill(start, end)[0], Job[int])
    assert_type((await report.cron("@daily", name="n").abackfill(start, end))[0], Job[int])
