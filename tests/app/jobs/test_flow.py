"""Flows: a parent waits for its children, gets their results, and dies if they do."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

from echomq import (
    EchoMQ,
    FlowJobs,
    State,
    chain,
    chord,
    current_job,
    flow,
    flows,
    group,
    may_fail,
    metrics,
    mint,
    previous,
    results,
)
from echomq.app.client.flow_sending import flow_plan
from echomq.app.jobs.flow_tree import checked_tops
from echomq.app.payload.placeholders import read_children
from echomq.errors import DisconnectedError, InvalidInputError, JobFailed, ResultError, ServerFullError, StateError
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs.flows import OnDeath
from support.apps import burst, state_is
from support.servers import wait_until
from support.subprocesses import Process

SOON = timedelta(seconds=40)


@dataclass
class Page:
    number: int
    at: datetime


def jobs_of(mq: EchoMQ):
    @mq.job(name="page")
    async def page(number: int) -> Page:
        return Page(number, datetime(2026, 1, number, tzinfo=UTC))

    @mq.job(name="bind")
    async def bind(pages: list[Page], title: str = "book") -> str:
        return f"{title}: {[(each.number, each.at.day) for each in pages]}"

    return page, bind


async def test_parent_runs_after_its_children_and_receives_typed_results(mq, working) -> None:
    page, bind = jobs_of(mq)
    sent = await flow(bind.s(results(), title="atlas"), [page.s(3), page.s(1), page.s(2)]).aenqueue()
    assert await sent.job.astate() is State.AWAITING_CHILDREN
    assert len(list(sent)) == 4
    async with working():
        assert await sent.result(SOON) == "atlas: [(3, 3), (1, 1), (2, 2)]"
        assert await sent.children[0].result(SOON) == Page(3, datetime(2026, 1, 3, tzinfo=UTC))


def test_blocking_enqueue_returns_handles_for_parent_and_children(mq) -> None:
    page, bind = jobs_of(mq)
    sent = chord([page.s(1)], bind.s(results())).enqueue()
    assert isinstance(sent, FlowJobs)
    assert sent.job.state() is State.AWAITING_CHILDREN
    assert [job.name for job in sent] == ["bind", "page"]


async def test_sync_jobs_receive_child_results_in_chords_and_chains(mq, working) -> None:
    @mq.job(name="double")
    def double(value: int) -> int:
        return 2 * value

    @mq.job(name="add")
    def add(values: list[int], *, plus: int) -> int:
        return sum(values) + plus

    async with working():
        first = await chord([double.s(1), double.s(2)], add.s(results(), plus=4)).aenqueue()
        assert await first.result(SOON) == 10
        last = chain(double.s(1), double.s(previous()), double.s(previous()), double.s(previous()))
        assert await (await last.aenqueue()).result(SOON) == 16


async def test_a_chain_may_begin_with_a_group_or_a_flow_and_may_itself_be_a_child(mq, working) -> None:
    @mq.job(name="one")
    async def one(value: int = 1) -> int:
        return value

    @mq.job(name="total")
    async def total(values: list[int]) -> int:
        return sum(values)

    inner = chain(group(one.s(), one.s(2)), total.s(results()))
    outer = chain(flow(total.s(results()), [inner, one.s(10)]), one.s(value=previous()))
    async with working():
        sent = await outer.aenqueue()
        assert await sent.result(SOON) == 13
    assert [job.name for job in sent] == ["one", "total", "total", "one", "one", "one"]


@pytest.mark.parametrize("where", ["", "-other"])
async def test_cancelled_child_kills_a_cross_queue_parent_once_its_queue_is_served(
    mq, queue: str, working, where: str
) -> None:
    page, bind = jobs_of(mq)
    sent = await flow(bind.s(results()), [page.options(queue=f"{queue}{where}").s(1), page.s(2)]).aenqueue()
    await sent.children[0].job.acancel("by hand")
    if where:
        async with working(queues=[queue]):
            assert await sent.children[1].result(SOON) == Page(2, datetime(2026, 1, 2, tzinfo=UTC))
        assert await sent.job.astate() is State.AWAITING_CHILDREN
        async with working(queues=[f"{queue}{where}"]):
            await state_is(sent.job, State.DEAD)
    assert await sent.job.astate() is State.DEAD


async def test_parent_receives_results_from_children_in_other_queues(mq, queue, working) -> None:
    page, bind = jobs_of(mq)
    other = f"{queue}-other"
    sent = await flow(bind.s(results()), [page.options(queue=other).s(1), page.s(2)]).aenqueue()
    assert sent.children[0].job.queue == other
    async with working(queues=[queue, other]):
        assert await sent.result(SOON) == "book: [(1, 1), (2, 2)]"


async def test_dead_child_kills_the_parent_unless_marked_may_fail(mq, working) -> None:
    @mq.job(name="fail", max_attempts=1)
    async def fail() -> int:
        raise ValueError("no paper")

    @mq.job(name="ok")
    async def ok() -> int:
        return 5

    @mq.job(name="after")
    async def after(values: list[int | None]) -> str:
        errors = [child.error for child in await current_job().achildren()]
        return f"{values} {[error and 'no paper' in error for error in errors]}"

    async with working():
        dies = await chain(flow(after.s(results()), [fail.s(), ok.s()]), after.s([])).aenqueue()
        with pytest.raises(JobFailed, match="no paper"):
            await dies.result(SOON)
        lives = await flow(after.s(results()), [may_fail(fail.s()), ok.s()]).aenqueue()
        assert await lives.result(SOON) == "[None, 5] [True, None]"


async def test_sync_job_can_read_the_results_of_its_children(mq, working) -> None:
    @mq.job(name="one")
    def one() -> dict[str, int]:
        return {"n": 1}

    @mq.job(name="reader")
    def reader() -> list[object]:
        return [child.result for child in current_job().children()]

    async with working():
        assert await (await flow(reader.s(), [one.s(), one.s()]).aenqueue()).result(SOON) == [{"n": 1}, {"n": 1}]
        assert await (await reader.aenqueue()).result(SOON) == []


async def test_mistyped_or_unstorable_child_result_kills_the_parent_with_the_reason(mq, working) -> None:
    @mq.job(name="text")
    async def text() -> str:
        return "seven"

    @mq.job(name="needs")
    async def needs(value: int) -> int:
        return value

    @mq.job(name="odd")
    async def odd() -> object:
        return object()

    async with working():
        with pytest.raises(JobFailed, match=r"argument 'value' does not fit.*Expected `int`, got `str`"):
            await (await chain(text.s(), needs.s(previous())).aenqueue()).result(SOON)
        with pytest.raises(JobFailed, match=r"child JOB\w+: .*could not be kept"):
            await (await chain(odd.s(), needs.s(previous())).aenqueue()).result(SOON)


async def test_retried_parent_receives_the_same_child_results(mq, working) -> None:
    seen: list[int] = []

    @mq.job(name="one")
    async def one() -> int:
        return 1

    @mq.job(name="flaky", backoff=[0.001])
    async def flaky(value: int) -> int:
        seen.append(value)
        if len(seen) == 1:
            raise ValueError("once")
        return value

    async with working():
        assert await (await chain(one.s(), flaky.s(previous())).aenqueue()).result(SOON) == 1
    assert seen == [1, 1]


PROCESSES = """
import os
from echomq import EchoMQ

