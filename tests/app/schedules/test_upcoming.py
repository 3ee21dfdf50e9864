"""A queue's next 24 hours: what is listed, and what is only counted."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ, jobs, workers
from echomq.app.schedules.upcoming import MOST_MARKS, MOST_PENDING, Part, timelines


def nothing() -> None: ...


@pytest.fixture
def job(server, queue):
    with EchoMQ(server.url, default_queue=queue, queues=["other"]) as mq:
        yield mq.job(name="nothing")(nothing)


def read(mq, *queues, schedules=range(20)):
    return mq.run(timelines([Part(mq.queue(each).info(), schedules) for each in queues]))


def test_jobs_beyond_the_listing_limit_are_only_counted(job, queue):
    pending = job.mq.enqueue_many(job.s() for _ in range(50))
    job.mq.enqueue_many(job.after(hours=hours).s() for hours in [1] * 210 + [5] * 7 + [25])
    (line,) = read(job.mq, queue)
    assert (line.queue.pending, len(line.jobs)) == (50, MOST_PENDING + MOST_MARKS)
    assert [each.id for each in line.jobs[:MOST_PENDING]] == [each.id for each in pending[:MOST_PENDING]]
    assert sum(each.count for each in line.unlisted) == 17
    assert sum(each.count for each in line.unlisted if each.from_ms > line.now_ms + 4 * 3_600_000) == 7


def test_frequent_schedule_does_not_crowd_others_out_of_the_listing(job, queue):
    soon = datetime.now(UTC) + timedelta(hours=1)
    job.every(seconds=1, name="often", start=soon, max_runs=5_000).register()
    job.every(hours=1, name="twice", max_runs=2).register()
    job.every(hours=1, name="ends", start=soon, end=soon + timedelta(minutes=150)).register()
    job.every(hours=1, name="paused").register()
    job.cron(f"0 {(soon.hour + 12) % 24} * * *", name="daily").register()
    job.mq.schedule("paused").pause()
    (line,) = read(job.mq, queue)
    listed = {each.schedule.name: len(each.due_ms) for each in line.schedules}
    assert listed == {"often": MOST_MARKS - 6, "twice": 2, "ends": 3, "daily": 1, "paused": 0}
    assert [rest.count for each in line.schedules for rest in each.unlisted] == [5_000 - listed["often"]]


def test_listing_limit_is_split_evenly_between_queues(job, queue):
    for name in (queue, "other"):
        job.mq.enqueue_many(job.options(queue=name).after(hours=1).s() for _ in range(150))
    for line in read(job.mq, queue, "other"):
        assert (len(line.jobs), sum(each.count for each in line.unlisted)) == (MOST_MARKS // 2, 150 - MOST_MARKS // 2)


@pytest.mark.parametrize("overlap", ["skip", "wait", "cancel"])
def test_timeline_predicts_at_most_one_pending_run_for_a_non_overlapping_schedule(job, queue, overlap):
    def most_pending():
        return {each.schedule.name: each.most_pending for each in read(job.mq, queue)[0].schedules}

    job.every(minutes=1, name="free").register()
    job.every(minutes=1, name="single", overlap=overlap).register()
    assert most_pending() == {"free": 0, "single": 0}  # only workers create runs
    job.mq.run(workers.beat(queue, "busy", "{}"))
    assert most_pending() == {"free": None, "single": 1}
    job.mq.schedule("single").run_now()
    assert most_pending()["single"] == 0
    job.mq.run(jobs.claim(queue))
    assert most_pending()["single"] == 1


def test_schedules_of_a_paused_queue_show_no_upcoming_runs(job, queue):
    job.every(minutes=1, name="often").register()
    job.mq.queue(queue).pause()
    assert [each.due_ms for each in read(job.mq, queue)[0].schedules] == [[]]


def test_paging_lists_each_schedule_exactly_once(job, queue):
    for n in range(3):
        job.every(hours=1, name=f"plain{n}").register()
        job.cron("0 3 * * *", name=f"cron{n}", overlap=("allow", "wait")[n % 2]).register()
    parts = [read(job.mq, queue, schedules=range(first, first + 2))[0].schedules for first in (0, 2, 4)]
    assert len({each.schedule.name for part in parts for each in part}) == 6
