"""Remote jobs, the app's defaults and a send's callbacks that a type checker must reject: see `wrong.py`."""

from __future__ import annotations

from echomq import EchoMQ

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
count(17)  # wrong
