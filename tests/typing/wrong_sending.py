"""Remote jobs, the app's defaults and a send's callbacks that a type checker must reject: see `wrong.py`."""

from __future__ import annotations

from echomq import EchoMQ, Hours

mq = EchoMQ("valkey://localhost")
EchoMQ(timeout="a minute")  # wrong


@mq.remote("reports.count", queue="reports")
def count(report: int) -> int:
    raise NotImplementedError(report)


count.enqueue("seventeen")  # wrong
count.options(on_success=count.s(17))  # wrong
mq.remote("reports.make")(17)  # wrong
count.options(own_id=17)  # wrong
count.options(priority="high")  # wrong

office = Hours("09:00-17:00", tz="Europe/Berlin")
Hours("09:00-17:00")  # wrong
Hours(9, 17, tz="UTC")  # wrong
Hours("09:00-17:00", days=["mon", "tue"], tz="UTC")  # wrong
Hours("09:00-17:00", tz="UTC", exclude=25)  # wrong
office.next_open("tomorrow")  # wrong
count.options(during="09:00-17:00")  # wrong
count.options(lane_ordered=True)  # wrong
mq.job(during=(9, 17))  # wrong
mq.job(lane="books", lane_ordered="yes")  # wrong
mq.remote("books.book", lane="books", lane_ordered=1)  # wrong

count(17)  # wrong
