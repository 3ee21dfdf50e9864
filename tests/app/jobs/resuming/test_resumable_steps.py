"""Steps and cursors: what is recorded is skipped by name, and every run sees the same value."""

from __future__ import annotations

import asyncio
import base64
import logging
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import TypeVar
from uuid import UUID, uuid4

import pytest

from echomq import EchoMQ, Job, Signal, Snooze, State, admin, current_job
from echomq.errors import BlockingCallWarning
from echomq.protocol.limits import MAX_MEMO_NAMES, MAX_STEP_NAME
from support.apps import burst
from support.resuming import after, death, entries, row
from support.servers import Server

T = TypeVar("T")


@dataclass
class Receipt:
    day: date


def receipt(day: int) -> Receipt:
    return Receipt(date(2030, 1, day))


class Printer:
    def __call__(self) -> date:
        return date(2030, 1, 3)

    def method(self) -> tuple[int, ...]:
        return (1, 2)


def test_a_recorded_step_is_skipped_and_every_run_gets_the_restored_value(mq: EchoMQ) -> None:
    called, seen = list[int](), list[object]()

    @mq.job(name="work", backoff=0)
    def work() -> None:
        job = current_job()
        job.step("once", called.append, job.attempt)
        seen.append(
            [
                job.step("typed", receipt, job.attempt),
                job.step("partial", partial(receipt, day=2)),
                job.step("object", Printer()),
                job.step("method", Printer().method),
                job.step("class", Receipt, date(2030, 1, 4)),
                job.step("untyped", lambda name: (name, 1), name="keyword"),
            ]
        )
        if job.attempt == 1:
            raise OSError

    job = work.enqueue()
    burst(mq)
    assert (job.state(), called) == (State.COMPLETED, [1])
    assert seen == 2 * [[receipt(1), receipt(2), date(2030, 1, 3), (1, 2), receipt(4), ["keyword", 1]]]


def same(value: T) -> T:
    return value


def test_uuids_times_and_handles_from_steps_are_restored_without_annotations(mq: EchoMQ) -> None:
    seen, sent = list[list[object]](), list[int]()

    @mq.job(name="send")
    def send(number: int) -> date:
        sent.append(number)
        return date(2030, 1, number)

    @mq.job(name="work")
    def work() -> None:
        job = current_job()
        seen.append(
            [
                job.step("id", uuid4),
                job.step("now", datetime.now, UTC),
                job.step("day", lambda: date.min),
                job.step("span", same, timedelta(days=1)),
                job.step("price", lambda: Decimal("1.50")),
                job.step("handle", send.enqueue, 1),
                job.step("lambda", lambda: send.enqueue(2)),
            ]
        )
        job.sleep("nap", 0)

    job = work.enqueue()
    burst(mq)
    first, second = seen
    assert (job.state(), sorted(sent), first) == (State.COMPLETED, [1, 2], second)
    assert [type(each) for each in second] == [UUID, datetime, date, timedelta, Decimal, Job, Job]
    assert second[-1].get(0) == date(2030, 1, 2)  # type: ignore[attr-defined]


def test_step_with_an_unstorable_return_type_is_rejected_before_it_runs(mq: EchoMQ) -> None:
    called = list[object]()

    def connect() -> list[Printer]:
        called.append(1)
        return [Printer()]

    @mq.job(name="work")
    def work(many: bool) -> None:
        if many:
            current_job().step("b", mq.enqueue_many, map(called.append, [1]))  # type: ignore[arg-type]
        current_job().step("b", connect)

    jobs = [work.enqueue(many=False), work.enqueue(many=True)]
    burst(mq)
    assert called == []
    assert all("step 'b' has not run, since what it returns cannot be kept: list[" in death(job) for job in jobs)


@pytest.mark.parametrize(
    ("start", "saved"), [((date.min, 0), (date.max, 7)), (("", None), ("a", 1)), ((), (1, 2)), (None, UUID(int=7))]
)
def test_a_cursor_may_be_a_tuple_or_start_with_none(mq: EchoMQ, start: object, saved: object) -> None:
    seen = list[object]()

    @mq.job(name="work")
    def work() -> None:
        done = current_job().cursor("rows", start)
        seen.append(done.value)
        done.save(saved)
        current_job().sleep("nap", 0)

    work.enqueue()
    burst(mq)
    assert seen == [start, saved]


def mistyped() -> int:
    return "7"  # type: ignore[return-value]


async def awaitable() -> None:
    pass


