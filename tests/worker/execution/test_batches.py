"""Which jobs share a call, when it starts, and what becomes of each job when it fails."""

from __future__ import annotations

import asyncio
import threading
import zlib
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from echomq import (
    Depends,
    Discard,
    EchoMQ,
    JobContext,
    Retry,
    Snooze,
    State,
    Worker,
    chain,
    chord,
    current_job,
    current_jobs,
    previous,
    results,
)
from echomq.errors import ResultError
from echomq.runtime import current_token
from echomq.runtime.consumer import abandoned_tasks
from echomq.runtime.consumer.claim_ahead import ClaimAhead
from echomq.worker.execution import batches
from support.apps import burst, state_is
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.hours import hours_from_now
from support.servers import Server
from support.ways_to_run import UnboundProxy

HOUR = 3_600
KINDS = pytest.mark.parametrize("kind", ["plain", "async"])


class Doubler:
    """A batch function that notes its calls. Negative items make it raise, and so does `trouble`."""

    def __init__(self, mq: EchoMQ, kind: str = "plain", **options: Any) -> None:
        self.calls, self.trouble, self.go = list[list[int]](), None, threading.Event()
        self.go.set()

        def answers(numbers: list[int]) -> list[int]:
            if self.trouble or min(numbers) < 0:
                raise self.trouble or KeyError(min(numbers))
            return [2 * each for each in numbers]

        def plain(numbers: list[int], tag: Any = "usual") -> list[int]:
            self.calls.append(list(numbers))
            self.go.wait()
            return answers(numbers)

        async def awaited(numbers: list[int], tag: Any = "usual") -> list[int]:
            self.calls.append(list(numbers))
            await until(self.go.is_set)
            return answers(numbers)

        options = {"name": "double", "queue": mq.own_default_queue, "size": 8, "wait": HOUR} | options
        self.job = mq.batch(**options)(plain if kind == "plain" else awaited)

    def send(self, numbers: Any, *others: Any, **options: Any) -> list[Any]:
        return self.job.mq.enqueue_many(self.job.options(**options).s(each, *others) for each in numbers)

    async def asend(self, numbers: Any, **options: Any) -> list[Any]:
        return await self.job.mq.aenqueue_many(self.job.options(**options).s(each) for each in numbers)


async def held(worker: Any, count: int) -> None:
    """Wait until so many jobs are in the worker's batches."""
    await until(lambda: worker._host.batches._held.total() == count)


@pytest.fixture
def unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """A burst waits for a full batch, however slow the machine."""
    monkeypatch.setattr("echomq.worker.worker.BRIEF_WAIT_S", HOUR)


# Collecting


@KINDS
async def test_batch_starts_when_full_and_stop_runs_the_partial_batch(mq: EchoMQ, working, kind: str) -> None:
    double = Doubler(mq, kind, size=40)
    sent = await double.asend(range(83))
    async with working(concurrency=1, grace=HOUR) as worker:
        assert [await job.result(60) for job in sent[:80]] == [2 * each for each in range(80)]
        await held(worker, 3)
        assert [len(each) for each in double.calls] == [40, 40]
    assert (double.calls[2], await sent[-1].result(0)) == ([80, 81, 82], 164)


async def test_partial_batch_starts_after_its_wait_time(mq: EchoMQ, working) -> None:
    double, loop = Doubler(mq, wait=0.2), asyncio.get_running_loop()
    async with working():
        began = loop.time()
        assert await (await double.job.aenqueue(4)).result(60) == 8
        assert loop.time() - began >= 0.19


@KINDS
async def test_worker_claims_one_batch_ahead_and_batch_calls_take_no_slots(mq: EchoMQ, working, queue, kind) -> None:
    double, ping = Doubler(mq, kind, size=4, calls=2), mq.job(name="ping", queue=f"{queue}-other")(lambda: "pong")
    double.go.clear()
    sent = await double.asend(range(16))
    async with working(concurrency=1) as worker:
        await until(lambda: len(double.calls) == 2)
        await held(worker, 12)
        assert await (await ping.aenqueue()).result(60) == "pong"
        assert (len(double.calls), await sent[12].astate()) == (2, State.PENDING)
        double.go.set()
        assert await sent[-1].result(60) == 30


