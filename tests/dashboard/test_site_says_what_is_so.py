"""Pages say when a list is cut or filtered, when a pause holds work back, and what a link leads to."""

from __future__ import annotations

import asyncio
import re
from datetime import UTC, datetime
from html import unescape

import pytest

from echomq import EchoMQ, Worker, flow, jobs, mint, workers
from echomq.dashboard.site import Site
from echomq.protocol.keys import keys
from support.apps import burst
from support.pages import Seen, dead, show
from support.servers import wait_until


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture
def step(mq):
    return mq.job(name="step")(lambda: None)


def test_tab_all_finds_parents_without_scanning_the_keys(start_server):
    with EchoMQ(start_server().url) as mq:
        top, child = (mq.job(name=name)(lambda: None) for name in ("report", "step"))
        parents = [next(iter(flow(top.s(), [child.s()]).enqueue())).id for _ in range(51)]
        site = Site(mq)
        Seen(site, "/q/jobs?queue=default")
        mq.connection().execute("CONFIG", "RESETSTAT")
        page = Seen(site, "/q/jobs?queue=default&name=report")
        assert sorted(key.split()[2] for key in page.boxes + page.press("Next").boxes) == parents
        assert "cmdstat_scan" not in str(mq.connection().execute("INFO", "commandstats"))
        mq.connection().execute("DEL", keys("default").flow_parents)  # as another client leaves them
        assert [len(show(mq, f"jobs?name=report&state={state}").boxes) for state in ("", "awaiting_children")] == [
            0,
            50,
        ]


def test_clock_counts_no_runs_of_a_queue_without_workers(mq, queue, step):
    step.every(minutes=10, name="often", first_in=0).register()
    page = show(mq, "time")
    assert set(re.findall(r'data-kind="(\w+)"', page.source)) == {"maybe"}
    assert all(text in page.source for text in (">no worker<", "run, if the queue has a worker by then"))
    delayed = step.after(hours=1).enqueue()
    assert '<td class="m">job</td>' in show(mq, "time").source
    delayed.remove()
    mq.run(workers.beat(queue, "w", "{}"))
    page = show(mq, "time")
    assert set(re.findall(r'data-kind="(\w+)"', page.source)) == {"slot"}
    assert not any(text in page.source for text in ("no worker<", "cannot be read", ">paused<"))
    step.every(minutes=10, name="often", overlap="skip").register()
    assert "run, if the previous one has finished" in show(mq, "time").text


def test_workers_and_lanes_say_how_many_more_jobs_they_run(mq, queue):
    seen = []

    @mq.job(name="look", lane="acme")
    async def look() -> None:
        seen.append(None)
        if len(seen) == 10:
            seen.extend([await asyncio.to_thread(until_all_are_listed), await asyncio.to_thread(show, mq, "lanes")])
            looked.set()
        await looked.wait()

    def until_all_are_listed():
        wait_until(lambda: [bool(job.worker) for job in mq.inspect.running()] == [True] * 10)
        return show(mq, "workers")

    looked = asyncio.Event()
    mq.enqueue_many(look.s() for _ in range(10))
    Worker(mq, concurrency=10, burst=True).run()
    assert ("and 2 more" in seen[-2].text, "and 7 more" in seen[-1].text) == (True, True)


def test_overview_has_a_filter_if_it_is_filtered_or_has_several_pages(start_server):
    with EchoMQ(start_server().url) as mq:
        step = mq.job(name="step")(lambda: None)
        step.enqueue()
        assert (show(mq, "").fields, show(mq, "?queue=default").fields) == ({}, {"queue": ["default"]})
        for n in range(50):
            mq.run(jobs.enqueue(f"q{n}", mint(), "{}"))
        assert show(mq, "").fields == {"queue": [""]}


def test_workers_page_names_its_filter(mq, queue):
    mq.run(workers.beat(queue, "w", "{}"))
    assert "1 worker alive, running" in show(mq, "workers").text
    page = show(mq, f"workers?queue={queue}")
    assert (f"1 worker alive for the queue {queue}," in page.text, page.fields) == (True, {"queue": [queue]})
    page = show(mq, "workers?queue=idle")
    assert ("No workers are running for the queue idle." in page.text, page.fields) == (True, {"queue": ["idle"]})


