"""A job process runs its own middleware, lifespans and dependencies, and shares its main thread with its loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from echomq import EchoMQ, mint
from echomq.app.app_loader import Address
from echomq.protocol.replies import Claimed
from echomq.runtime import Done
from echomq.worker.child_processes.process_pool import JobProcess, JobProcessDiedError
from echomq.worker.inside_job_process.main_loop import run_job_process
from support.consumer_scene import until
from support.servers import Server
from support.subprocesses import cli, python

TASKS = """
import os
from echomq import Depends, EchoMQ, Failure, Middleware, Success, current_job

mq = EchoMQ("{url}", default_queue="{queue}")
worker = os.environ.setdefault("WORKER", str(os.getpid()))

def say(*words):
    print("child" if str(os.getpid()) != worker else "worker", *words, flush=True)

@mq.middleware
class Says(Middleware):
    def before(self, job): say("before", job.name)
    async def after(self, job, result): say("after", job.name, result)

@mq.on_startup
def start(): say("startup")

@mq.lifespan
async def life():
    yield {{"number": 7}}
    say("life ends")

def database():
    yield "db"
    say("db closes")

@mq.job(name="success")
def success(told: Success): say("success", told.result, told.args)

@mq.job(name="dead")
def dead(told: Failure): say("dead", told.error.split(chr(10))[0])

@mq.job(name="apart", process=True, on_success="success", on_dead="dead", max_attempts=1)
def apart(n: int, db: str = Depends(database, scope="worker")) -> int:
    say("apart", n, db, current_job().state["number"])
    return 1 // n
"""


@pytest.mark.slow
def test_hooks_and_middleware_run_in_the_job_process_and_callbacks_in_the_worker(
    server: Server, queue: str, tmp_path: Path
) -> None:
    (tmp_path / "tasks.py").write_text(TASKS.format(url=server.url, queue=queue))
    sent = python("-c", "import tasks; tasks.apart.enqueue(1); tasks.apart.enqueue(0)", folder=tmp_path)
    assert sent.returncode == 0, sent.stderr
    done = cli("worker", "tasks:mq", "--burst", "--pool", "1", "--concurrency", "1", folder=tmp_path)
    assert done.returncode == 0, done.stderr
    assert sorted(done.stdout.splitlines()) == sorted(
        [
            *("worker startup", "worker life ends"),
            *("child startup", "child life ends", "child db closes"),
            *("child before apart", "child apart 1 db 7", "child after apart 1"),
            *("child before apart", "child apart 0 db 7"),
            *("worker before success", "worker success 1 [1]", "worker after success None"),
            *("worker before dead", "worker dead ZeroDivisionError: division by zero"),
            "worker after dead None",
        ]
    )


SHARING = """
import asyncio, contextvars, threading
from pathlib import Path
from echomq import EchoMQ

mq = EchoMQ("{url}")
left = contextvars.ContextVar("left", default=None)

@mq.on_startup
async def start():
    global loop
    loop = asyncio.get_running_loop()

def on_the_loop(work):
    return asyncio.run_coroutine_threadsafe(work, loop).result()

# all_tasks() in the loop's second thread leaves out the tasks that the main thread created.
tasks_of_main_thread = set()

async def cancel_all():
    for task in (asyncio.all_tasks() | tasks_of_main_thread) - {{asyncio.current_task()}}:
        task.cancel()

def in_main_thread():
    return threading.current_thread() is threading.main_thread()

@mq.job(name="plain")
def plain(text):
    found = left.get()
    left.set("by the job before")
    return [on_the_loop(asyncio.sleep(0, text)), found, in_main_thread()]

@mq.job(name="coroutine")
async def coroutine():
    await asyncio.sleep(0)
    tasks_of_main_thread.update(asyncio.all_tasks())
    return in_main_thread()

mq.job(name="returns_a_coroutine")(lambda: coroutine.function())
mq.job(name="cancels_all")(lambda: on_the_loop(cancel_all()))

@mq.job(name="waits")
async def waits():
    Path("waiting").touch()
    try:
        await asyncio.Event().wait()
    finally:
        Path("cleaned up").touch()
"""


@asynccontextmanager
async def job_process(server: Server, folder: Path) -> AsyncGenerator[JobProcess]:
    (folder / "sharing.py").write_text(SHARING.format(url=server.url))
    process = JobProcess(run_job_process, Address("sharing:mq"), folder)
    try:
        await process.ready()
        yield process
    finally:
        process.kill()
        await until(lambda: not process.alive)


async def result_of(process: JobProcess, name: str, *args: object) -> object:
    payload = EchoMQ().job(name=name)(lambda *args: None).payload(args, {})
    outcome = await process.run("default", Claimed(mint(), payload, 1, 0, 0), print)
    assert isinstance(outcome, Done), outcome
    return msgspec.json.decode(outcome.result or "null")


async def test_sync_and_async_jobs_run_in_the_main_thread_of_the_job_process(server: Server, tmp_path: Path) -> None:
    text = "longer than the link's buffers " * 20_000
    async with job_process(server, tmp_path) as process:
        for _ in range(3):
            assert await result_of(process, "plain", text) == [text, None, True]
            assert await result_of(process, "coroutine") is True
            assert await result_of(process, "returns_a_coroutine") is True
        with pytest.raises(JobProcessDiedError, match="gave up: its job has cancelled the tasks that run it"):
            await result_of(process, "cancels_all")


@pytest.mark.slow
@pytest.mark.parametrize("begun", [True, False], ids=["while it waits", "as it arrives"])
@pytest.mark.usefixtures("forked_job_processes")
async def test_cancel_request_interrupts_a_coroutine_without_killing_the_process(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, begun: bool
) -> None:
    monkeypatch.setattr("echomq.worker.child_processes.process_pool.CANCEL_S", 30)
    async with job_process(server, tmp_path) as process:
        running = asyncio.ensure_future(result_of(process, "waits"))
        await (until((tmp_path / "waiting").exists) if begun else asyncio.sleep(0))
        running.cancel()
        assert await process.cancel() is not None, "it has answered, and was not just killed"
    assert (tmp_path / "cleaned up").exists() == (tmp_path / "waiting").exists()