async def test_batch_keeps_filling_while_all_calls_are_busy(mq: EchoMQ, working) -> None:
    double = Doubler(mq, wait=0)
    double.go.clear()
    async with working() as worker:
        for number in range(4):
            last = await double.job.aenqueue(number)
            await held(worker, number + 1)
            await until(lambda: double.calls)
        double.go.set()
        await last.result(60)
    assert double.calls == [[0], [1, 2, 3]]


class Zipped:
    name, encode, decode = "zip", staticmethod(zlib.compress), staticmethod(zlib.decompress)


@pytest.mark.parametrize("codec", [None, Zipped()])
async def test_jobs_share_a_call_if_their_other_arguments_are_equal(server: Server, queue: str, codec: Any) -> None:
    async with EchoMQ(server.url, default_queue=queue, codec=codec) as mq:
        double = Doubler(mq)
        job = double.job
        calls = [job.s(0), job.s(1, "usual"), job.s(2, tag="usual"), job.s(numbers=3), job.s(4, 1), job.s(5, True)]
        await mq.aenqueue_many([*calls, job.s(6, [1]), job.s(7, [1]), job.options(timeout=HOUR).s(8)])
        serving = asyncio.ensure_future((worker := Worker(mq, grace=HOUR)).serve())
        await held(worker, 9)
        worker.stop()
        await serving
    assert sorted(double.calls) == [[0, 1, 2, 3], [4], [5], [6, 7], [8]]


@pytest.mark.table
@pytest.mark.parametrize("size", [5, 60], ids=["a turn in one claim", "a turn in several claims"])
def test_backlog_across_many_lanes_is_run_in_full_batches_of_one_lane_each(mq: EchoMQ, unhurried, size: int) -> None:
    double = Doubler(mq, size=size, lane_by="tag")
    mq.enqueue_many(double.job.s(lane, lane) for _ in range(2 * size) for lane in range(6))
    burst(mq)
    assert double.calls == [[lane] * size for lane in range(6)] * 2


async def test_partial_batches_start_early_when_worker_can_claim_no_more_jobs(mq: EchoMQ, working) -> None:
    double = Doubler(mq, size=2)
    sent = await mq.aenqueue_many(double.job.s(each, each) for each in range(6))
    async with working():
        assert [await job.result(60) for job in sent[:3]] == [0, 2, 4]


def test_jobs_are_not_batched_in_another_queue_or_in_a_single_slot_drain(mq: EchoMQ, server: Server, queue) -> None:
    double = Doubler(mq)
    sent = double.send([1, 2], queue=f"{queue}-other")
    burst(mq)
    assert [job.get(0) for job in sent] == [2, 4]
    with mq.testing(server.url):
        double.send([3, 4])
        mq.drain_blocking(concurrency=1)
    assert sorted(double.calls) == [[1], [2], [3], [4]]


# Failing


@KINDS
def test_failing_batch_is_halved_until_only_the_bad_item_fails(mq: EchoMQ, kind: str, unhurried) -> None:
    double = Doubler(mq, kind, backoff=HOUR)
    sent = double.send([0, 1, -2, 3, 4, 5, 6, 7])
    burst(mq)
    assert double.calls == [[0, 1, -2, 3, 4, 5, 6, 7], [0, 1, -2, 3], [0, 1], [-2, 3], [-2], [3], [4, 5, 6, 7]]
    bad = sent.pop(2).info()
    assert (bad.state, bad.failures, "KeyError: -2" in bad.error, "in answers" in bad.error) == ("scheduled", 1, 1, 1)
    assert [job.get(0) for job in sent] == [0, 2, 6, 8, 10, 12, 14]


@pytest.mark.table
@KINDS
@pytest.mark.parametrize("error", [SystemExit(3), StopIteration(), asyncio.CancelledError()], ids=repr)
def test_system_exit_stop_iteration_or_cancelled_error_fails_jobs_not_the_worker(
    mq: EchoMQ, kind: str, error: BaseException, unhurried
) -> None:
    double = Doubler(mq, kind, size=2, max_attempts=1)
    double.trouble, sent = error, double.send([1, 2])
    burst(mq)
    assert all(type(error).__name__ in job.info().error for job in sent)


@pytest.mark.parametrize(("error", "failures"), [(Snooze(HOUR), 0), (Retry("busy", after=HOUR), 1)])
def test_snooze_and_retry_apply_to_the_whole_batch_without_halving(
    mq: EchoMQ, error: Exception, failures: int, unhurried
) -> None:
    double = Doubler(mq)
    double.trouble, sent = error, double.send(range(8))
    burst(mq)
    assert (len(double.calls), {(job.state(), job.info().failures) for job in sent}) == (1, {("scheduled", failures)})


