"""A worker-scoped dependency is built once in each process that runs its jobs, and in no other."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from echomq import Depends, EchoMQ, Worker, metrics
from echomq.protocol.keys import keys
from support.apps import burst
from support.servers import Server
from support.subprocesses import NOTING, noted, starting

TASKS = f"""{NOTING}
import signal
from echomq import Depends

def model():
    note("model", 1)
    signal.signal(signal.SIGPIPE, print)
    yield
    note("model", 0)

def client():
    note("client", 1)
    yield
    note("client", 0)

@mq.job(name="infer", process=True)
def infer(_: None = Depends(model, scope="worker")) -> None:
    note("inferred", int(signal.getsignal(signal.SIGPIPE) is print))

@mq.job(name="mail")
def mail(_: None = Depends(client, scope="worker")) -> None:
    note("mailed", 0)
"""


def test_dependency_of_a_job_in_an_unserved_queue_is_not_built(mq: EchoMQ, queue: str) -> None:
    def model() -> None:
        raise RuntimeError("this machine has no GPU")

    @mq.job(queue=f"{queue}-gpu")
    def infer(net: None = Depends(model, scope="worker")) -> None: ...

    mail = mq.job(name="mail")(lambda: None).enqueue()
    burst(mq, queues=[queue])
    assert mail.state() == "completed"


@pytest.mark.parametrize("has_hook", [False, True])
def test_dependency_is_built_lazily_once_when_a_job_of_an_unserved_queue_arrives(
    mq: EchoMQ, queue: str, has_hook: bool
) -> None:
    seen: list[object] = []

    def settings() -> Iterator[str]:
        seen.append("settings")
        yield "big"
        seen.append("settings close")

    async def model(size: str = Depends(settings, scope="worker")) -> AsyncIterator[str]:
        task = asyncio.current_task()
        seen.append("model")
        await asyncio.sleep(0)
        yield f"{size} model"
        seen.append("model closes" if task is asyncio.current_task() else "another task")

    @mq.job(queue=f"{queue}-gpu", timeout=timedelta(minutes=1))
    def plain(net: str = Depends(model, scope="worker")) -> str:
        return net

    @mq.job(queue=f"{queue}-gpu")
    async def coroutine(net: str = Depends(model, scope="worker")) -> str:
        return net

    if has_hook:
        mq.on_shutdown(lambda: seen.append("hook"))
    mq.job(name="mail")(lambda: None)
    jobs = [each.options(queue=queue).enqueue() for each in (plain, coroutine) * 2]
    burst(mq, queues=[queue])
    assert [job.get(0) for job in jobs] == ["big model"] * 4
    assert seen == ["settings", "model", "model closes", "settings close", *["hook"] * has_hook]


def test_failing_lazy_dependency_fails_only_the_current_attempt(mq: EchoMQ, queue: str) -> None:
    errors = [RuntimeError("not yet")]

    def model() -> None:
        if errors:
            raise errors.pop()

    @mq.job(queue=f"{queue}-gpu", max_attempts=1)
    def infer(net: None = Depends(model, scope="worker")) -> None: ...

    mq.job(name="mail")(lambda: None)
    first, second = (infer.options(queue=queue).enqueue() for _ in range(2))
    burst(mq, queues=[queue], concurrency=1)
    assert (first.state(), second.state()) == ("dead", "completed")
    assert b"RuntimeError: not yet" in mq.run(metrics.row(queue, first.id))["last_error"]


async def test_stop_cancels_a_hanging_lazy_dependency_and_hands_back_the_job(mq: EchoMQ, queue: str) -> None:
    begun, seen = asyncio.Event(), list[str]()

    async def model() -> None:
        begun.set()
        await asyncio.Event().wait()

    @mq.job(queue=f"{queue}-gpu")
    def infer(net: None = Depends(model, scope="worker")) -> None: ...

    mq.on_shutdown(lambda: seen.append("hook"))
    mq.job(name="mail")(lambda: None)
    job = await infer.options(queue=queue).aenqueue()
    worker = Worker(mq, queues=[queue], grace=timedelta(0))
    serving = asyncio.ensure_future(worker.serve())
    await begun.wait()
    worker.stop()
    await serving
    row = await mq.arun(metrics.row(queue, job.id))
    assert (row["state"], row.get("failures", b"0"), seen) == (b"pending", b"0", ["hook"])
    await mq.aclose()


@pytest.mark.slow
def test_each_process_builds_only_the_dependencies_of_the_jobs_it_runs(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    for name in ("infer", "infer", "mail"):
        mq.remote(name, queue=queue).enqueue()
    lapsed = mq.remote("mail", queue=queue).enqueue()
    with server.client() as raw:
        raw.execute("HSET", keys(queue).job(lapsed.id), "stalled", 2)
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        assert start("--pool", "1", "--burst").wait() == 0
    (is_kept, job_process), again = noted(tmp_path / "inferred")
    assert (is_kept, again) == (1, (1, job_process))
    assert noted(tmp_path / "model") == [(1, job_process), (0, job_process)]
    mailers = {pid for _, pid in noted(tmp_path / "mailed")}
    assert len(mailers) == 2, "the worker, and a fresh process"
    assert sorted(noted(tmp_path / "client")) == sorted((is_open, pid) for is_open in (0, 1) for pid in mailers)
