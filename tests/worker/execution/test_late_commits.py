"""An attempt that the worker has failed for its timeout commits nothing afterwards."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from echomq import Depends, EchoMQ, State, current_job
from support.apps import state_is
from support.consumer_scene import until
from support.servers import wait_until


@pytest.fixture
def ends():
    return []


@pytest.fixture
def transaction(ends):
    def transaction(*_):
        try:
            yield
        except BaseException as error:
            ends.append(type(error))
            raise
        ends.append("commit")

    return transaction


def outlast_the_timeout(*_):
    job = current_job()
    wait_until(lambda: job.cancelled)


def closes_slowly():
    yield
    outlast_the_timeout()


@pytest.mark.parametrize("slow_part", ["function", "dependency", "hook"])
async def test_whatever_is_still_open_in_a_thread_sees_the_timeout(mq: EchoMQ, working, transaction, ends, slow_part):
    mq.middleware(SimpleNamespace(around=contextmanager(transaction)))
    if slow_part == "hook":
        mq.middleware(SimpleNamespace(after=outlast_the_timeout))
    outer, inner = Depends(lambda: None), Depends(closes_slowly if slow_part == "dependency" else lambda: None)
    if slow_part != "hook":

        def session():
            yield from transaction()

        outer = Depends(session)

    @mq.job(timeout=0.2, max_attempts=1)
    def credit(db=outer, folder=inner):
        if slow_part == "function":
            outlast_the_timeout()

    async with working():
        await state_is(await credit.aenqueue(), State.DEAD)
        await until(lambda: len(ends) == (1 if slow_part == "hook" else 2))
    assert set(ends) == {TimeoutError}


@pytest.mark.parametrize("is_abandoned", [False, True])
async def test_coroutine_that_catches_its_timeout_commits_only_if_it_completes(
    mq: EchoMQ, working, transaction, ends, monkeypatch, is_abandoned
):
    monkeypatch.setattr("echomq.worker.execution.timeouts.UNWIND_S", 0.01 if is_abandoned else 60)
    mq.middleware(SimpleNamespace(around=contextmanager(transaction)))

    @mq.job(timeout=0.05, max_attempts=1)
    async def credit():
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        job = current_job()
        await until(lambda: job.cancelled or not is_abandoned)

    async with working():
        await state_is(await credit.aenqueue(), State.DEAD if is_abandoned else State.COMPLETED)
        await until(lambda: ends)
    assert ends == [TimeoutError if is_abandoned else "commit"]