@pytest.mark.slow
def test_halving_stops_early_if_all_calls_fail_but_a_job_on_its_last_attempt_runs_alone(mq: EchoMQ, unhurried) -> None:
    double = Doubler(mq, size=64, backoff=HOUR)
    double.trouble = ConnectionError("away")
    sent, (last,) = double.send(range(63)), double.send([63], max_attempts=1)
    burst(mq)
    assert [each for each in double.calls if len(each) == 1] == [[0], [1], [2], [63]]
    assert ({(job.state(), job.info().failures) for job in sent}, last.state()) == ({("scheduled", 1)}, "dead")
    assert len({job.info().error for job in sent[3:]}) == 1  # no traceback has grown with each job


def test_exception_in_result_list_applies_only_to_the_matching_job(mq: EchoMQ, queue: str, unhurried) -> None:
    answers = ["fine", Snooze(HOUR), Discard("no use"), OSError("again")]
    job = mq.batch(name="mixed", queue=queue, size=4, backoff=HOUR)(lambda items: [answers[each] for each in items])
    sent = mq.enqueue_many(map(job.s, range(4)))
    burst(mq)
    assert [each.state() for each in sent] == ["completed", "scheduled", "dead", "scheduled"]
    assert [each.info().failures for each in sent[1::2]] == [0, 1]


@pytest.mark.table
@KINDS
@pytest.mark.parametrize("codec", [None, Zipped()])
@pytest.mark.parametrize("source", ["sent", "previous"])
async def test_failed_batch_is_retried_in_halves_with_unmutated_arguments(server, queue, kind, codec, source) -> None:
    def plain(rows, *, marks):
        assert [job.args[0] for job in current_jobs()] == rows
        marks.append("seen")
        for row in rows:
            row["price"] *= 100
        if any(row["price"] < 0 for row in rows):
            raise ValueError("a negative price")
        return [[row["price"], marks] for row in rows]

    async def awaited(rows, *, marks):
        return plain(rows, marks=marks)

    async with EchoMQ(server.url, default_queue=f"{queue}-other", codec=codec, max_attempts=1) as mq:
        to_cents = mq.batch(name="cents", queue=queue, size=4, wait=HOUR)(plain if kind == "plain" else awaited)
        same = mq.job(name="same")(lambda value: value)
        *good, bad = await mq.aenqueue_many(
            to_cents.s(row, marks=[]) if source == "sent" else chain(same.s(row), to_cents.s(previous(), marks=[]))
            for row in ({"price": price} for price in (5, 5, 5, -1))
        )
        serving = asyncio.ensure_future((worker := Worker(mq)).serve())
        await state_is(bad, State.DEAD)
        worker.stop()
        await serving
        assert [await job.result(0) for job in good] == [[500, ["seen"]]] * 3


def test_job_is_handed_back_if_decoding_fails_during_halving(server, queue, unhurried, caplog) -> None:
    outages = []

    class Remote(Zipped):
        def decode(self, data):
            if outages:
                raise outages.pop()
            return zlib.decompress(data)

    def echo(items):
        if "halves" not in caplog.text:
            outages.extend([OSError("no key service")] * 2)
            raise KeyError
        return items

    with EchoMQ(server.url, default_queue=queue, codec=Remote(), max_attempts=1) as mq:
        sent = mq.enqueue_many(map(mq.batch(name="echo", queue=queue, size=2, wait=HOUR)(echo).s, "ab"))
        burst(mq)
        assert ([job.get(0) for job in sent], caplog.text.count("could not be decoded again")) == (["a", "b"], 2)


@pytest.mark.parametrize("is_batch", [False, True])
def test_callback_gets_original_arguments_after_the_job_mutates_them(mq: EchoMQ, queue: str, is_batch: bool) -> None:
    heard = []
    follows = mq.job(name="follows", queue=f"{queue}-other")(lambda success: heard.append(success["args"]))
    if is_batch:
        job = mq.batch(name="clear", queue=queue, size=1, on_success=follows)(lambda rows: rows[0].clear())
    else:
        job = mq.job(name="clear", on_success=follows)(lambda row: row.clear())
    job.enqueue({"price": 5})
    burst(mq)
    assert heard == [[{"price": 5}]]


