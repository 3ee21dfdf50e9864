"""Remote jobs, the app's defaults and a send's callbacks, as a type checker must accept them."""

from __future__ import annotations

from datetime import UTC, date, datetime
from typing import assert_type

from echomq import EchoMQ, Failure, Hours, Job, chain, group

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
assert_type(chain(title.s(1), group(count.s(2), count.s(3))).enqueue(), list[Job[int]])
assert_type(chain(count.s(1), group(count.s(2), title.s(3)), title.s(4)).enqueue().job, Job[str])
assert_type(count.options(own_id="report-17").enqueue(17), Job[int])
assert_type(count.options(priority=50).enqueue(17), Job[int])
assert_type(mq.find("report-17"), Job[object] | None)

office = Hours("09:00-17:00", days="mon-fri", tz=UTC, exclude=[date(2027, 1, 1), "* 12 * * *"])


@mq.job(lane_by="account", lane_ordered=True, during=office)
def book(account: int) -> int:
    return account


assert_type(office.next_open(), datetime)
assert_type(book.options(during=Hours("00:00-24:00", tz="UTC")).enqueue(17), Job[int])
mq.remote("books.book", lane="books", lane_ordered=True).enqueue(17)
