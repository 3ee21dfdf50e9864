"""`mq.inspect`: its lists, its search, and the reasons that it gives for waiting."""

from __future__ import annotations

import asyncio
import os
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, admin, chain, current_job, jobs, lanes, mint, workers
from echomq.errors import ServerError
from echomq.protocol.keys import keys
from echomq.telemetry import Cancelled, hub
from support.servers import Server


@pytest.fixture
def send(mq: EchoMQ) -> Any:
    @mq.job(name="send", aliases=["post"])
    def send(to: str = "") -> str:
        return to

    return send


def fail(mq: EchoMQ, name: str, error: str, *, max_attempts: int = 1) -> str:
    queue = mq.default_queue
    mq.run(jobs.enqueue(queue, mint(), f'{{"v":1,"job":"{name}"}}'))
    job = mq.run(jobs.claim(queue))
    assert job is not None
    mq.run(jobs.retry(queue, job.id, job.token, delay_ms=600_000, max_attempts=max_attempts, error=error))
    return job.id


def ids(found: Any) -> list[str]:
    return [job.id for job in found]


def test_search_returns_jobs_that_match_all_filters(mq: EchoMQ, send: Any) -> None:
    timed_out, renamed = fail(mq, "send", "TimeoutError: no"), fail(mq, "post", "ValueError")
    other = fail(mq, "other", "TimeoutError: no")
    long = send.enqueue("x" * 10_000 + '"Zoë"')
    acme = [send.options(lane="acme").enqueue(), send.options(lane="acme").after(hours=1).enqueue()]
    search = mq.inspect.jobs
    assert ids(search(state="dead")) == [other, renamed, timed_out]
    assert ids(search(state="dead", name=send)) == [renamed, timed_out]
    assert ids(search(name="send", error="timeout")) == [timed_out]
    assert ids(search(text='"zoë"')) == [long.id]
    assert ids(search(lane="acme")) == ids(acme)
    assert (search().count(), search("elsewhere").count()) == (6, 0)


@pytest.mark.parametrize("removing", [False, True])
@pytest.mark.parametrize("state", [None, "awaiting_children"])
def test_pagination_returns_each_job_exactly_once(
    mq: EchoMQ, queue: str, send: Any, state: str | None, removing: bool
) -> None:
    when = datetime.now(UTC) + timedelta(hours=1)
    if state:
        sent = [chain(send.s(), send.s()).enqueue().job for _ in range(7)]
    else:
        ways = [send, send.at(when), send.options(queue=f"{queue}-other"), *(send.options(lane=n) for n in "abc")]
        sent = [way.enqueue() for way in ways for _ in range(4)]
    met: list[str] = []
    after = None
    while after or not met:
        page = mq.inspect.jobs(state=state, name="send").page(after, size=3)
        assert len(page.jobs) <= 3
        met, after = met + ids(page.jobs), page.next
        for job in page.jobs if removing else ():
            mq.run(admin.remove_job(job.queue, job.id))
    assert sorted(met) == ids(sent)