def test_halving_logs_each_error_class_once_even_if_the_halves_succeed(mq, queue, unhurried, caplog) -> None:
    @mq.batch(name="upload", queue=queue, size=16, wait=HOUR)
    def upload(items):
        if len(items) > 2:
            raise OSError("too large") if len(items) > 4 else MemoryError("full")

    sent = mq.enqueue_many(map(upload.s, range(16)))
    burst(mq)
    assert [line for line in caplog.messages if "halves" in line] == [
        "a call of upload with 16 items failed, and is repeated in halves: OSError: too large",
        "a call of upload with 4 items failed, and is repeated in halves: MemoryError: full",
    ]
    assert ("in upload" in caplog.text, {job.state() for job in sent}) == (True, {"completed"})


@pytest.mark.table
@pytest.mark.parametrize("items", [[-1] * 64, [-1, -1, -1, 1] * 16], ids=["all die", "three in four die"])
def test_will_retry_method_is_called_at_most_once_per_job_during_halving(mq, unhurried, monkeypatch, items) -> None:
    asked, will_retry = [], JobContext.will_retry
    monkeypatch.setattr(JobContext, "will_retry", lambda job, error: asked.append(job.id) or will_retry(job, error))
    sent = Doubler(mq, "async", size=64, max_attempts=1).send(items)
    burst(mq)
    assert (len(asked), [job.state() == "dead" for job in sent]) == (61, [item < 0 for item in items])


# Return values


class Scalar:
    """Like an array without dimensions."""

    def __iter__(self):
        raise TypeError("iteration over a 0-d array")


@dataclass(slots=True)
class Report:
    failed: Any


def circular() -> Report:
    report = Report([UnboundProxy(), ValueError, pytest])
    report.failed += [report, report.failed]
    return report


WRONG_SHAPES = {
    "type int": 4,
    "type bool": True,
    "type str": "done",
    "type dict": {"a": 1},
    "type set": {0, 1, 2, 3},
    "type Report": circular(),
    "type Scalar": Scalar(),
    "type UnboundProxy": UnboundProxy(),
    "got 4 items and returned 0 results": [],
    "got 4 items and returned 5 results": [1] * 5,
}


@pytest.mark.table
@pytest.mark.parametrize("why", WRONG_SHAPES)
def test_return_value_of_wrong_shape_completes_jobs_without_results(mq, queue, unhurried, caplog, why) -> None:
    seen = []
    store = mq.batch(name="store", queue=queue, size=4, wait=HOUR)(lambda rows: seen.extend(rows) or WRONG_SHAPES[why])
    sent = mq.enqueue_many(map(store.s, range(4)))
    burst(mq)
    assert (seen, caplog.text.count(why)) == ([0, 1, 2, 3], 1)
    for job in sent:
        with pytest.raises(ResultError, match=why):
            job.get(0)


WITH_ERROR = {
    "itself": lambda error: error,
    "dict": lambda error: {"a": 1, "b": error},
    "dict key": lambda error: {error: "b"},
    "dict view": lambda error: dict.fromkeys("abcde", error).values(),
    "set": lambda error: {error},
    "short list": lambda error: [error],
    "long list": lambda error: [1, 1, 1, 1, error],
    "tuple": lambda error: (1, 1, 1, 1, error),
    "generator": lambda error: (error for _ in range(5)),
    "nested": lambda error: {"failed": [("b", {"error": error}), UnboundProxy()]},
    "attribute": lambda error: Report([SimpleNamespace(error=error)]),
}


@pytest.mark.table
@KINDS
@pytest.mark.parametrize("mode", ["worker", "eager"])
@pytest.mark.parametrize("shape", WITH_ERROR)
def test_return_value_of_wrong_shape_with_an_exception_fails_the_call(mq, queue, unhurried, shape, mode, kind) -> None:
    def plain(rows):
        return WITH_ERROR[shape](ConnectionError("away")) if 0 in rows else rows

    async def awaited(rows):
        return plain(rows)

    store = mq.batch(name="store", queue=queue, size=4, wait=HOUR, max_attempts=1)(
        plain if kind == "plain" else awaited
    )
    with mq.eager() if mode == "eager" else nullcontext():
        failed, *others = mq.enqueue_many(map(store.s, range(4)))
        if mode == "worker":
            burst(mq)
        assert (failed.state(), [job.get(0) for job in others]) == ("dead", [1, 2, 3])
        assert "ConnectionError: away" in failed.info().error


