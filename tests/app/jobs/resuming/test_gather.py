"""`gather`: a job sends children once, and waits for them without holding a worker."""

from __future__ import annotations

from datetime import date

import pytest

from echomq import (
    EchoMQ,
    Middleware,
    Sending,
    State,
    audit,
    chain,
    current_job,
    may_fail,
    metrics,
    previous,
)
from echomq.app.jobs.resuming import gather
from echomq.protocol.limits import MAX_GATHERED
from echomq.telemetry import Added, hub
from support.apps import burst
from support.resuming import after, death, entries
from support.servers import wait_until


def pages(mq: EchoMQ, ran: list[int], torn: set[int] | frozenset[int] = frozenset()):
    @mq.job(name="page", max_attempts=1, result_ttl=0)
    def page(n: int) -> date:
        ran.append(n)
        if n in torn:
            raise OSError(f"page {n} is torn")
        return date(2030, 1, 1 + n % 28)

    return page


def gatherer(mq: EchoMQ, calls, **options):
    @mq.job(name="book", **options)
    async def book() -> list[int | None]:
        return [each and each.day - 1 for each in await current_job().agather("pages", calls())]

    return book


def test_children_keep_their_send_options_and_results_come_in_call_order(mq, queue) -> None:
    ran = list[int]()
    page = pages(mq, ran, {5})
    book = gatherer(
        mq,
        lambda: [
            page.options(lane="acme").s(1),
            page.options(lane="acme", priority=5, expires=600).s(2),
            page.after(60).s(3),
            page.options(queue=f"{queue}-other").s(4),
            may_fail(page.options(lane="acme", priority=-5).s(5)),
        ],
        lane="acme",
        lane_limit=1,
    )
    job = book.enqueue()
    burst(mq, concurrency=1)
    assert ([n for n in ran if n != 4], job.state()) == ([2, 1, 5], State.SCHEDULED)
    assert mq.run(audit.audit(queue)) == ()
    after(mq, seconds=60)
    assert job.get(0) == [1, 2, 3, 4, None]
    assert mq.connection().execute("KEYS", f"*{job.id}*") == [f"emq:{{{queue}}}:job:{job.id}:result".encode()]


def test_gathers_can_be_sequential_and_nested(mq: EchoMQ) -> None:
    @mq.job(name="tree")
    def tree(depth: int) -> int:
        job = current_job()
        return 1 + sum(sum(job.gather(side, [tree.s(depth - 1)] if depth else [])) for side in ("left", "right"))

    job = tree.enqueue(2)
    burst(mq, concurrency=1)
    assert job.get(0) == 7


@pytest.mark.parametrize("far", [False, True])
def test_dead_child_kills_the_parent_and_retrying_either_retries_both(mq: EchoMQ, queue: str, far: bool) -> None:
    ran, torn, where = list[int](), {2}, f"{queue}-other" if far else queue
    page = pages(mq, ran, torn).options(queue=where)
    job = gatherer(mq, lambda: [page.s(1), page.s(2), page.after(60).s(3)]).enqueue()
    wait_until(lambda: burst(mq) or job.state() is State.DEAD, what="the parent's death")
    (child,) = [each for each in mq.inspect.jobs(where, state="dead") if each.id != job.id]
    assert f"child {child.id} failed: OSError: page 2 is torn" in death(job)
    torn.clear()
    assert (mq.handle(child.id, queue=where) if far else job).retry()
    (last,) = mq.inspect.jobs(where, state="scheduled")
    mq.handle(last.id, queue=where).promote()
    wait_until(lambda: burst(mq) or job.state() is State.COMPLETED, what="the parent's end")
    assert (job.get(0), sorted(ran)) == ([1, 2, 3], [1, 2, 2, 3])


def test_a_removed_child_kills_the_parent(mq: EchoMQ) -> None:
    page = pages(mq, [])
    job = gatherer(mq, lambda: [page.after(60).s(1)]).enqueue()
    burst(mq)
    (child,) = [each.id for each in mq.inspect.jobs(state="scheduled") if each.id != job.id]
    mq.handle(child).remove()
    burst(mq)
    assert f"child {child} failed: removed" in death(job)


def test_children_of_a_cancelled_parent_finish_and_are_reused_on_retry(mq: EchoMQ) -> None:
    ran = list[int]()
    page = pages(mq, ran)
    job = gatherer(mq, lambda: [page.after(60).s(1)]).enqueue()
    burst(mq)
    job.cancel()
    after(mq, seconds=60)
    assert (ran, job.state()) == ([1], State.DEAD)
    job.retry()
    burst(mq)
    assert (ran, job.get(0)) == ([1], [1])