def test_schedules_and_lanes_show_the_pause_of_their_queue(mq, queue, step):
    step.every(minutes=15, name="stock").register()
    step.options(lane="acme").enqueue()
    paths = {"": "queue paused", "schedules": "queue paused", "schedule-info?name=stock": "Next run: queue paused"}
    paths["lanes"] = "its queue is paused"
    assert not any(text in show(mq, path).text for path, text in paths.items())
    mq.queue(queue).pause()
    assert all(text in show(mq, path).text for path, text in paths.items())


def test_ended_schedule_is_not_said_to_run_again(mq, queue, step):
    step.every(minutes=15, name="once", first_in=0, max_runs=1).register()
    burst(mq)
    assert "will run" not in show(mq, "schedules").press("Pause").press("Resume").text
    mq.queue(queue).pause()
    assert "ended" in show(mq, "schedules").text


def test_unreadable_schedule_has_no_buttons(mq, queue, step):
    step.cron("0 3 * * *", name="nightly").register()
    mq.schedule("nightly").backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 2, tzinfo=UTC))
    mq.connection().execute("DEL", keys(queue).cron_record("nightly"))
    assert show(mq, "schedule-info?name=nightly").buttons == []
    assert show(mq, "schedules").buttons == ["Filter"]


def test_group_without_retrying_jobs_has_a_plain_zero(mq, monkeypatch):
    monkeypatch.setattr("echomq.dashboard.shared_reads.SCAN", 1)
    dead(mq, "boom")
    fails = mq.job(name="fails", backoff=3_600)(lambda: 1 / 0)
    mq.enqueue_many(fails.s() for _ in range(201))
    burst(mq)
    page = show(mq, "")
    assert (">200+<" in page.source, ">0+<" in page.source) == (True, False)


@pytest.mark.parametrize("keep_info", [True, False])
def test_box_of_a_flows_completed_jobs_leads_to_them_or_says_why_not(mq, keep_info):
    child, top = mq.job(name="child", keep_info=keep_info)(lambda: None), mq.job(name="top", queue="unserved")(print)
    mq.job(name="other", keep_info=True)(lambda: None).enqueue()
    parent, *_ = flow(top.s(), [child.s() for _ in range(12)]).enqueue()
    (url,) = re.findall(r'class="count" href="([^"]+)', show(mq, f"job?id={parent.id}").source)
    listed = Seen(Site(mq), url)
    assert (len(listed.boxes), "kept only with keep_info" in listed.text) == (12, True)
    assert "keep_info" not in show(mq, "jobs").text + show(mq, "jobs?state=dead").text
    assert "only if keep_info is set" in show(mq, "jobs?state=completed").text
    assert "are not included" not in show(mq, f"jobs?state=completed&parent={parent.id}").text
    Worker(mq, queues=[mq.default_queue], burst=True).run()
    (url,) = re.findall(r'class="count" href="([^"]+)', show(mq, f"job?id={parent.id}").source)
    listed = Seen(Site(mq), unescape(url))
    assert (len(listed.boxes), "only if keep_info is set" in listed.text) == ((12, False) if keep_info else (0, True))
    assert "are not included" not in listed.text
    assert "keep_info" not in show(mq, f"jobs?parent={parent.id}").text + show(mq, "jobs?state=completed&name=x").text


def test_timeline_names_the_time_that_a_job_lay_dead(mq):
    job = mq.job(name="fails", max_attempts=2, backoff=3_600)(lambda: 1 / 0).enqueue()
    for step in (job.promote, job.retry, job.promote):
        burst(mq)
        step()
    burst(mq)
    waits = [span.name for span in job.info().timeline if span.kind == "backoff"]
    assert waits == ["between attempts", "dead, until it was retried", "waits for its retry"]
    assert "Dead, until it was retried" in show(mq, f"job?id={job.id}").text


def test_mask_is_named_as_the_reason_why_no_copy_can_be_run(mq, step):
    path, waiting, why = f"job?id={dead(mq, 'boom')}", step.enqueue(), "masks arguments"
    masked = Site(mq, mask=lambda *_: "*")
    assert why in Seen(masked, f"/q/{path}").text
    others = show(mq, path), Seen(masked, f"/q/{path}", may_write=False), Seen(masked, f"/q/job?id={waiting.id}")
    assert not any(why in page.text for page in others)
