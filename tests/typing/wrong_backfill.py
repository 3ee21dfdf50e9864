"""Uses of `backfill` and `interval` that a type checker must reject: see `wrong.py`."""

from __future__ import annotations

from datetime import date, datetime

from echomq import EchoMQ, current_job

mq = EchoMQ("valkey://localhost")


@mq.job
def report() -> int:
    current_job().interval.total_seconds()  # wrong
    _start, _end, _step = current_job().interval  # wrong
    return current_job().interval[0]  # wrong


async def uses(start: datetime, end: datetime) -> str:
    sales = mq.schedule("sales")
    sales.backfill(start)  # wrong
    sales.backfill("2026-03-01", end)  # wrong
    sales.backfill(start, date(2026, 4, 1))  # wrong
    sales.backfill(start, end, 3)  # wrong
    sales.backfill(start, end, at_once=1.5)  # wrong
    await sales.backfill(start, end)  # wrong
    return report.cron("@daily", name="n").backfill(start, end)[0].get()  # wrong