def test_changed_number_of_calls_on_resume_makes_the_job_dead(mq: EchoMQ) -> None:
    ran = list[int]()
    page = pages(mq, ran)
    job = gatherer(mq, lambda: [page.s(n) for n in range(1 + len(ran))]).enqueue()
    burst(mq)
    assert "gather 'pages' had 1 call and now has 2" in death(job)


@pytest.mark.table
@pytest.mark.parametrize(
    ("calls", "why"),
    [
        (lambda page: page.s(1), "takes a list of calls"),
        (lambda page: [page.s(1), page], "flows that end with one job; not <job page"),
        (lambda page: [chain(page.s(1), page.options(dedup="k").s(2))], "has a deduplication key, which no child"),
        (lambda page: [page.options(dedup="k").s(1)], "has a deduplication key, which no child"),
        (lambda page: [page.options(own_id="k").s(1)], "has an own id, which no child"),
        (lambda page: [page.s(previous())], "no job precedes it"),
        (lambda page: [page.s(1)] * (MAX_GATHERED + 1), "more than 10,000 calls"),
    ],
)
def test_invalid_gather_calls_make_the_job_dead_before_any_child_is_sent(mq: EchoMQ, calls, why: str) -> None:
    ran = list[int]()
    page = pages(mq, ran)
    job = gatherer(mq, lambda: calls(page)).enqueue()
    burst(mq)
    assert why in death(job)
    assert (ran, entries(job)) == ([], set())


@pytest.mark.slow
@pytest.mark.parametrize("far", [False, True])
def test_after_an_interrupted_send_only_the_missing_children_are_sent(mq, queue, monkeypatch, far) -> None:
    ran, parts, admit_many = list[int](), list[object](), gather.admit_many
    page = pages(mq, ran).options(queue=f"{queue}-other" if far else queue)

    def second_fails(*args):
        parts.append(args)
        assert len(parts) != 2
        return admit_many(*args)

    monkeypatch.setattr(gather, "admit_many", second_fails)
    job = gatherer(mq, lambda: [page.s(n) for n in range(260)], backoff=60).enqueue()
    burst(mq)
    assert len(ran) == 100
    after(mq, seconds=60)
    wait_until(lambda: burst(mq) or job.state() is State.COMPLETED, what="the parent's end")
    assert (job.get(0), sorted(ran)) == ([n % 28 for n in range(260)], list(range(260)))


def test_renamed_gather_resumes_without_waiting_for_the_old_children(mq: EchoMQ) -> None:
    page, name = pages(mq, []), ["old"]

    @mq.job(name="book")
    def book() -> None:
        current_job().gather(name[0], [page.after(minutes=n).s(1) for n in ((5, 600) if name == ["old"] else (10,))])

    job = book.enqueue()
    burst(mq)
    name[0] = "new"
    job.promote()
    burst(mq)
    after(mq, minutes=5)
    after(mq, minutes=5)  # still before a gather looks again by itself
    assert job.state() is State.COMPLETED


def test_flow_parent_keeps_gathered_children_separate_from_flow_children(mq: EchoMQ) -> None:
    page = pages(mq, [])

    @mq.job(name="book")
    def book(first: date) -> list[object]:
        job = current_job()
        return [first.day, *(each.day for each in job.gather("more", [page.s(2), page.s(3)])), len(job.children())]

    sent = chain(page.s(1), book.s(previous())).enqueue()
    burst(mq)
    assert sent.get(0) == [2, 3, 4, 1]


def test_gathered_child_triggers_before_enqueue_hooks_and_observers(mq: EchoMQ) -> None:
    class Stamp(Middleware):
        def before_enqueue(self, sending: Sending) -> None:
            sending.meta["trace"] = sending.name

    @mq.job(name="child")
    def child() -> object:
        return current_job().meta["trace"]

    @mq.job(name="parent")
    def parent() -> list[object]:
        return current_job().gather("g", [child.s()])

    mq.middleware(Stamp)
    job, steps = parent.enqueue(), list[object]()
    end = hub.observe(steps.append)
    try:
        burst(mq)
    finally:
        end()
    assert job.get(0) == ["child"]
    assert len([step for step in steps if isinstance(step, Added)]) == 1


def test_full_server_postpones_a_gather_without_counting_a_failure(start_server, queue: str, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.jobs.resuming.gather._SERVER_FULL_RETRY_MS", 600_000)
    server, ran = start_server(), list[int]()
    with EchoMQ(server.url, default_queue=queue) as mq:
        page = pages(mq, ran)

        def calls():
            mq.backend.connections.blocking().execute("CONFIG", "SET", "maxmemory", limits.pop())
            return [page.s(1)]

        limits = [0, 0, 1]
        job = gatherer(mq, calls, max_attempts=1).enqueue()
        burst(mq)
        assert (job.state(), ran) == (State.SCHEDULED, [])
        after(mq, minutes=10)
        assert (job.get(0), ran, mq.run(metrics.counts(queue)).failed) == ([1], [1], 0)