def test_search_page_reports_its_scan_count_and_the_next_page_continues(
    mq: EchoMQ, send: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr("echomq.app.inspector.SCAN", 150)
    needle = send.enqueue("the needle")
    mq.enqueue_many(send.s() for _ in range(200))
    found = mq.inspect.jobs(text="the needle")
    first = found.page()
    second = found.page(first.next)
    assert (first.jobs, first.looked_at, second.looked_at, second.next) == ([], 150, 51, None)
    assert ids(second.jobs) == ids(found) == [needle.id]


def test_reading_a_page_of_jobs_stops_after_one_megabyte(mq: EchoMQ, queue: str, send: Any) -> None:
    from echomq.protocol.views import job_walk

    mq.enqueue_many(send.s("x" * 600_000) for _ in range(3))
    assert len(mq.run(job_walk.read(queue, "pending", count=100)).jobs) == 2
    assert [(job.name, job.args) for job in mq.inspect.jobs()] == [("send", None)] * 3


def test_cancel_retry_and_remove_apply_to_all_matching_jobs(mq: EchoMQ, queue: str, send: Any) -> None:
    spared = fail(mq, "other", "no")
    mq.enqueue_many(send.s() for _ in range(120))
    send.options(lane="acme").enqueue()
    send.options(queue=f"{queue}-other").after(hours=1).enqueue()
    found = mq.inspect.jobs(name=send)
    steps: list[object] = []
    stop = hub.observe(steps.append)
    try:
        assert (found.cancel("wrong list"), found.cancel()) == (122, 0)
    finally:
        stop()
    assert sum(isinstance(step, Cancelled) for step in steps) == 122
    assert {job.error for job in found} == {"cancelled: wrong list"}
    assert (found.retry(), mq.inspect.jobs(error="cancelled").retry()) == (0, 122)
    active = mq.run(jobs.claim(queue))
    assert active is not None
    assert found.remove() == 121
    assert ids(mq.inspect.jobs()) == [active.id, spared]


@pytest.mark.parametrize(
    ("ask", "words"),
    [
        (lambda look: look.jobs(state="ded"), "nearest: 'dead'"),
        (lambda look: look.jobs().send_again(), "filter by the state 'completed'"),
        (lambda look: look.jobs(since="yesterday"), "aware datetime"),
        (lambda look: look.jobs(since=datetime(2027, 1, 1)), "naive"),  # noqa: DTZ001
        (lambda look: look.jobs(since=60, until=3_600), "since must be earlier than until"),
        (lambda look: look.jobs(name=print), "a job or its name"),
        (lambda look: look.jobs(error=ValueError), "the text to look for"),
        (lambda look: look.jobs().page("nonsense"), "previous page's `next`"),
        (lambda look: look.jobs().page(size=0), "size"),
        (lambda look: look.jobs(state="pending").retry(), "only dead jobs"),
        (lambda look: look.failures(since=-1), "since"),
    ],
)
def test_bad_input_is_refused(mq: EchoMQ, ask: Any, words: str) -> None:
    with pytest.raises(InvalidInputError, match=words):
        ask(mq.inspect)


def test_failures_are_grouped_by_name_and_first_line(mq: EchoMQ, queue: str, send: Any, server: Server) -> None:
    old = fail(mq, "other", "OSError: full")
    fail(mq, "send", "OSError: full\none")
    retrying = fail(mq, "send", "OSError: full\ntwo", max_attempts=5)
    send.enqueue().cancel()
    with server.client() as raw:
        raw.execute("HINCRBY", keys(queue).job(old), "died_ms", -7_200_000)
    (each,) = mq.inspect.failures()
    assert (each.name, each.error, each.dead, each.retrying, each.example) == ("send", "OSError: full", 1, 1, retrying)
    assert [(each.count, each.at_least) for each in mq.inspect.failures(since=86_400)] == [(2, False), (1, False)]
    assert [each.at_least for each in mq.inspect.failures(scan=2)] == [True]


def test_why_field_explains_what_a_job_or_queue_is_waiting_for(mq: EchoMQ, queue: str, send: Any) -> None:
    handle = mq.queue(queue)
    assert handle.info().why is None
    later = send.at(datetime(2080, 1, 1, tzinfo=UTC)).enqueue()
    for why in (later.info().why, handle.info().why):
        assert "not due before 2080-01-01 00:00:00 UTC" in why
    _, job = (send.options(lane="acme").enqueue() for _ in range(2))

    def reasons() -> set[Any]:
        return {job.info().why, mq.inspect.queues()[0].why}

    assert reasons() == {"no worker is alive"}
    mq.run(workers.beat(queue, "new", '{"jobs": ["other"], "in_hand": 1, "concurrency": 1}'))
    assert reasons() == {"no worker knows the name send"}
    mq.run(workers.beat(queue, "old", '{"in_hand": 1, "concurrency": 1}'))
    assert reasons() == {"all workers are busy"}
    handle.pause()
    assert reasons() == {"the queue is paused"}
    handle.resume()
    handle.set(rate="1/1h")
    mq.run(lanes.claim(queue))
    assert all(why.startswith("the rate of 1 in 1h is spent") for why in reasons())
    handle.set(rate="none", ceiling=1)
    assert reasons() == {"the queue is at its ceiling of 1"}
    handle.set(ceiling=5)
    mq.lane("acme").limit(1)
    assert reasons() == {"lane acme is full, at its limit of 1", "lane acme is full"}
    mq.lane("acme").pause()
    assert reasons() == {"lane acme is paused"}
    assert handle.info().held == 1


async def test_async_inspect_methods_report_a_running_worker_and_its_jobs(
    mq: EchoMQ, queue: str, send: Any, working: Any
) -> None:
    began, end = asyncio.Event(), asyncio.Event()

    @mq.job(name="film")
    async def film(number: int) -> None:
        await current_job().aprogress(0.5)
        began.set()
        await end.wait()

    job = await film.options(lane="acme").aenqueue(7)
    await send.cron("0 0 29 2 *", name="leap").aregister()
    async with working():
        await began.wait()
        while not (found := await mq.inspect.aworkers()):
            await asyncio.sleep(0.01)
        assert [(each.pid, each.jobs) for each in found] == [(os.getpid(), ("film", "post", "send"))]
        (seen,) = await mq.inspect.arunning()
        assert (seen.id, seen.args, seen.lane, seen.progress, seen.why) == (job.id, (7,), "acme", 0.5, None)
        assert [(each.name, each.active) for each in await mq.inspect.alanes()] == [("acme", 1)]
        assert [each.name for each in await mq.inspect.aschedules()] == ["leap"]
        assert [each.id async for each in mq.inspect.jobs(queue)] == [job.id]
        end.set()


def test_app_with_a_prefix_inspects_only_queues_with_that_prefix(mq: EchoMQ, send: Any, server: Server) -> None:
    job = send.enqueue()
    with EchoMQ(server.url, prefix="staging") as staging:
        staging.run(jobs.enqueue("staging:mail", mint(), b"x"))
        assert [each.name for each in staging.inspect.queues()] == ["staging:mail"]
        assert (staging.inspect.jobs().remove(), staging.handle(job.id).remove()) == (1, False)


@pytest.mark.leaves_unsound("a key of the wrong type")
def test_an_unreadable_queue_does_not_hide_the_others(mq: EchoMQ, send: Any, server: Server) -> None:
    job = send.enqueue()
    with server.client() as raw:
        raw.execute("SET", keys("broken").pending, "x")
    assert [each.name for each in mq.inspect.queues() if each.error] == ["broken"]
    assert ids(mq.inspect.jobs()) == [job.id]
    with pytest.raises(ServerError):
        mq.inspect.jobs("broken").count()