@pytest.mark.table
@pytest.mark.parametrize(
    ("name", "function", "reason"),
    [
        ("b", lambda: receipt(1), "the value of step 'b' cannot be kept, Receipt: "),
        ("b", mistyped, "the value of step 'b' does not fit the annotation"),
        ("b", lambda: "x" * 2**20, "at most 1,048,576 are allowed (max_payload)"),
        ("b", awaitable, "step 'b' got a coroutine function: write await job.astep(...)"),
        ("b", 7, "step 'b' needs a function, not int"),
        ("a", int, "step 'a' is used twice in one run: give each its own name, as in f'a:{n}'"),
        ("", int, "the name of a step must be a non-empty string of printable characters, not ''"),
        ("n" * (MAX_STEP_NAME + 1), int, "has 201 characters; at most 200 are allowed"),
    ],
)
def test_invalid_step_makes_the_job_dead_immediately_and_keeps_earlier_records(mq, name, function, reason) -> None:
    @mq.job(name="work", backoff=0)
    def work() -> None:
        job = current_job()
        job.step("a", int)
        job.cursor("a", 0).save(1)  # another kind
        with suppress(BaseException):
            job.step(name, function)

    job = work.enqueue()
    burst(mq)
    assert reason in death(job)
    assert entries(job) == {"step:a", "cursor:a"}


def test_after_a_deploy_new_steps_run_and_a_changed_step_type_fails_the_attempt(mq: EchoMQ) -> None:
    ran, code = list[str](), ["a", "b", "gone"]

    def other_type() -> date:
        raise AssertionError

    @mq.job(name="work", backoff=100)
    def work() -> None:
        for name in code:
            current_job().step(name, ran.append, name)
        if "new" in code:
            try:
                current_job().step("gone", other_type)
            except Exception:  # noqa: BLE001
                ran.append("taken for the step's own failure")
        raise Snooze(hours=1)

    job = work.enqueue()
    burst(mq)
    code[:] = "b", "new", "a"
    after(mq, hours=1)
    info = job.info()
    assert (ran, info.state, info.failures) == (["a", "b", "gone", "new"], State.SCHEDULED, 1)
    assert (info.error or "").startswith("SerializationError: the value of step 'gone' does not fit the annotation")


def test_failed_step_can_be_called_again_and_skips_its_completed_inner_steps(mq: EchoMQ) -> None:
    ran = list[str]()

    def flaky() -> int:
        current_job().step("inner", ran.append, "inner")
        done = current_job().cursor("tries", 0)
        done.save(done.value + 1)
        return 6 // (done.value - 1)

    @mq.job(name="work")
    def work() -> int:
        with suppress(ZeroDivisionError):
            current_job().step("flaky", flaky)
        return current_job().step("flaky", flaky)

    job = work.enqueue()
    burst(mq)
    assert (job.get(0), ran) == (6, ["inner"])


def test_a_failure_that_is_caught_outside_its_step_gets_a_warning_at_the_next_wait(mq: EchoMQ, caplog) -> None:
    @mq.job(name="work")
    def work() -> None:
        with suppress(ValueError):
            current_job().step("parse", int, "x")
        current_job().sleep("nap", 5)

    work.enqueue()
    with caplog.at_level(logging.WARNING):
        burst(mq)
    assert (
        "step 'parse' raised an exception and was not recorded, so it will run again after sleep 'nap'" in caplog.text
    )


def test_steps_may_overlap_and_nest(mq: EchoMQ) -> None:
    ran, both = list[str](), asyncio.Barrier(2)

    async def inner(name: str) -> str:
        await both.wait()
        ran.append(name)
        return name

    async def outer() -> list[str]:
        return list(await asyncio.gather(*(current_job().astep(name, inner, name) for name in "ab")))

    @mq.job(name="work", backoff=0)
    async def work() -> list[str]:
        names = await current_job().astep("outer", outer)
        assert current_job().attempt == 2
        return names

    job = work.enqueue()
    burst(mq)
    assert (job.get(0), sorted(ran)) == (["a", "b"], ["a", "b"])


def test_cursor_keeps_its_initial_type_and_resumes_after_a_failure(mq: EchoMQ) -> None:
    days = list[int]()

    @mq.job(name="work", backoff=0)
    async def work() -> object:
        job = current_job()
        done, token = await job.acursor("days", date(2030, 1, 1)), await job.acursor("token", None)
        while done.value.day < 5:
            days.append(done.value.day)
            assert (done.value.day, job.attempt) != (3, 1)
            await done.asave(done.value.replace(day=done.value.day + 1))
            await token.asave({"page": done.value.day})  # type: ignore[arg-type]
        return token.value

    job = work.enqueue()
    burst(mq)
    assert (days, job.get(0)) == ([1, 2, 3, 3, 4], {"page": 5})


