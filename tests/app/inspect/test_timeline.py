"""A job's timeline, the step that it failed in, and what counts as an attempt."""

from __future__ import annotations

import asyncio
import math
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from echomq import Discard, EchoMQ, Signal, Snooze, SpanInfo, Worker, current_job, flow
from echomq.app.inspect.timeline_axis import Axis
from echomq.protocol.keys import keys
from support.apps import burst
from support.resuming import row, stop_now
from support.resuming_order import BILL, waiting_order
from support.servers import wait_until

PAID = Signal("paid", str)


def story(job):
    """The timeline in short. A wait in the queue is left out, since one of under a millisecond has no span."""
    spans = [each for each in job.info().timeline if each.kind != "queued"]
    return [each.name + "!" * bool(each.error) + "..." * each.ongoing for each in spans]


def refuse(why="no"):
    raise ConnectionError(why)


def test_timeline_lists_runs_steps_and_waits_in_order(mq):
    refusals = ["no"]

    @mq.job(name="order", backoff=[3_600], keep_info=True)
    def order() -> None:
        job = current_job()
        job.step("reserve", int)
        job.sleep("cool off", days=1)
        for customer in ("initech", "globex"):
            job.step(
                f"charge:{customer}", lambda c: refuse(refusals.pop()) if refusals and c == "globex" else 1, customer
            )
        job.receive(PAID, timeout=math.inf)

    job = order.enqueue()
    burst(mq)
    assert story(job) == ["run", "reserve", "cool off..."]
    job.promote()
    burst(mq)
    failed = ["run", "reserve", "cool off", "attempt 1!", "charge:initech", "charge:globex!"]
    assert story(job) == [*failed, "waits for its retry..."]
    info = job.info()
    assert (info.cause, info.failed_attempts[0].step) == (
        "failed in step charge:globex: ConnectionError: no",
        "charge:globex",
    )
    assert (info.attempt, info.attempts) == (1, 2)
    job.promote()
    burst(mq)
    job.signal(PAID, "by card")
    assert (job.info().timeline[-1].kind, job.info().timeline[-1].ongoing) == ("queued", True)
    burst(mq)
    assert story(job) == [*failed, "waits for its retry", "run", "charge:globex", "paid", "run"]
    info = job.info()
    assert (info.attempt, info.attempts, info.cause) == (2, 4, None)
    assert all(each.start and info.enqueued <= each.end <= info.finished for each in info.timeline)


def test_step_span_lasts_as_long_as_the_step_function(mq):
    @mq.job(name="slow", keep_info=True)
    def slow() -> None:
        current_job().step("wait", threading.Event().wait, 0.05)

    job = slow.enqueue()
    burst(mq)
    (step,) = [each for each in job.info().timeline if each.kind == "step"]
    assert step.end - step.start >= timedelta(milliseconds=49)


def test_wait_spans_are_named_and_an_early_signal_has_no_duration(mq):
    job = waiting_order(mq)
    spans = [each for each in job.info().timeline if each.kind not in ("queued", "run")]
    assert {(each.name, each.start is not None, each.remark) for each in spans} == {
        ("paid", False, ""),
        (BILL, True, ""),
        ("card", True, ""),
        ("rows", False, ""),
        ("late", True, "timed out"),
        ("pack", True, "sent 2 jobs"),
        ("<i>review</i>", True, ""),
    }


def test_steps_in_the_same_millisecond_keep_order_and_add_at_most_16_bytes(mq):
    @mq.job(name="many")
    def many() -> None:
        for number in range(300):
            current_job().step(f"s{number}", int)
        current_job().sleep("nap", days=1)

    job = many.enqueue()
    burst(mq)
    assert story(job)[1:-1] == [f"s{number}" for number in range(300)]
    assert max(len(value.partition(b" ")[0]) for name, value in row(job).items() if name.startswith("m:")) <= 13 + 16


@pytest.mark.slow
def test_stored_run_times_stay_bounded_after_many_runs(mq):
    @mq.job(name="loop")
    def loop() -> None:
        rounds = current_job().cursor("rounds", 0)
        rounds.save(rounds.value + 1)
        raise Snooze(0 if rounds.value < 150 else 3_600)

    job = loop.enqueue()
    wait_until(lambda: burst(mq) or job.info().attempts == 150)
    assert len(row(job)["runs"]) < 400
    assert story(job)[-1] == "scheduled..."


def test_a_job_without_steps_stores_nothing_for_its_timeline(mq):
    job = mq.job(name="fails", max_attempts=2, backoff=[3_600])(refuse).after(hours=1).enqueue()
    assert story(job) == ["scheduled..."]
    for _ in range(2):
        job.promote()
        burst(mq)
    assert story(job)[-3:] == ["attempt 1!", "waits for its retry", "attempt 2!"]
    assert ("runs" in row(job), row(job)["tries"].count(b"\t")) == (False, 6)
    job.retry()
    burst(mq)
    assert [each for each in story(job) if each.endswith("!")] == ["earlier attempt!"] * 2 + ["attempt 1!"]


def test_timeline_shows_the_count_of_dropped_attempts(mq):
    job = mq.job(name="fails", max_attempts=25, backoff=[0])(refuse).enqueue()
    wait_until(lambda: burst(mq) or job.state() == "dead")
    assert (story(job)[:3], story(job)[-1]) == (["attempt 1!", "5 attempts not kept", "attempt 7!"], "attempt 25!")


