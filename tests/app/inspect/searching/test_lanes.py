"""A search finds a lane by its name or id, and reads many lanes in one round trip."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, jobs, lanes, mint
from echomq.app.inspect.searching.search import Query, Search, places_of
from echomq.protocol.keys import keys
from support.pages import show

CUSTOMER = "CUS00000012345"


def fill(mq, sizes):
    """Send as many jobs to each of some lanes as `sizes` says. Return their ids in the order of a search."""
    sync = mq.job(name="sync")(lambda: None)
    names = [f"user{n}" for n, size in enumerate(sizes) for _ in range(size)]
    sent = mq.enqueue_many(sync.options(lane=name).s() for name in names)
    return [job_id for _, job_id in sorted(zip(map(lanes.lane_id, names), (job.id for job in sent), strict=True))]


def counting(plan, trips):
    """Run a plan, and append each of its round trips to `trips`."""
    reply = None
    try:
        while True:
            trips.append(plan.send(reply))
            reply = yield trips[-1]
    except StopIteration as stop:
        return stop.value


def test_lane_named_like_an_id_is_found_by_its_name_and_its_id(mq):
    sync = mq.job(name="sync")(lambda: None)
    sync.options(lane=CUSTOMER).enqueue()
    sync.options(lane=CUSTOMER).after(hours=1).enqueue()
    sync.options(lane="other").enqueue()
    sync.options(lane="other").after(hours=1).enqueue()
    sync.enqueue()
    assert mq.inspect.jobs(lane=lanes.lane_id(CUSTOMER)).count() == 2
    assert len(show(mq, f"jobs?lane={CUSTOMER}").boxes) == 2
    assert mq.inspect.jobs(lane=CUSTOMER).cancel() == 2


def test_lane_without_a_name_is_found_by_its_id(mq, queue):
    mq.run(lanes.enqueue(queue, job_id := mint(), b"x", CUSTOMER))
    assert [job.id for job in mq.inspect.jobs(lane=CUSTOMER)] == [job_id]


@pytest.mark.parametrize("is_sampled", [False, True])
def test_dashboard_pauses_a_lane_named_like_an_id(mq, monkeypatch, is_sampled):
    if is_sampled:
        for name in ("overview.MANY_LANES", "queues.MANY_LANES", "queues._SAMPLE", "queues._SMALLEST_SAMPLE"):
            monkeypatch.setattr(f"echomq.app.inspect.{name}", 1)
        monkeypatch.setattr("echomq.dashboard.page_parts.ROWS", 2)
    fill(mq, [1] * 5)
    mq.job(name="bill")(lambda: None).options(lane=CUSTOMER).enqueue()
    page = show(mq, f"lanes?lane={CUSTOMER}")
    assert ("1 lane," in page.text, "This is a sample" in page.text) == (True, is_sampled)
    page.press("Pause")
    assert [lane.name for lane in mq.inspect.lanes() if lane.paused] == [CUSTOMER]


@pytest.mark.parametrize(("state", "matches"), [("pending", True), ("retrying", False)])
def test_search_reads_many_lanes_in_one_round_trip(mq, queue, state, matches):
    sent, trips = fill(mq, [1, 2] * 100), []
    search = Search([queue], Query(places_of([state])))
    found = mq.run(counting(search.take(), trips))
    assert ([job.id for job in found], search.looked_at) == (sent if matches else [], 300)
    assert len(trips) < 25


@pytest.mark.parametrize("size", [1, 7, 50])
def test_pages_have_each_job_of_short_and_long_lanes_once(mq, size):
    sent, found, page = fill(mq, [1, 3, 10, 11, 40, 2] * 2), [], None
    while page is None or page.next:
        page = mq.inspect.jobs().page(page and page.next, size)
        found += [job.id for job in page.jobs]
    assert sorted(found) == sorted(sent)


def test_search_that_has_read_ahead_examines_no_more_jobs_than_it_may(mq, queue):
    sent, search = fill(mq, [6] * 5), Search([queue], Query(("lane",)))
    first = mq.run(search.take(scan=15))
    assert (len(first), [job.id for job in first + mq.run(search.take())]) == (15, sent)


def test_retrying_job_that_is_not_tracked_is_found_in_its_lane(mq, queue):
    fill(mq, [1] * 30)
    job = mq.run(jobs.claim(queue))
    mq.run(jobs.retry(queue, job.id, job.token, delay_ms=0, max_attempts=2, error="boom"))
    mq.run(jobs.promote(queue))
    mq.connection().execute("DEL", keys(queue).metrics_failing)
    assert [found.id for found in mq.inspect.jobs(state="retrying")] == [job.id]


@pytest.mark.slow
async def test_async_search_on_a_cluster_finds_the_jobs_of_lanes_with_the_same_names(cluster):
    queues = [cluster.queue_on(node) for node in cluster.primaries]
    async with EchoMQ(cluster.url, default_queue=queues[0], queues=queues) as mq:
        sync = mq.job(name="sync")(lambda: None)
        sent = await mq.aenqueue_many(
            sync.options(queue=queue, lane=f"user{n}").s() for queue in queues for n in range(60)
        )
        assert sorted([job.id async for job in mq.inspect.jobs()]) == sorted(job.id for job in sent)