mq = EchoMQ(default_queue=os.environ["QUEUE"])

@mq.job(process=True)
def square(value: int) -> int:
    return value * value

@mq.job(process=True)
def total(values: list[int]) -> int:
    return sum(values)
"""


@pytest.mark.slow
def test_process_job_receives_the_results_of_its_children(tmp_path, server, queue, mq) -> None:
    worker = Process(tmp_path, PROCESSES, server, queue)
    try:
        square = mq.job(name="tasks.square")(lambda value: value)
        total = mq.job(name="tasks.total")(lambda values: values)
        assert flow(total.s(results()), [square.s(2), square.s(3)]).enqueue().get(SOON) == 13
    finally:
        worker.close()


async def test_group_returns_one_handle_per_member(mq, working) -> None:
    page, bind = jobs_of(mq)
    async with working():
        sent = await group(page.s(1), flow(bind.s(results()), [page.s(2)]), page.s(3)).aenqueue()
        first, middle, last = await asyncio.gather(*[job.result(SOON) for job in sent])
    assert (first.number, middle, last.number) == (1, "book: [(2, 2)]", 3)
    with pytest.warns(RuntimeWarning):
        assert [job.name for job in group([page.s(4)]).enqueue()] == ["page"]


async def test_flow_is_added_completely_and_once_when_the_connection_is_killed(mq, queue, server, working) -> None:
    """The flow is added again under the same ids: nothing is there twice."""
    page, bind = jobs_of(mq)
    connector = await mq.aconnection()
    adding = asyncio.ensure_future(flow(bind.s(results()), [page.s(1)] * 3).aenqueue())
    await asyncio.sleep(0)
    with server.client() as client:
        client.execute("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
    sent = await adding
    assert connector is await mq.aconnection()
    counts = mq.run(metrics.counts(queue))
    assert counts.pending == 3
    async with working():
        assert await sent.result(SOON) == "book: [(1, 1), (1, 1), (1, 1)]"


def bad(mq: EchoMQ):
    page, bind = jobs_of(mq)
    stranger = EchoMQ("valkey://localhost:1").job(name="page")(page.function)
    deep, whole = page.s(1), flow(bind.s(results()), [page.s(1)])
    for _ in range(99):
        deep = flow(bind.s(results()), [deep])
    assert flow(bind.s([]), [page.s(1)]).on_death is OnDeath.FAIL_PARENT
    return {
        "one call for many": (lambda: flow(bind.s([]), page.s(1)), "must be a list of calls"),
        "no call": (lambda: flow(bind.s([]), [page]), "must consist of calls such as send.s"),
        "a key": (
            lambda: flow(bind.s([]), [page.options(dedup="k").s(1)]),
            "job .page. .* has a deduplication key, .* remove dedup=...",
        ),
        "too deep": (lambda: flow(bind.s([]), [deep]), "^the flow of job .bind. .* 101 levels deep; at most 100"),
        "previous of two": (
            lambda: flow(bind.s(previous()), [page.s(1), page.s(2)]),
            r"^argument .pages. of job .bind. .* is previous\(\), .* there are 2: use results\(\)",
        ),
        "two groups": (lambda: chain(group(page.s(1)), group(page.s(2))), "a group cannot follow a group"),
        "nothing before it": (
            lambda: flow(bind.s([]), [page.s(previous())]).enqueue(),
            r"^argument .number. of job .page. .* is previous\(\), but no job",
        ),
        "alone": (
            lambda: mq.enqueue_many([page.s(previous())]),
            r"^argument .number. of job .page. .* previous\(\), .*: send the job as part of one",
        ),
        "no flow": (lambda: page.enqueue(previous()), r"previous\(\) can be used only in a flow"),
        "inside a value": (lambda: bind.s([previous()]), r"previous\(\) can be used only in a flow"),
        "another app": (
            lambda: flow(bind.s([]), [stranger.s(1)]).enqueue(),
            "^job .page. of queue .default. belongs to another EchoMQ",
        ),
        "another app in a group": (lambda: group(whole, stranger.s(1)).enqueue(), "belongs to another EchoMQ"),
        "nothing before one of a group": (
            lambda: group(whole, page.s(previous())).enqueue(),
            r"^argument .number. .* but no job precedes it",
        ),
        "two many": (lambda: page.s(1, previous()), "too many positional arguments"),
    }


@pytest.mark.table
@pytest.mark.parametrize(
    "case",
    [
        "one call for many", "no call", "a key", "too deep", "previous of two", "two groups", "nothing before it",
        "alone", "no flow",
        "inside a value", "another app", "another app in a group", "nothing before one of a group", "two many",
    ],
)  # fmt: skip
def test_bad_input_is_refused_before_anything_is_sent(mq: EchoMQ, queue: str, case: str) -> None:
    cases = bad(mq)
    assert len(cases) == 14
    call, match = cases[case]
    with pytest.raises((InvalidInputError, TypeError), match=match):
        call()
    assert mq.run(metrics.counts(queue)).pending == 0


@pytest.mark.parametrize("ttl_s", [0, 60, 7 * 86_400])
def test_child_results_expire_with_the_parent_result_and_their_ids_last_a_day(mq, server, ttl_s: int) -> None:
    fetch = mq.job(name="fetch", result_ttl=0)(lambda: "the page")
    store = mq.job(name="store", result_ttl=ttl_s)(lambda pages: len(pages))
    sent = flow(store.s(results()), [fetch.s(), fetch.s()]).enqueue()
    burst(mq)
    ids, row = [child.job.id for child in sent.children], keys(sent.job.queue).job(sent.job.id)
    value = b'"the page"' if ttl_s else b"!expired"
    assert mq.run(flows.children_values(sent.job.queue, sent.job.id)) == dict.fromkeys(ids, value)
    with server.client() as raw:
        if ttl_s:
            assert raw.execute("TTL", f"{row}:processed") == pytest.approx(min(ttl_s, 86_400), abs=50)
        if ttl_s == 60:
            raw.execute("DEL", f"{row}:processed")  # the minute is over
            assert mq.run(flows.children_values(sent.job.queue, sent.job.id)) == dict.fromkeys(ids, b"!expired")
        assert min(raw.execute("TTL", key) for key in raw.execute("KEYS", f"{row}:[dep]*")) > 86_000


@pytest.mark.parametrize("ttl_s", [0, 0.001])
def test_reading_expired_child_results_raises_result_error(mq, ttl_s: float) -> None:
    step = mq.job(name="step", result_ttl=ttl_s)(lambda value=None: 1)
    sent = chain(step.s(), step.s(previous())).enqueue()
    burst(mq)
    wait_until(lambda: b"!expired" in mq.run(flows.children_values(sent.job.queue, sent.job.id)).values())
    with pytest.raises(ResultError, match="expired"):
        mq.run(read_children(sent.job.queue, Claimed(sent.job.id, b"", 1, 0, 0, None), mq.codecs))


def test_resent_flow_raises_server_full_error_only_if_the_first_send_was_lost(mq) -> None:
    step = mq.job(name="step")(lambda: None)
    tops = checked_tops([flow(step.s(), [step.s()])])
    for arrives in (False, True):
        plan = flow_plan(mq.backend, tops, mint())
        first = next(plan)
        if arrives:
            mq.run(first)
        plan.throw(DisconnectedError("flow add: no reply", sent=True))
        look = plan.throw(ServerFullError("OOM", reply="OOM"))
        with pytest.raises(StopIteration if arrives else ServerFullError):
            plan.send(mq.run(look))


def test_removing_a_child_kills_its_parent_and_prevents_its_retry(mq, caplog) -> None:
    step, far = mq.job(name="step")(lambda: None), mq.job(name="far", queue=f"{mq.default_queue}-far")(lambda: None)
    sent, other = flow(step.s(), [far.s()]).enqueue(), step.enqueue()
    other.cancel()
    assert sent.children[0].job.remove()
    with pytest.raises(StateError, match="is a deleted child"):
        sent.job.retry()
    assert mq.inspect.jobs(sent.job.queue, state="dead").retry() == 0
    assert mq.inspect.jobs(sent.job.queue, error="cancelled").retry() == 1
    assert (sent.job.state(), other.state(), "cannot run again" in caplog.text) == (State.DEAD, State.PENDING, True)