@pytest.mark.parametrize(("shape", "retried"), [("itself", 4), ("dict", 1)])
def test_returned_retry_applies_to_the_whole_call_unless_it_is_inside_a_value(mq, queue, unhurried, shape, retried):
    @mq.batch(name="store", queue=queue, size=4, wait=HOUR, backoff=HOUR)
    def store(rows):
        return WITH_ERROR[shape](Retry("away", seconds=HOUR)) if 0 in rows else rows

    sent = mq.enqueue_many(map(store.s, range(4)))
    burst(mq)
    assert [job.state() for job in sent] == ["scheduled"] * retried + ["completed"] * (4 - retried)


def test_returned_exception_that_is_iterable_is_not_taken_for_the_results(mq, queue) -> None:
    class MessagesError(Exception):
        def __iter__(self):
            return iter(self.args)

    job = mq.batch(name="check", queue=queue, size=1, max_attempts=1)(lambda rows: MessagesError("bad")).enqueue(1)
    burst(mq)
    assert job.state() == "dead"


def test_short_result_list_halves_the_batch_until_the_dropped_item_fails(mq, queue, unhurried, caplog) -> None:
    keep = mq.batch(name="keep", queue=queue, size=4, wait=HOUR, max_attempts=1)(lambda rows: [*filter(None, rows)])
    dropped, *kept = mq.enqueue_many(map(keep.s, range(4)))
    burst(mq)
    assert (dropped.state(), [job.get(0) for job in kept]) == ("dead", [1, 2, 3])
    assert "halves: ValueError: job 'keep' got 4 items and returned 3 results" in caplog.text


# Timeouts


@pytest.fixture
def time_is_up(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bool]]:
    """A call times out only when it has appended to this list."""
    hung, wait = list[bool](), asyncio.wait

    async def wait_for_a_hang(tasks: Any, timeout: float | None = None, **more: Any) -> Any:
        if timeout != HOUR:
            return await wait(tasks, timeout=timeout, **more)
        await until(lambda: tasks[0].done() or (hung and hung.pop()))
        return None

    monkeypatch.setattr(asyncio, "wait", wait_for_a_hang)
    return hung


@pytest.mark.parametrize("kind", ["plain", "async", "stubborn"])
async def test_batch_timeout_fails_only_the_hanging_item(
    mq: EchoMQ, queue, working, kind, time_is_up, monkeypatch
) -> None:
    monkeypatch.setattr(abandoned_tasks, "UNWIND_S", 0.01)
    over = threading.Event()

    def plain(items: list[str]) -> list[str]:
        assert current_jobs()[0].deadline is not None
        if "hangs" in items:
            time_is_up.append(True)
            over.wait()
        return items

    async def awaited(items: list[str]) -> list[str]:
        if "hangs" in items:
            time_is_up.append(True)
            try:
                await until(over.is_set)
            except asyncio.CancelledError:
                if kind != "stubborn":
                    raise
                await until(over.is_set)
        return items

    options = {"name": "echo", "queue": queue, "size": 4, "wait": HOUR, "timeout": HOUR, "max_attempts": 1}
    echo = mq.batch(**options)(plain if kind == "plain" else awaited)
    sent = await mq.aenqueue_many(map(echo.s, ["a", "hangs", "b", "c"]))
    async with working():
        assert [await sent[each].result(60) for each in (0, 2, 3)] == ["a", "b", "c"]
        await state_is(sent[1], State.DEAD)
        over.set()
    assert "TimeoutError: not done after 3600000 ms" in (await sent[1].ainfo()).error


async def test_too_many_timed_out_calls_make_the_worker_stuck(mq: EchoMQ, queue, working, time_is_up, monkeypatch):
    monkeypatch.setattr(batches, "MAX_TIMED_OUT", 2)
    over = threading.Event()

    @mq.batch(name="hangs", queue=queue, size=1, timeout=HOUR, max_attempts=1)
    def hangs(items: list[bool]) -> None:
        if items[0]:
            time_is_up.append(True)
            over.wait()

    async def is_stuck() -> bool:
        return [(each.stuck, each.timed_out) for each in await mq.inspect.aworkers(queue)] == [(True, 2)]

    await mq.aenqueue_many([hangs.s(True), hangs.s(True)])
    async with working(queues=[queue]) as worker:
        await until(is_stuck)
        job = await hangs.aenqueue(False)
        await worker.consumers[0].beat()
        assert await job.astate() is State.PENDING
        over.set()
        await state_is(job, State.COMPLETED)


