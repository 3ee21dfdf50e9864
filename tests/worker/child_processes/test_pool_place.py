"""A job process keeps what it has loaded, and a load that fails or hangs is reported."""

import asyncio
import random
import signal
import sys
from contextlib import asynccontextmanager, closing
from importlib import import_module

import pytest

from echomq import QueueProblem, State, Worker
from echomq.errors import StartupError
from echomq.worker.child_processes.process_handle import JobProcess
from support.apps import state_is
from support.consumer_scene import until
from support.embedded import alive
from support.servers import wait_until
from support.subprocesses import Process, cli, preloaded_if_asked

pytestmark = pytest.mark.slow

TASKS = """
import os, time
from pathlib import Path
from pydantic import BaseModel
from echomq import Depends, EchoMQ, current_job, current_jobs

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])
here = Path(__file__).parent
number = os.environ.get("ECHOMQ_PROCESS")

if os.environ.get("ECHOMQ_TEST_PRELOAD"):
    @mq.on_startup
    def read_number():
        global number
        number = os.environ.get("ECHOMQ_PROCESS")

def note(event):
    with (here / "events").open("a") as file:
        file.write(f"{event} {number} {os.getpid()}\\n")

def wait_while(name):
    while (here / name).exists():
        time.sleep(0.005)

def load():
    note("load")
    if (here / "broken").exists() or (here / f"broken {number}").exists():
        raise FileNotFoundError("weights.onnx")
    wait_while("slow load")
    note("loaded")
    yield number
    note("unload")
    wait_while("slow unload")

def missing():
    note("missing")
    raise KeyError("no such model")

@mq.job(name="predict", process=True, max_attempts=1)
def predict(how="answer", model=Depends(load, scope="worker")):
    note(how)
    while how == "watch":
        current_job().raise_if_cancelled()
        time.sleep(0.002)
    if how == "crash":
        os._exit(1)
    current_job().raise_if_cancelled()
    return model

class Patch(BaseModel):
    name: str = ""
    email: str = ""

@mq.batch(name="embed", queue=mq.default_queue + "-batch", process=True, size=4, wait=0)
def embed(patches: list[Patch], model=Depends(load, scope="worker")):
    note("call")
    while patches[0].name == "watch":
        current_jobs()[0].raise_if_cancelled()
        time.sleep(0.002)
    wait_while("slow call")
    return [sorted(each.model_fields_set) for each in patches]

@mq.job(name="other", queue=mq.default_queue + "-other", process=True)
def other(model=Depends(missing, scope="worker")): ...
"""


@pytest.fixture
def tasks(tmp_path, server, queue, monkeypatch):
    name = "models_" + queue.replace("-", "_")
    (tmp_path / f"{name}.py").write_text(TASKS)
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setenv("QUEUE", queue)
    monkeypatch.syspath_prepend(tmp_path)
    with preloaded_if_asked(f"{name}:mq"):
        yield import_module(name)
    sys.modules.pop(name).mq.close()


@pytest.fixture
def events(tmp_path):
    """Return the place's number and the process id of each event of a kind."""
    (path := tmp_path / "events").touch()
    return lambda kind: [
        (int(number), int(pid)) for event, number, pid in map(str.split, path.read_text().splitlines()) if event == kind
    ]


@asynccontextmanager
async def serving(tasks, **options):
    worker = Worker(tasks.mq, **{"pool": 1, "grace": 0, "queues": [tasks.predict.queue, tasks.embed.queue]} | options)
    running = asyncio.create_task(worker.serve())
    await asyncio.sleep(0)
    try:
        yield worker
    finally:
        worker.stop()
        await running
        await tasks.mq.aclose()


async def answer(job, *args):
    return await (await job.aenqueue(*args)).result(120)


async def cancel(job):
    await job.acancel()
    await state_is(job, State.DEAD)


@pytest.mark.usefixtures("forked_job_processes")
async def test_random_cancellations_neither_reload_dependencies_nor_affect_other_jobs(tasks, events, monkeypatch):
    monkeypatch.setattr("echomq.worker.child_processes.process_pool.CANCEL_S", 60)
    rng = random.Random(1)
    async with serving(tasks):
        for _ in range(60):
            job = await tasks.predict.aenqueue(rng.choice(["watch", "answer"]))
            following = await tasks.predict.aenqueue()
            await asyncio.sleep(rng.random() ** 3 / 50)
            await job.acancel()
            assert await following.result(120) == "0"
    assert len(events("load")) == len(events("unload")) == 1


