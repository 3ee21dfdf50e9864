"""A wrong call of `step`, `sleep` and the like says what to write, and a forgotten `await` fails the run."""

from __future__ import annotations

import asyncio
import re
from unittest import mock

import pytest

from echomq import EchoMQ, JobContext, Signal, State, current_job
from echomq.errors import BlockingCallWarning
from support.apps import burst
from support.resuming import death, entries

PAID = Signal("paid", int)

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def increment(job: JobContext) -> None:
    job.cursor("c", 0).value += 1


@pytest.mark.table
@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda job: job.step(int), "TypeError: step() missing 1 required positional argument: 'function': write job."),
        (lambda job: job.astep(int), "write await job.astep('bill', bill, 17)"),
        (lambda job: job.sleep(days=3), "write job.sleep('trial', days=3)"),
        (lambda job: job.receive(PAID, days=7), "write job.receive(PAID, timeout=timedelta(days=7))"),
        (lambda job: job.areceive(PAID), "write await job.areceive(PAID, timeout="),
        (lambda job: job.gather("a", 1, 2), "write job.gather('pack', [pack.s(1), pack.s(2)])"),
        (lambda job: job.cursor("c"), "write job.cursor('users', 0)"),
        (lambda job: job.cursor("c", 0).save(), "write cursor.save(position)"),
        (increment, "AttributeError: cannot assign to the value of cursor 'c': call save(), as in cursor.save("),
        (lambda job: job.step("s", len), "TypeError: len() takes exactly one argument (0 given)\n"),
    ],
)
def test_misused_context_method_fails_with_a_usage_hint_and_is_retried(mq: EchoMQ, call, advice) -> None:
    job = mq.job(name="work", backoff=3_600)(lambda: call(current_job())).enqueue()
    burst(mq)
    info = job.info()
    assert (info.state, info.failures) == (State.SCHEDULED, 1)
    assert advice in f"{info.error}\n"


def test_step_with_a_function_as_its_name_fails_with_a_usage_hint(mq: EchoMQ) -> None:
    job = mq.job(name="work")(lambda: current_job().step(int, "7")).enqueue()
    burst(mq)
    assert "write step('a name', ...)" in death(job)


FORGOTTEN = {
    "astep": lambda job: job.astep("s", asyncio.sleep, 0),
    "asleep": lambda job: job.asleep("nap", days=3),
    "areceive": lambda job: job.areceive(PAID, timeout=5),
    "agather": lambda job: job.agather("g", []),
    "acursor": lambda job: job.acursor("other", 0),
}


@pytest.mark.parametrize("name", FORGOTTEN)
def test_a_forgotten_await_fails_the_run_before_its_next_step(mq: EchoMQ, name: str) -> None:
    @mq.job(name="work", backoff=3_600)
    async def work() -> None:
        job = current_job()
        FORGOTTEN[name](job)
        await job.astep("ship", asyncio.sleep, 0)

    job = work.enqueue()
    burst(mq)
    info = job.info()
    assert (info.state, info.failures, entries(job)) == (State.SCHEDULED, 1, set())
    assert re.match(rf"InvalidInputError: {name}\('\w+', \.\.\.\) was never awaited", info.error or "")


@pytest.mark.parametrize("name", FORGOTTEN)
def test_a_forgotten_await_noticed_at_the_return_is_not_retried(mq: EchoMQ, name: str) -> None:
    @mq.job(name="work", max_attempts=4)
    async def work() -> None:
        FORGOTTEN[name](current_job())

    job = work.enqueue()
    burst(mq)
    assert re.search(rf"{name}\(.*\) was never awaited", death(job))
    assert job.info().attempts == 1


@pytest.mark.parametrize("has_later_step", [False, True])
def test_an_unawaited_asave_logs_one_warning_and_the_job_completes(mq: EchoMQ, caplog, has_later_step: bool) -> None:
    mailed = []

    @mq.job(name="work")
    async def work() -> None:
        done = await current_job().acursor("users", 0)
        for user in (1, 2, 3):
            mailed.append(user)
            done.asave(user)
        if has_later_step:
            await current_job().astep("report", asyncio.sleep, 0)

    job = work.enqueue()
    burst(mq)
    assert (job.state(), mailed) == (State.COMPLETED, [1, 2, 3])
    assert caplog.text.count(f"{job.id}: asave() was never awaited") == 1


@pytest.mark.parametrize("is_async", [False, True])
def test_an_unawaited_call_kept_in_a_variable_makes_the_job_dead(mq: EchoMQ, is_async: bool) -> None:
    def plain() -> bool:
        paid = current_job().areceive(PAID, timeout=5)
        return paid is not None

    async def awaited() -> bool:
        paid = current_job().areceive(PAID, timeout=5)
        await current_job().astep("ship", asyncio.sleep, 0)
        return paid is not None

    job = mq.job(name="work")(awaited if is_async else plain).enqueue()
    burst(mq)
    assert "areceive('paid', ...) was never awaited" in death(job)


def test_deferred_cancelled_or_skipped_awaits_are_not_reported_as_forgotten(mq: EchoMQ) -> None:
    async def run_all(calls: list) -> None:
        await asyncio.gather(*calls)

    @mq.job(name="work", max_attempts=1)
    async def work() -> int:
        job = current_job()
        later = job.astep("later", asyncio.sleep, 0, 7)
        job.astep("closed", fail_test).close()
        asyncio.ensure_future(job.astep("cancelled", fail_test)).cancel()
        await job.astep("outer", run_all, [job.astep("inner", asyncio.sleep, 0)])
        await job.asleep("nap", 0)
        return await later

    async def fail_test() -> None:
        raise AssertionError

    job = work.enqueue()
    burst(mq)
    assert job.get(0) == 7


def test_mock_of_job_context_uses_async_mock_for_async_methods() -> None:
    for job in (mock.Mock(spec=JobContext), mock.create_autospec(JobContext, instance=True)):
        assert (isinstance(job.astep, mock.AsyncMock), isinstance(job.step, mock.AsyncMock)) == (True, False)


def test_the_warning_of_a_blocking_call_names_the_users_line(mq: EchoMQ) -> None:
    @mq.job(name="work")
    async def work() -> str:
        with pytest.warns(BlockingCallWarning, match=r"await acursor\(\) instead") as caught:
            current_job().cursor("c", 0)
        return caught[0].filename

    job = work.enqueue()
    burst(mq)
    assert job.get(0) == __file__