@KINDS
async def test_call_returning_after_its_timeout_rolls_back_its_dependency(
    mq, queue, working, kind, time_is_up, monkeypatch
):
    monkeypatch.setattr(abandoned_tasks, "UNWIND_S", 0.01)
    over, ends = threading.Event(), []

    def transaction():
        try:
            yield (rows := [])
        except TimeoutError:
            ends.append(("rollback", rows))
            raise
        ends.append(("commit", rows))

    def write(rows):
        rows += [(*job.args, job.cancelled, current_token().check()) for job in current_jobs()]

    def plain(items, rows=Depends(transaction)):
        if len(items) > 1:
            time_is_up.append(True)
            over.wait()
        write(rows)

    async def stubborn(items, rows=Depends(transaction)):
        if len(items) > 1:
            time_is_up.append(True)
            with suppress(asyncio.CancelledError):
                await until(over.is_set)
            await until(over.is_set)
        write(rows)

    store = mq.batch(name="store", queue=queue, size=2, wait=HOUR, timeout=HOUR)(plain if kind == "plain" else stubborn)
    sent = await mq.aenqueue_many(map(store.s, "ab"))
    async with working():
        await state_is(sent[1], State.COMPLETED)
        over.set()
        await until(lambda: len(ends) == 3)
    assert ends == [
        ("commit", [("a", False, False)]),
        ("commit", [("b", False, False)]),
        ("rollback", [("a", True, True), ("b", True, True)]),
    ]


@pytest.mark.parametrize(("limit", "expected"), [(2, [8, 4, 1]), (4, [8, 4, 2, 1])])
async def test_halving_stops_after_too_many_timeouts_and_fails_only_one_job(
    mq, queue, working, time_is_up, monkeypatch, limit, expected
):
    monkeypatch.setattr(batches, "MAX_TIMED_OUT", limit)
    over, sizes = threading.Event(), []

    @mq.batch(name="hangs", queue=queue, size=8, wait=HOUR, timeout=HOUR, max_attempts=1)
    def hangs(items):
        sizes.append(len(items))
        time_is_up.append(True)
        over.wait()

    first, *others = await mq.aenqueue_many(map(hangs.s, range(16)))
    try:
        async with working():
            await state_is(first, State.DEAD)
            for job in others:
                await state_is(job, State.PENDING)
    finally:
        over.set()
    assert (sizes, {(await job.ainfo()).failures for job in others}) == (expected, {0})


# With other features


@KINDS
def test_dependencies_run_per_call_and_middleware_per_job(server: Server, queue: str, kind: str, unhurried) -> None:
    heard: list[object] = []

    class Hooks:
        def before(self, job: Any) -> None:
            heard.append(("before", *current_job().args))

        async def after(self, job: Any, result: Any) -> None:
            heard.append(("after", result))

        async def error(self, job: Any, error: BaseException) -> None:
            heard.append(("error", *job.args))

    def transaction() -> Iterator[list[int]]:
        try:
            yield (rows := [])
        except KeyError:
            heard.append(("rollback", len(current_jobs())))
            raise
        heard.append(("commit", rows))

    def plain(numbers: list[int], rows: list[int] = Depends(transaction)) -> list[int]:
        rows += [{1: 1}[each] for each in numbers]
        return numbers

    async def awaited(numbers: list[int], rows: list[int] = Depends(transaction)) -> list[int]:
        return plain(numbers, rows)

    with EchoMQ(server.url, middleware=[Hooks()], max_attempts=1) as mq:
        store = mq.batch(name="store", queue=queue, size=2, wait=HOUR)(plain if kind == "plain" else awaited)
        mq.enqueue_many([store.s(1), store.s(2)])
        burst(mq)
    of_jobs = [("before", 1), ("before", 2), ("after", 1), ("error", 2)]
    assert sorted(heard, key=str) == sorted([*of_jobs, ("rollback", 2), ("commit", [1]), ("rollback", 1)], key=str)


async def test_batch_jobs_work_as_chord_children_and_chain_links(mq: EchoMQ, queue: str, working) -> None:
    double, same = Doubler(mq, size=3), mq.job(name="same", queue=f"{queue}-other")(lambda value: value)
    firsts = [chain(same.s(each), double.job.s(previous())) for each in (1, 2)]
    total = await chord([*firsts, double.job.s(3)], same.s(results())).aenqueue()
    async with working(grace=HOUR) as worker:
        assert await total.result(60) == [2, 4, 6]
        await mq.aenqueue_many(chain(same.s(tag), double.job.s(7, previous())) for tag in "ab")
        await held(worker, 2)
    assert sorted(map(sorted, double.calls)) == [[1, 2, 3], [7], [7]]


