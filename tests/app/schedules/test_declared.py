"""`Cron` and `Every` with the app's zone and with the keywords of `options`."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta

import pytest

from echomq import Cron, EchoMQ, Every, InvalidInputError, current_job
from echomq.protocol.verbs.lanes import lane_id
from support.schedule_syncs import sync
from support.servers import Server

START = datetime(2090, 1, 2, tzinfo=UTC)
HOUR = timedelta(hours=1)


def test_schedule_uses_the_apps_time_zone_unless_it_sets_its_own(server: Server, queue: str) -> None:
    only_in_tokyo = Cron("0 10 * * *", name="a", start=START, end=START + 2 * HOUR)
    with EchoMQ(server.url, default_queue=queue, tz="Asia/Tokyo") as mq:

        @mq.job(schedule=[only_in_tokyo, Cron("0 10 * * *", name="b", start=START, tz=UTC)])
        def send() -> None: ...

        registered = mq.run(sync(mq, mq.queues)).registered
        assert [registered[queue, name].next_run for name in "ab"] == [START + HOUR, START + 10 * HOUR]
        assert send.cron("0 10 * * *", name="c", start=START, max_runs=1).preview() == [START + HOUR]
        assert send.every(HOUR, name="d", start=START, exclude=date(2090, 1, 2)).preview(1) == [START + 15 * HOUR]
        assert send.every(HOUR, name="e").text == "Every hour"
    with pytest.raises(InvalidInputError, match="no run between start and end"):
        EchoMQ(server.url).job(name="n", schedule=only_in_tokyo)(lambda: None)
    with pytest.raises(InvalidInputError, match="nearest: Asia/Tokyo"):
        EchoMQ(server.url, tz="Tokyo")


def test_occurrences_combine_job_options_with_schedule_options(server: Server) -> None:
    mq = EchoMQ(prefix="shop")

    @mq.job(lane="own", meta={"by": "job"}, schedule=Every(HOUR, name="n", start=START, queue="slow", meta={"by": "n"}))
    def send() -> str:
        job = current_job()
        return f"{job.queue.endswith('shop:slow')} {job.lane} {job.meta['by']}"

    assert mq.queues == ("shop:default", "shop:slow")
    with mq.testing(server.url):
        mq.run(sync(mq, [mq.queue_name("slow")]))
        job = mq.schedule("n", queue="slow").run_now()
        mq.drain_blocking()
        assert job.get() == f"True {lane_id('own')} n"


def test_invalid_schedule_options_are_refused_at_declaration() -> None:
    with pytest.raises(TypeError, match="did you mean expires"):
        Cron("@daily", expire=5)  # type: ignore[call-arg]  # the mistake under test
    with pytest.raises(InvalidInputError, match="max_attempts"):
        Every(HOUR, max_attempts=0)
    with pytest.raises(InvalidInputError, match="make expires longer"):
        EchoMQ().job(name="n", schedule=Every(HOUR, jitter=30, expires=10))(lambda: None)
