"""`enqueue_many` returns one handle per call, in order, and one failure does not hide the successes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, State, connect, jobs, metrics
from echomq.app.client.sending import BATCH_SIZE, PART_SIZE
from echomq.app.jobs.bulk_send import YIELD_EVERY
from echomq.app.jobs.job_function import Bound
from echomq.errors import ConnectError, EnqueueManyError
from echomq.events import events
from echomq.protocol.replies import Admission
from echomq.protocol.scripts import script
from echomq.telemetry import Added, Step, hub
from support.apps import envelope
from support.servers import Server


@pytest.fixture
def send(mq: EchoMQ):
    @mq.job(name="send")
    def send(to: str, n: int = 0) -> str: ...

    return send


@pytest.mark.parametrize("awaited", [False, True])
def test_enqueue_many_stores_plain_calls_in_order(mq: EchoMQ, queue: str, send, awaited: bool) -> None:
    calls = (send.s("a@b.c", n) for n in range(3))
    sent = asyncio.run(mq.aenqueue_many(calls)) if awaited else mq.enqueue_many(calls)
    assert tuple(job.id for job in sent) == mq.run(jobs.browse(queue, newest_first=False))
    assert [envelope(mq, job)["args"] for job in sent] == [["a@b.c", n] for n in range(3)]
    assert {(job.name, job.queue, job.duplicate) for job in sent} == {("send", queue, False)}


def test_enqueue_many_returns_handles_in_call_order_with_mixed_options(mq: EchoMQ, queue: str, send) -> None:
    when = datetime(2040, 1, 1, tzinfo=UTC)
    other = f"{queue}-other"
    sent = mq.enqueue_many(
        [
            send.after(hours=1).s("later"),
            send.s("now"),
            send.options(queue=other, max_attempts=7).s("elsewhere"),
            send.options(lane="acme").s("lane"),
            send.options(dedup="k").at(when).s("first"),
            send.options(dedup="k").s("second"),
            send.s("last"),
        ]
    )
    assert [job.queue for job in sent] == [queue, queue, other, queue, queue, queue, queue]
    assert [job.state() for job in sent] == [
        *(State.SCHEDULED, State.PENDING, State.PENDING, State.PENDING),
        *(State.SCHEDULED, State.SCHEDULED, State.PENDING),
    ]
    assert [job.duplicate for job in sent] == [False] * 5 + [True, False]
    assert sent[5].id == sent[4].id
    assert envelope(mq, sent[2])["max_attempts"] == 7


def test_enqueue_many_of_an_empty_list_returns_an_empty_list(mq: EchoMQ) -> None:
    assert mq.enqueue_many([]) == []


def test_reused_call_gets_a_new_expiry_on_each_send(mq: EchoMQ, send, monkeypatch) -> None:
    call = send.options(expires=timedelta(hours=1)).s("a")
    one = envelope(mq, mq.enqueue_many([call])[0])["expires_ms"]
    monkeypatch.setattr(mq.backend.server_clock, "now_ms", lambda: one)
    later = mq.enqueue_many([call, call])
    assert [envelope(mq, job)["expires_ms"] for job in later] == [one + 3_600_000] * 2


def test_call_snapshots_its_arguments_when_it_is_created(mq: EchoMQ) -> None:
    @mq.job(name="take")
    def take(names: list[str]) -> None: ...

    names = ["a"]
    call = take.s(names)
    names.append("b")
    assert envelope(mq, mq.enqueue_many([call])[0])["args"] == [["a"]]


def test_enqueue_many_consumes_an_iterator_one_batch_at_a_time(mq: EchoMQ, queue: str, send) -> None:
    waiting: list[int] = []
    count = 2 * BATCH_SIZE + 100

    def calls() -> Iterator[Bound[str]]:
        for n in range(count):
            if n == 2 * BATCH_SIZE:  # the second batch is being sent, so the first is done
                waiting.append(mq.run(metrics.counts(queue)).pending)
            yield send.s("a", n)

    sent = mq.enqueue_many(calls())
    assert waiting[0] >= BATCH_SIZE
    assert tuple(job.id for job in sent) == mq.run(jobs.browse(queue, limit=count + 1, newest_first=False))


@pytest.mark.parametrize("awaited", [False, True])
def test_enqueue_many_error_lists_both_sent_and_failed_jobs(mq: EchoMQ, queue: str, send, awaited: bool) -> None:
    call = send.options(lane="acme").s("refused")
    broken = send.options(queue=f"{queue}-other")
    calls = [send.s("a"), broken.s("b"), call, broken.s("c"), send.s("d")]
    conn = mq.connection()
    conn.execute("SET", f"emq:{{{queue}-other}}:pending", "not a set")
    try:
        with pytest.raises(EnqueueManyError, match="3 of 5 jobs were sent; the first failure was") as caught:
            asyncio.run(mq.aenqueue_many(calls)) if awaited else mq.enqueue_many(calls)
    finally:
        conn.execute("DEL", f"emq:{{{queue}-other}}:pending")
    error = caught.value
    assert sorted(error.errors) == [1, 3]
    assert [job.state() for job in error.jobs] == [
        *(State.PENDING, State.ABSENT, State.PENDING, State.ABSENT, State.PENDING)
    ]
    assert error.sent == [error.jobs[0], error.jobs[2], error.jobs[4]]


def test_error_raised_by_the_iterator_reports_the_jobs_already_sent(mq: EchoMQ, queue: str, send) -> None:
    def calls(n: int) -> Iterator[Bound[str]]:
        for each in range(n):
            yield send.s("a", each)
        yield send.s(5)

    with pytest.raises(InvalidInputError, match="'to'"):
        mq.enqueue_many(calls(3))
    assert mq.run(metrics.counts(queue)).pending == 0
    with pytest.raises(
        EnqueueManyError, match=rf"{BATCH_SIZE:,} of {BATCH_SIZE:,} jobs were sent; iterating over"
    ) as caught:
        mq.enqueue_many(calls(BATCH_SIZE + 1))
    assert isinstance(caught.value.__cause__, InvalidInputError)
    assert len(caught.value.sent) == BATCH_SIZE == mq.run(metrics.counts(queue)).pending


async def test_aenqueue_many_keeps_order_and_error_indexes_across_batches(mq: EchoMQ, queue: str, send) -> None:
    broken, key = send.options(queue=f"{queue}-other"), f"emq:{{{queue}-other}}:pending"
    refused = [PART_SIZE - 1, PART_SIZE, BATCH_SIZE + PART_SIZE]
    calls = [(broken if n in refused else send).s("a", n) for n in range(BATCH_SIZE + PART_SIZE + 2)]
    conn = await mq.aconnection()
    await conn.execute("SET", key, "not a set")
    try:
        with pytest.raises(EnqueueManyError) as caught:
            await mq.aenqueue_many(calls)
    finally:
        await conn.execute("DEL", key)
    assert sorted(caught.value.errors) == refused
    waiting = await mq.arun(jobs.browse(queue, limit=len(calls), newest_first=False))
    assert tuple(job.id for job in caught.value.sent) == waiting
    await mq.aclose()


async def test_invalid_call_prevents_its_whole_batch_from_being_sent(mq: EchoMQ, queue: str, send) -> None:
    with pytest.raises(InvalidInputError, match="'to'"):
        await mq.aenqueue_many(send.s("a" if n < 3 * PART_SIZE else n) for n in range(BATCH_SIZE))
    assert (await mq.arun(metrics.counts(queue))).pending == 0
    await mq.aclose()


def test_colliding_generated_ids_are_regenerated(mq: EchoMQ, queue: str, send, monkeypatch) -> None:
    taken = send.enqueue("taken")
    with monkeypatch.context() as patch:
        patch.setattr("echomq.app.client.sending.minter.mint_many", lambda n: [taken.id] * n)
        sent = mq.enqueue_many([send.s("a"), send.after(hours=1).s("b")])
    assert len({taken.id, *(job.id for job in sent)}) == 3
    assert not any(job.duplicate for job in sent)
    assert [envelope(mq, job)["args"] for job in sent] == [["a"], ["b"]]


def test_enqueue_many_rejects_non_calls_and_calls_of_another_app(mq: EchoMQ, server: Server, queue: str, send) -> None:
    with pytest.raises(InvalidInputError, match=r"takes calls such as send\.s"):
        mq.enqueue_many([send])  # type: ignore[list-item]  # the point of the test
    with pytest.raises(InvalidInputError, match="takes a list of calls"):
        mq.enqueue_many(send.s("a"))
    with pytest.raises(InvalidInputError, match=r"takes a list of calls, as in .*, not None"):
        mq.enqueue_many(None)  # type: ignore[arg-type]  # the point of the test
    with EchoMQ(server.url) as other, pytest.raises(InvalidInputError, match="belongs to a different EchoMQ"):
        other.enqueue_many([send.s("a")])
    with pytest.raises(TypeError, match="missing a required argument: 'to'"):
        send.s()
    assert mq.run(metrics.counts(queue)).pending == 0


@pytest.mark.table
@pytest.mark.parametrize("kind", ["plain", "lane", "time", "key"])
def test_thousand_jobs_are_sent_in_four_script_calls(mq: EchoMQ, send, monkeypatch, kind: str) -> None:
    def shaped(n: int) -> Any:
        if kind == "key":
            return send.options(dedup=f"key {n % 900}", lane="acme" if n % 2 else None)
        return {"plain": send, "lane": send.options(lane=f"tenant {n % 7}"), "time": send.after(hours=1 + n)}[kind]

    sent_calls: list[Any] = []
    connector = mq.connection()
    run_many = connector.run_many
    monkeypatch.setattr(type(connector), "run_many", lambda self, calls: sent_calls.extend(calls) or run_many(calls))
    mq.enqueue_many(shaped(n).s("a", n) for n in range(1_000))
    assert [call.script for call in sent_calls] == [script("enqueue_many" if kind == "plain" else "admit_many")] * 4


@pytest.mark.parametrize("awaited", [False, True])
def test_dedup_key_returns_the_existing_job_until_it_completes(mq: EchoMQ, queue: str, send, awaited: bool) -> None:
    def send_all(*keys: str) -> list[Any]:
        calls = [send.options(dedup=key).s("a") for key in keys]
        return asyncio.run(mq.aenqueue_many(calls)) if awaited else mq.enqueue_many(calls)

    earlier = send.options(dedup="earlier").enqueue("a")
    held, new, twice = send_all("earlier", "new", "new")
    assert [(job.id, job.duplicate) for job in (held, new, twice)] == [
        (earlier.id, True),
        (new.id, False),
        (new.id, True),
    ]
    mq.run(jobs.complete_many(queue, [(job.id, 1) for job in mq.run(jobs.claim_many(queue, 9)).jobs]))
    assert not any(job.duplicate for job in send_all("earlier", "new"))


def test_lanes_take_turns_in_the_order_of_their_first_calls(mq: EchoMQ, queue: str, send) -> None:
    names = ["zeta", 'é "\\ 🙂', "alpha", "keyed", "beta"]
    sent = mq.enqueue_many(send.options(lane=name, dedup="k" if name == "keyed" else None).s("a") for name in names)
    assert [job.id for job in mq.run(jobs.claim_many(queue, 9)).jobs] == [job.id for job in sent]
    assert set(mq.connection().execute("HVALS", f"emq:{{{queue}}}:lanes")) == {name.encode() for name in names}


def test_unreachable_server_raises_connect_error() -> None:
    mq = EchoMQ("valkey://127.0.0.1:1")

    @mq.job(name="send")
    def send() -> None: ...

    with pytest.raises(ConnectError):
        mq.enqueue_many([send.s()])
    with pytest.raises(ConnectError):
        asyncio.run(mq.aenqueue_many([send.s()]))


def test_aenqueue_many_yields_to_the_event_loop_while_encoding(mq: EchoMQ, send) -> None:
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async def both() -> None:
        other = asyncio.ensure_future(others())
        await mq.aenqueue_many(send.s("a", n) for n in range(BATCH_SIZE))
        other.cancel()

    asyncio.run(both())
    assert turns >= BATCH_SIZE // YIELD_EVERY


@pytest.mark.parametrize("awaited", [False, True])
def test_enqueue_many_notifies_observers_and_publishes_an_event_per_job(
    server: Server, queue: str, awaited: bool
) -> None:
    steps: list[Step] = []
    end = hub.observe(steps.append)
    try:
        with EchoMQ(server.url, default_queue=queue, events=True) as mq:

            @mq.job(name="send")
            def send() -> None: ...

            calls = [send.s(), send.after(hours=1).s(), send.options(dedup="k").s(), send.options(dedup="k").s()]
            with connect(server.url) as conn, events(conn, queue) as stream:
                sent = asyncio.run(mq.aenqueue_many(calls)) if awaited else mq.enqueue_many(calls)
                published = [next(iter(stream)) for _ in range(3)]
    finally:
        end()
    observed = [(step.job, step.admission) for step in steps if isinstance(step, Added)]
    verdicts = [Admission.ADMITTED, Admission.SCHEDULED, Admission.ADMITTED, Admission.DUPLICATE]
    assert observed == list(zip([job.id for job in sent], verdicts, strict=True))
    assert [(event.event, event.job) for event in published] == [
        ("enqueued", sent[0].id),
        ("scheduled", sent[1].id),
        ("enqueued", sent[2].id),
    ]
