"""What `echomq queues`, `schedules` and `health` say during an outage."""

from __future__ import annotations

import asyncio
import json
import re

import pytest

from echomq import EchoMQ
from echomq.integrations.prometheus import Collector
from echomq.protocol.keys import keys
from echomq.runtime.schedule_firing.blocked_warning import BlockedWarning
from support import shop as made_up
from support.pages import show


def test_queues_and_schedules_commands_report_failing_jobs_and_health_exits_7(server, run_cli):
    with made_up.lively(server.url) as mq, made_up.outage(mq):
        trouble = mq.queue("mail").info().trouble
        assert trouble.startswith("50 retrying, ")
        for words in ((), ("mail",), ("--watch", "1", "--times", "1")):
            said = re.findall("jobs are failing in (.*)", run_cli("queues", *words).out)
            assert said == [f"mail: {trouble}"]
        assert json.loads(run_cli("queues", "mail", "--json").out)["queues"][0]["trouble"] == trouble
        assert run_cli("health", "mail").code == 7

        assert re.search(r"receipts .* ago, retrying, \d+ runs? skipped", run_cli("schedules").out)
        assert re.search(r", retrying: JOB\w+\nskipped: +\d+ run", run_cli("schedules", "mail", "receipts").out)
        (receipts,) = json.loads(run_cli("schedules", "mail", "receipts", "--json").out)["schedules"]
        assert (receipts["last_retrying"], receipts["last_died"]) == (True, False)


@pytest.mark.repeated
def test_blocked_schedules_beyond_those_listed_are_counted(server, queue, run_cli, caplog):
    with EchoMQ(server.url, default_queue=queue) as mq:
        poll, execute = mq.job(name="poll")(lambda: None), mq.connection().execute
        blocker = poll.enqueue()
        for number in range(201):
            poll.cron("0 0 1 1 *", name=f"s{number}").register()
            (record,) = execute("KEYS", f"{keys(queue).base}*:s{number}")
            execute("HSET", record, "blocked_by", blocker.id)
            execute("ZADD", keys(queue).metrics_blocked, 0, f"s{number}")
        assert "197+ more schedules are blocked" in run_cli("queues").out
        assert "At least 197 more schedules or lanes are blocked" in show(mq, "").text
        assert len(mq.queue(queue).info().blocked_schedules) == 200
        (gauge,) = (metric for metric in Collector(mq).collect() if "blocked_schedule" in metric.name)
        assert (len(gauge.samples), "up to 200 schedules" in gauge.documentation) == (200, True)

    async def check_as_a_worker():
        async with EchoMQ(server.url) as mq:
            await BlockedWarning(queue).check(await mq.aconnection())

    asyncio.run(check_as_a_worker())
    assert caplog.text.count("keeps skipping runs") == 20
    assert caplog.text.count("more schedules may be blocked, but only 20 are logged per hour") == 1
