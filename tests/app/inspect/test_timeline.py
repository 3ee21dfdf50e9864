"""A queue's next 24 hours: what is listed, and what is only counted."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ
from echomq.app.inspect.timeline import MOST_MARKS, MOST_PENDING, timeline


def nothing() -> None: ...


@pytest.fixture
def job(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq.job(name="nothing")(nothing)


def test_jobs_beyond_the_first_are_counted(job, queue):
    pending = job.mq.enqueue_many(job.s() for _ in range(50))
    job.mq.enqueue_many(job.after(hours=hours).s() for hours in [1] * 210 + [5] * 7 + [25])
    line = job.mq.run(timeline(queue))
    assert (line.pending, len(line.jobs)) == (50, MOST_PENDING + MOST_MARKS)
    assert [each.id for each in line.jobs[:MOST_PENDING]] == [each.id for each in pending[:MOST_PENDING]]
    assert sum(each.count for each in line.unlisted) == 17
    assert sum(each.count for each in line.unlisted if each.from_ms > line.now_ms + 4 * 3_600_000) == 7


def test_a_frequent_schedule_does_not_hide_the_others(job, queue):
    soon = datetime.now(UTC) + timedelta(hours=1)
    job.every(seconds=1, name="often", start=soon, max_runs=5_000).register()
    job.every(hours=1, name="twice", max_runs=2).register()
    job.every(hours=1, name="ends", start=soon, end=soon + timedelta(minutes=150)).register()
    job.every(hours=1, name="paused").register()
    job.cron(f"0 {(soon.hour + 12) % 24} * * *", name="daily").register()
    job.mq.schedule("paused").pause()
    line = job.mq.run(timeline(queue))
    listed = Counter(each.schedule for each in line.occurrences)
    assert listed == {"often": MOST_MARKS - 6, "twice": 2, "ends": 3, "daily": 1}
    assert [each.count for each in line.unlisted] == [5_000 - listed["often"]]