@pytest.mark.usefixtures("forked_job_processes")
async def test_dependency_load_continues_after_cancel_and_serves_the_next_job(tasks, events, tmp_path):
    (tmp_path / "slow load").touch()
    async with serving(tasks, pool=2):
        job = await tasks.predict.aenqueue("watch")
        await until(lambda: events("load"))
        await cancel(job)
        following = await tasks.predict.aenqueue()
        await state_is(following, State.ACTIVE)
        (tmp_path / "slow load").unlink()
        assert await following.result(120) == "0"
    assert (len(events("load")), events("watch")) == (1, [])


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.usefixtures("forked_job_processes")
async def test_cancelled_batch_call_keeps_its_process_unless_it_hangs(tasks, events, tmp_path, monkeypatch, hangs):
    monkeypatch.setattr("echomq.worker.child_processes.process_pool._FINISH_S", 0.01 if hangs else 120)
    (tmp_path / "slow call").touch()
    async with serving(tasks):
        job = await tasks.embed.aenqueue(tasks.Patch(name="a"))
        await until(lambda: events("call"))
        await cancel(job)
        await until(lambda: alive(events("call")[0][1]) is not hangs)
        (tmp_path / "slow call").unlink()
        assert await answer(tasks.embed, tasks.Patch(email="b")) == ["email"]
    assert len(events("load")) == 1 + hangs


@pytest.mark.usefixtures("forked_job_processes")
async def test_cancelled_batch_call_that_may_finish_is_ended_by_its_timeout(tasks, events, tmp_path, monkeypatch):
    hour, cancel_within = 3_600, JobProcess.cancel
    monkeypatch.setattr("echomq.worker.child_processes.process_pool._FINISH_S", 3 * hour)
    # Skip two hours of the wait for the call: more than its timeout, but less than the time that it has to finish.
    monkeypatch.setattr(JobProcess, "cancel", lambda process, limit_s: cancel_within(process, limit_s - 2 * hour))
    (tmp_path / "slow call").touch()
    async with serving(tasks):
        job = await tasks.embed.options(timeout=hour).aenqueue(tasks.Patch())
        await until(lambda: events("call"))
        await cancel(job)
        await until(lambda: not alive(events("call")[0][1]))


@pytest.mark.usefixtures("forked_job_processes")
async def test_a_cancelled_batch_that_raises_is_not_called_again_in_halves(tasks, events):
    jobs = [await tasks.embed.aenqueue(tasks.Patch(name="watch")) for _ in range(4)]
    async with serving(tasks):
        await until(lambda: events("call"))
        for job in reversed(jobs):
            await cancel(job)
        await answer(tasks.embed, tasks.Patch())
    assert (len(events("call")), len(events("load"))) == (2, 1)


@pytest.mark.parametrize("warm", [False, True])
async def test_slow_dependency_load_is_logged_and_aborted_by_worker_stop(
    tasks, events, tmp_path, monkeypatch, caplog, warm
):
    monkeypatch.setattr("echomq.worker.child_processes.pool_place._LONG_LOAD_S", 0.05)
    (tmp_path / "slow load").touch()
    job = await tasks.predict.aenqueue()
    async with serving(tasks, warm=warm):
        await until(lambda: events("load") and "still loading the dependencies of predict" in caplog.text)
        assert await job.astate() == ("pending" if warm else "active")
    await until(lambda: not alive(events("load")[0][1]))
    assert await asyncio.to_thread(job.state) == "pending"