async def test_lane_limit_caps_batch_size_and_ordered_lane_runs_items_singly(mq: EchoMQ, working, queue) -> None:
    limited = Doubler(mq, wait=0.01, lane_by="tag", lane_limit=3)
    ordered = Doubler(mq, wait=0.01, name="ordered", lane="in order", lane_ordered=True)
    sent = await mq.aenqueue_many(limited.job.s(each, "ab"[each % 2]) for each in range(12))
    sent += await ordered.asend(range(4))
    async with working():
        for job in sent:
            await job.result(60)
    assert all(len(call) <= 3 and len({each % 2 for each in call}) == 1 for call in limited.calls)
    assert ordered.calls == [[0], [1], [2], [3]]


@pytest.mark.parametrize("option", ["expires", "during"])
async def test_job_that_expires_or_leaves_its_hours_while_batch_fills_is_not_run(
    mq: EchoMQ, working, monkeypatch, option
) -> None:
    double = Doubler(mq, size=2)
    (late,) = await double.asend([1], **{option: HOUR if option == "expires" else hours_from_now(-1, 1)})
    start_ms, ahead_ms = Worker._start_ms, 0
    monkeypatch.setattr(Worker, "_start_ms", lambda worker, queue: start_ms(worker, queue) + ahead_ms)
    async with working() as worker:
        await held(worker, 1)
        ahead_ms = 2_000 * HOUR
        assert await (await double.job.aenqueue(2)).result(60) == 4
        await state_is(late, State.DEAD if option == "expires" else State.SCHEDULED)
    info = await late.ainfo()
    assert (info.error or info.why).startswith("expired" if option == "expires" else "it is outside its hours")
    assert double.calls == [[2]]


@KINDS
async def test_cancelling_a_job_removes_it_from_its_batch_but_does_not_interrupt_the_call(
    mq: EchoMQ, working, kind: str
) -> None:
    double = Doubler(mq, kind, size=2)
    double.go.clear()
    async with working() as worker:
        waits = await double.job.aenqueue(1)
        await held(worker, 1)
        await waits.acancel()
        await held(worker, 0)
        called, stays = await double.asend([2, 3])
        await until(lambda: double.calls)
        await called.acancel()
        await state_is(called, State.DEAD)
        double.go.set()
        assert await stays.result(60) == 6
    assert (double.calls, await waits.astate()) == ([[2, 3]], State.DEAD)


async def test_async_call_is_cancelled_once_all_its_jobs_are_cancelled(mq: EchoMQ, working) -> None:
    double = Doubler(mq, "async", size=2)
    double.go.clear()
    async with working(grace=0):
        first, second = await double.asend([1, 2]), await double.asend([3, 4])
        await until(lambda: double.calls)
        for job in first:
            await job.acancel()
        await until(lambda: len(double.calls) == 2)
    assert [(await job.ainfo()).failures for job in second] == [0, 0]
    assert [await job.astate() for job in first + second] == [State.DEAD] * 2 + [State.PENDING] * 2


@KINDS
async def test_callbacks_in_a_batch_queue_respect_worker_concurrency(mq: EchoMQ, working, queue, kind: str) -> None:
    begun, go = list[int](), threading.Event()

    def plain(success: Any) -> None:
        begun.append(success["result"])
        go.wait()

    async def awaited(success: Any) -> None:
        begun.append(success["result"])
        await until(go.is_set)

    follows = mq.job(name="follows", queue=f"{queue}-other")(plain if kind == "plain" else awaited)
    await Doubler(mq, on_success=follows.options(queue=queue)).asend(range(8))
    async with working(concurrency=2) as worker:
        await until(lambda: begun)
        consumer = worker._consumer_of[queue]
        await until(lambda: consumer.tally.claimed == 16 and len(begun) >= 2)
        await consumer.beat()
        assert len(begun) == 2
        assert await (await mq.job(name="ping", queue=f"{queue}-other")(lambda: 1).aenqueue()).result(60) == 1
        go.set()
        await until(lambda: len(begun) == 8)