@pytest.mark.slow
def test_exceeding_the_step_limit_kills_the_job_and_a_retry_repeats_no_step(mq: EchoMQ) -> None:
    ran, seen = list[int](), list[list[str]]()

    def note(n: int) -> str:
        ran.append(n)
        return str(n) * (100_000 if n < 5 else 1)

    @mq.job(name="work")
    def work() -> None:
        seen.append([current_job().step(f"n:{n}", note, n) for n in range(MAX_MEMO_NAMES)])
        current_job().step("more", note, -1)

    job = work.enqueue()
    burst(mq)
    assert (
        "step 'more' is over the limit of 1,000 names: loop with a cursor, and wait between the rounds with"
        in death(job)
    )
    job.retry()
    burst(mq)
    assert (ran, seen[0]) == (list(range(MAX_MEMO_NAMES)), seen[1])


def test_recorded_values_are_limited_to_four_times_max_payload(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue, max_payload=100) as mq:

        @mq.job(name="work")
        def work() -> None:
            done = current_job().cursor("c", "")
            for _ in range(9):
                done.save("x" * 98)  # it counts once
            for name in "abcd":
                current_job().step(name, str, "x" * 98)

        job = work.enqueue()
        burst(mq)
        assert "step 'd' takes the job's values over 400 bytes" in death(job)
        assert entries(job) == {"cursor:c", "step:a", "step:b", "step:c"}


class Base64:
    name = "base64"
    encode = staticmethod(base64.b64encode)
    decode = staticmethod(base64.b64decode)


def test_eager_mode_enforces_the_value_size_limit_and_lists_the_steps(server: Server) -> None:
    with EchoMQ(server.url, max_payload=1_024) as mq:

        @mq.job(name="work")
        def work() -> None:
            done = current_job().cursor("c", "")
            for n in range(5):
                done.save("x" * 900)  # in the place of the last
                current_job().step(f"s{n}", lambda: "x" * 900)

        with mq.eager():
            info = work.enqueue().info()
    assert "step 's3' takes the job's values over 4,096 bytes" in (info.error or "")
    assert [each.name for each in info.steps or ()] == ["s0", "s1", "s2", "c"]


def test_codec_encodes_step_cursor_and_signal_values_but_not_their_names(server: Server, queue: str) -> None:
    word = Signal("word", str)
    with EchoMQ(server.url, default_queue=queue, codec=Base64()) as mq:

        @mq.job(name="work")
        def work() -> list[str | None]:
            job = current_job()
            done = job.cursor("c", "")
            done.save("secret")
            values = [job.step("s", str, "secret"), done.value, job.receive(word, timeout=5)]
            job.sleep("nap", hours=1)
            return values

        job = work.enqueue()
        job.signal(word, "secret")
        burst(mq)
        assert entries(job) == {"cursor:c", "step:s", "signal:word"}
        assert not [value for value in row(job).values() if b"secret" in value]
        after(mq, hours=1)
        assert job.get(0) == 3 * ["secret"]


def test_changing_the_job_arguments_discards_recorded_steps(mq: EchoMQ) -> None:
    seen = list[int]()

    @mq.job(name="work")
    def work(number: int) -> None:
        seen.append(current_job().step("s", int, number))
        raise Snooze(hours=1)

    job = work.enqueue(1)
    burst(mq)
    mq.run(admin.update_data(job.queue, job.id, work.s(2).payload))
    after(mq, hours=1)
    assert seen == [1, 2]


def test_after_a_cancel_request_no_new_step_starts(mq: EchoMQ) -> None:
    ran = list[str]()

    @mq.job(name="work")
    def work() -> None:
        job = current_job()
        try:
            job.step("cancel", lambda: work.handle(job.id).cancel("no more").value)
            job.step("next", ran.append, "next")
        finally:
            job.step("close", ran.append, "close")

    job: Job[None] = work.enqueue()
    burst(mq)
    assert (ran, job.info().error, entries(job)) == ([], "cancelled: no more", {"step:cancel"})


def test_blocking_step_in_an_async_job_emits_blocking_call_warning(mq: EchoMQ) -> None:
    @mq.job(name="work")
    async def work() -> None:
        with pytest.warns(BlockingCallWarning, match=r"await astep\(\) instead"):
            current_job().step("s", int)

    job = work.enqueue()
    burst(mq)
    assert job.state() is State.COMPLETED