def test_timeline_shows_waiting_for_children_and_marks_a_cancelled_wait(mq):
    part = mq.job(name="part")(lambda: None)
    parent = flow(part.s(), [part.after(hours=1).s()]).enqueue().job
    assert story(parent) == ["waits for its children..."]
    sleeper = waiting_order(mq, "sleep")
    sleeper.cancel()
    assert (story(sleeper)[-1], sleeper.info().cause) == ("delivery!", "cancelled")


def test_job_from_an_earlier_version_has_spans_without_start_times(mq):
    job = waiting_order(mq, "sleep")
    key, conn = keys(job.queue).job(job.id), mq.connection()
    conn.execute("HDEL", key, "runs")
    for name, value in row(job).items():
        if name.startswith("m:step:"):
            conn.execute("HSET", key, name, value[:13] + b" " + value.partition(b" ")[2])
    spans = job.info().timeline
    assert {each.name for each in spans} == {"paid", BILL, "card", "rows", "late", "pack", "delivery"}
    assert ({each.start for each in spans}, spans[-1].name, spans[-1].ongoing) == ({None}, "delivery", True)


def test_wait_begun_by_an_earlier_version_has_no_start_time(mq):
    @mq.job(name="naps")
    def naps() -> None:
        current_job().sleep("first", days=1)
        current_job().step("between", int)
        current_job().sleep("second", days=1)

    job = naps.enqueue()
    burst(mq)
    noted = row(job)["runs"]
    job.promote()
    burst(mq)
    mq.connection().execute("HSET", keys(job.queue).job(job.id), "runs", noted)
    wait_until(lambda: [(each.name, each.start) for each in job.info().timeline if each.ongoing] == [("second", None)])


def test_run_handed_back_at_worker_stop_is_not_counted_as_an_attempt(mq):
    @mq.job(name="work", keep_info=True)
    def work() -> None:
        current_job().step("stop", stop_now, mq, worker)
        current_job().step("rest", int)

    job, worker = work.enqueue(), Worker(mq)
    worker.run()
    assert (story(job)[:2], job.info().timeline[-1].ongoing, job.info().attempt) == (["run", "stop"], True, 0)
    assert job.info().timeline[-1].kind == "queued"
    burst(mq)
    assert (story(job), job.info().attempt) == (["run", "stop", "run", "rest"], 1)


def test_timeline_shows_waits_and_failed_steps_on_a_cluster(cluster, queue):
    with EchoMQ(cluster.url, default_queue=queue) as mq:

        @mq.job(name="work", max_attempts=1)
        def work() -> None:
            current_job().sleep("nap", days=1)
            current_job().step("charge", refuse)

        job = work.enqueue()
        burst(mq)
        assert [each.waits_for for each in mq.inspect.waits(queue)] == ["sleep:nap"]
        job.promote()
        burst(mq)
        assert story(job) == ["run", "nap", "attempt 1!", "charge!"]


def caught(job):
    with suppress(ConnectionError):
        job.step("tried", refuse)
    refuse()


def wrapped(job):
    try:
        job.step("charge", refuse)
    except ConnectionError:
        job.step("refund", int)
        raise Discard("gave up") from None


@pytest.mark.parametrize(
    ("body", "step"),
    [
        (caught, None),
        (wrapped, "charge"),
        (lambda job: job.step("outer", lambda: job.step("in 'ner'", refuse)), "in 'ner'"),
    ],
)
def test_failed_attempt_names_the_step_that_raised_the_error(mq, body, step):
    job = mq.job(name="job", max_attempts=1)(lambda: body(current_job())).enqueue()
    burst(mq)
    assert job.info().failed_attempts[0].step == step


def test_failed_attempt_names_the_raising_step_among_concurrent_steps(mq):
    async def fail() -> None:
        refuse()

    @mq.job(name="job", max_attempts=1)
    async def both() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(current_job().astep("hangs", asyncio.Event().wait))
            group.create_task(current_job().astep("fails", fail))

    job = both.enqueue()
    burst(mq)
    assert job.info().failed_attempts[0].step == "fails"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_timeout_names_the_step_that_hung(mq, may_time_out, is_async):
    over = threading.Event()

    def hang() -> None:
        may_time_out.set()
        over.wait(60)

    async def ahang() -> None:
        may_time_out.set()
        await asyncio.Event().wait()

    async def awaited() -> None:
        await current_job().astep("hang", ahang)

    function = awaited if is_async else lambda: current_job().step("hang", hang)
    job = mq.job(name="job", max_attempts=1, timeout=0.01)(function).enqueue()
    worker = threading.Thread(target=burst, args=(mq,))
    worker.start()
    wait_until(lambda: job.state() == "dead")
    over.set()
    worker.join()
    assert job.info().cause.startswith("failed in step hang: TimeoutError")


def test_history_includes_the_time_in_queue_of_a_job_that_goes_to_sleep(mq, queue):
    mq.job(name="nap")(lambda: current_job().sleep("nap", days=1)).enqueue()
    burst(mq)
    (history,) = mq.inspect.history(queue)
    assert (history.mean_wait is not None, history.completed, history.failed) == (True, 0, 0)


def test_axis_folds_a_long_sleep_so_short_runs_stay_visible():
    times = [datetime(2027, 1, 1, tzinfo=UTC) + timedelta(seconds=each) for each in (0, 3, 259_203, 259_206)]
    spans = [SpanInfo(kind, kind, *times[at : at + 2]) for at, kind in enumerate(("run", "sleep", "run"))]
    axis = Axis(spans)
    assert [axis.place(each) for each in times] == [0, 3 / 8, 5 / 8, 1]
    assert [axis.is_folded(each) for each in spans] == [False, True, False]