async def test_max_jobs_counts_batch_items_not_calls(mq: EchoMQ) -> None:
    double = Doubler(mq)
    sent = await double.asend(range(30))
    await (worker := Worker(mq, max_jobs=11)).serve()
    assert ([len(each) for each in double.calls], await sent[11].astate()) == ([8, 3], State.PENDING)
    assert worker.worn == "the worker has reached its max_jobs limit"


@pytest.mark.parametrize("batch_is_first", [True, False])
async def test_strict_queue_order_applies_between_a_batch_queue_and_an_ordinary_queue(
    mq: EchoMQ, working, queue: str, batch_is_first
) -> None:
    double, queues = Doubler(mq, size=2), [queue, f"{queue}-other"]
    double.go.clear()
    plain = mq.job(name="plain", queue=queues[1])(lambda: double.go.wait())
    items, others = await double.asend(range(20)), await mq.aenqueue_many(plain.s() for _ in range(20))
    first, later = (items, others) if batch_is_first else (others, items)
    async with working(queues=queues if batch_is_first else queues[::-1], order="strict", concurrency=4) as worker:
        await state_is(first[3], State.ACTIVE)
        await until(lambda: all(each._task for each in worker.consumers))
        await asyncio.gather(*(each.beat() for each in worker.consumers))
        assert await later[0].astate() is State.PENDING
        double.go.set()
        await later[-1].result(60)


@pytest.mark.repeated
async def test_batch_runs_chord_children_and_isolates_a_bad_item_on_a_cluster(
    cluster: ClusterServers, queue: str
) -> None:
    async with EchoMQ(cluster.url, default_queue=queue, max_attempts=1) as mq:
        double, same = (
            Doubler(mq, size=4, lane_by="tag"),
            mq.job(name="same", queue=f"{queue}-other")(lambda value: value),
        )
        (bad,) = await double.asend([-1])
        total = await chord([double.job.s(each) for each in range(3)], same.s(results())).aenqueue()
        serving = asyncio.ensure_future((worker := Worker(mq)).serve())
        assert await total.result(60) == [0, 2, 4]
        await state_is(bad, State.DEAD)
        worker.stop()
        await serving


@pytest.mark.table
@pytest.mark.parametrize("lane", [None, "acme"])
def test_batch_fills_although_its_large_jobs_take_several_claims(mq: EchoMQ, lane: str | None) -> None:
    sizes = list[int]()

    @mq.batch(name="classify", queue=mq.own_default_queue, size=12, wait=0)
    async def classify(images: list[str]) -> None:
        sizes.append(len(images))

    for _ in range(15):
        classify.options(lane=lane).enqueue("x" * 900_000)
    burst(mq)
    assert sizes == [12, 3]


def test_stop_hands_back_the_large_jobs_that_wait_for_the_rest_of_their_claim(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes, held, start_jobs = list[int](), list[int](), ClaimAhead.start_jobs

    @mq.batch(name="classify", queue=mq.own_default_queue, size=12, wait=0)
    async def classify(images: list[str]) -> None:
        sizes.append(len(images))

    def stop_at_the_first_wait(self: ClaimAhead) -> None:
        start_jobs(self)
        if self._slots.unstarted and not held:
            held.append(len(self._slots.unstarted))
            worker.consumers[0].internal_begin_stop(60_000)
            worker.stop()

    sent = [classify.enqueue("x" * 900_000) for _ in range(12)]
    with monkeypatch.context() as patch:
        patch.setattr(ClaimAhead, "start_jobs", stop_at_the_first_wait)
        (worker := Worker(mq)).run()
    assert (held, sizes, {job.state() for job in sent}) == ([5], [], {State.PENDING})
    burst(mq)
    assert sizes == [12]


@pytest.mark.slow
async def test_batch_of_a_chord_s_large_children_fills_on_a_cluster(cluster: ClusterServers, queue: str) -> None:
    async with EchoMQ(cluster.url, default_queue=queue) as mq:

        @mq.batch(name="classify", queue=queue, size=12, wait=0)
        async def classify(images: list[str]) -> list[int]:
            return [len(images)] * len(images)

        same = mq.job(name="same", queue=f"{queue}-other")(lambda value: value)
        total = await chord([classify.s("x" * 900_000) for _ in range(12)], same.s(results())).aenqueue()
        serving = asyncio.ensure_future((worker := Worker(mq)).serve())
        assert await total.result(60) == [12] * 12
        worker.stop()
        await serving