async def test_replacement_process_starts_only_after_the_old_one_exits(tasks, events, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("echomq.worker.child_processes.pool_place._LONG_LOAD_S", 0.05)
    monkeypatch.setattr(Worker, "_should_recycle", lambda worker, process: True)
    (tmp_path / "slow unload").touch()
    async with serving(tasks, grace=120):
        await answer(tasks.predict)
        following = await tasks.predict.aenqueue()
        await until(lambda: events("unload") and "waiting for the previous process" in caplog.text)
        assert len(events("load")) == 1
        (tmp_path / "slow unload").unlink()
        assert await following.result(120) == "0"


async def test_second_replacement_process_also_waits_for_its_predecessor(tasks, events, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("echomq.worker.child_processes.pool_place._LONG_LOAD_S", 0.05)
    monkeypatch.setattr(Worker, "_should_recycle", lambda worker, process: True)
    async with serving(tasks, grace=120):
        await answer(tasks.predict)
        await until(lambda: not alive(events("load")[0][1]))
        (tmp_path / "slow unload").touch()
        await answer(tasks.predict)
        caplog.clear()
        following = await tasks.predict.aenqueue()
        await until(lambda: "waiting for the previous process" in caplog.text or len(events("load")) > 2)
        loads = len(events("load"))
        (tmp_path / "slow unload").unlink()
        assert (loads, await following.result(120)) == (2, "0")


async def test_warm_pool_replaces_crashed_processes_and_reuses_their_numbers(tasks, events):
    def living():
        return sorted(number for number, pid in events("loaded") if alive(pid))

    async with serving(tasks, warm=True, pool=2):
        await answer(tasks.predict)
        assert living() == [0, 1]
        await state_is(await tasks.predict.aenqueue("crash"), State.DEAD)
        await until(lambda: living() == [0, 1])
    assert len(events("crash")) == 3


async def test_jobs_do_not_wait_for_a_replacement_while_another_process_is_ready(tasks, events, tmp_path):
    (tmp_path / "slow call").touch()
    async with serving(tasks, warm=True, pool=2):
        await answer(tasks.predict)
        (tmp_path / "slow load").touch()
        await tasks.embed.options(timeout=0.05, max_attempts=1).aenqueue(tasks.Patch())
        await until(lambda: len(events("load")) == 3)
        assert len(set(await asyncio.gather(*(answer(tasks.predict) for _ in range(6))))) == 1


async def test_warm_worker_raises_startup_error_if_the_first_dependency_load_fails(tasks, events, tmp_path):
    (tmp_path / "broken 1").touch()
    with pytest.raises(StartupError, match=r"FileNotFoundError: weights\.onnx"):
        await Worker(tasks.mq, warm=True, pool=2, queues=[tasks.predict.queue]).serve()
    await until(lambda: not any(alive(pid) for _, pid in events("load")))


async def test_job_runs_in_another_process_when_one_process_fails_to_load(tasks, events, tmp_path):
    (tmp_path / "broken 1").touch()
    async with serving(tasks, pool=2, unknown_patience=0):
        busy = await tasks.predict.aenqueue("watch")
        await until(lambda: events("watch"))
        waiting = await tasks.predict.aenqueue()
        await until(lambda: len(events("load")) >= 3)
        await cancel(busy)
        assert await waiting.result(120) == "0"


@pytest.mark.usefixtures("forked_job_processes")
async def test_failing_dependency_does_not_restart_a_process_that_has_loaded_another_one(tasks, events):
    async with serving(tasks, queues=None):
        await answer(tasks.predict)
        await tasks.other.aenqueue()
        await until(lambda: len(events("missing")) >= 2)
        await answer(tasks.predict)
    assert len(events("load")) == 1


def health(tasks):
    return cli("health", "--here", tasks.predict.queue, ECHOMQ_URL=tasks.os.environ["ECHOMQ_URL"])


def test_failed_dependency_load_fails_health_until_a_retry_succeeds(tasks, tmp_path, server, queue):
    (tmp_path / "broken").touch()
    job = tasks.predict.enqueue()
    with closing(Process(tmp_path, TASKS, server, queue)):
        wait_until(lambda: "weights.onnx" in (job.info().why or ""))
        wait_until(lambda: QueueProblem.NOT_LOADED in tasks.mq.queue(queue).info().problems)
        job.cancel()
        checked = health(tasks)
        assert (checked.returncode, "weights.onnx" in checked.stdout) == (6, True)
        (tmp_path / "broken").unlink()
        wait_until(lambda: health(tasks).returncode == 0)


def test_process_numbers_are_unique_across_workers_and_a_failed_load_is_retried(tasks, events, tmp_path, server, queue):
    (tmp_path / "broken 3").touch()
    flags = ("--queue", queue, "--warm", "--pool", "2", "--processes", "2")
    with closing(Process(tmp_path, TASKS, server, queue, *flags)) as supervisor:
        wait_until(lambda: any("weights" in (each.load_problem or "") for each in tasks.mq.inspect.workers(queue)))
        assert health(tasks).returncode == 6
        (tmp_path / "broken 3").unlink()
        wait_until(lambda: [each.load_problem for each in tasks.mq.inspect.workers(queue)] == [None, None])
        supervisor.signal(signal.SIGTERM)
        assert supervisor.wait() == 0
    assert sorted(number for number, _ in events("loaded")) == [0, 1, 2, 3]
