"""If a lifespan or a worker-scoped dependency ends by itself, the worker fails, and a job process is replaced."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress
from functools import partial

import pytest

from echomq import Depends, EchoMQ, State, Worker, chain, current_job, previous
from echomq.errors import StartupError
from echomq.protocol.keys import keys
from echomq.protocol.verbs.jobs import claim, sweep
from echomq.worker.execution.dispatcher import Dispatcher
from support.apps import state_is
from support.consumer_scene import until
from support.servers import wait_until
from support.subprocesses import starting
from support.task_groups import anyio_background, asyncio_background

CAUSE = r"ended by itself: .*client raised ConnectionError: refused$"


class Service:
    """A service whose client has a background reader, which fails once `is_down` is set."""

    def __init__(self, background=asyncio_background):
        self.background, self.is_down, self.is_closed = background, asyncio.Event(), asyncio.Event()

    async def read(self):
        await self.is_down.wait()
        raise ConnectionError("refused")

    async def client(self):
        try:
            async with self.background(self.read):
                yield
        finally:
            self.is_closed.set()

    async def go_down(self):
        self.is_down.set()
        await self.is_closed.wait()


@pytest.fixture
def service(mq):
    service = Service()
    mq.lifespan(service.client)
    return service


async def serve_until_loss(worker, match=CAUSE):
    with pytest.raises(StartupError, match=match) as caught:
        await worker.serve()
    return caught.value


async def ends_of(*jobs):
    return [(info.state, info.failures or 0, info.stalled or 0) for info in [await job.ainfo() for job in jobs]]


COMPLETED, UNTOUCHED = ("completed", 0, 0), ("pending", 0, 0)


@pytest.mark.parametrize("background", [asyncio_background, anyio_background])
async def test_error_names_the_dependency_that_ended_although_other_cleanups_fail(mq, background, caplog):
    service = Service(background)
    mq.on_shutdown(lambda: 1 / 0)

    def session(client=Depends(service.client, scope="worker")):
        yield
        raise OSError("the client is broken")

    @mq.job
    async def work(session=Depends(session, scope="worker")):
        await service.go_down()

    await work.aenqueue()
    error = await serve_until_loss(Worker(mq))
    assert isinstance(error.__cause__, ExceptionGroup)
    assert str(error) in caplog.text


async def test_running_jobs_end_as_usual_and_no_other_job_starts(mq, queue, service):
    all_started = asyncio.Barrier(2)

    @mq.job(backoff=3_600)
    async def work(divisor: int):
        await all_started.wait()
        await service.go_down()
        return 1 / divisor

    jobs = [await work.aenqueue(divisor) for divisor in (1, 0, 1)]
    await serve_until_loss(Worker(mq, queues=[queue], concurrency=2))
    assert await ends_of(*jobs) == [COMPLETED, ("scheduled", 1, 0), UNTOUCHED]


async def test_no_job_of_a_backlog_starts_after_the_loss_and_the_same_worker_can_serve_again(mq, service):
    runs = []

    @mq.job
    async def work(number: int):
        runs.append((number, service.is_closed.is_set()))
        if number == 300:
            service.is_down.set()
        await asyncio.sleep(0)

    await asyncio.gather(*map(work.aenqueue, range(500)))
    worker = Worker(mq, concurrency=2, burst=True)
    await serve_until_loss(worker)
    assert len(runs) < 500
    service.is_down.clear()
    service.is_closed.clear()
    await worker.serve()
    assert sorted(number for number, _ in runs) == list(range(500))
    assert not any(was_closed for _, was_closed in runs)


async def test_coroutine_is_handed_back_if_the_worker_has_yet_to_stop_after_the_loss(mq, service, working, monkeypatch):
    ran, route = [], Dispatcher.route

    def routing(dispatcher, queue, claimed):
        with monkeypatch.context() as patch:
            patch.setattr(dispatcher._host.lifespan, "is_lost", claimed.attempts == 1)
            return route(dispatcher, queue, claimed)

    @mq.job
    async def work():
        ran.append(current_job().internal_claimed.attempts)

    monkeypatch.setattr(Dispatcher, "route", routing)
    job = await work.aenqueue()
    async with working():
        await job.result()
    assert ran == [2]


async def test_jobs_that_wait_for_their_batch_are_handed_back(mq, queue, service):
    job = await mq.batch(name="store", queue=queue, size=5, wait=3_600)(lambda rows: None).aenqueue(1)
    worker = Worker(mq)
    serving = asyncio.create_task(serve_until_loss(worker))
    await until(lambda: any(consumer.in_hand for consumer in worker.consumers))
    await service.go_down()
    await serving
    assert await ends_of(job) == [UNTOUCHED]


async def test_failed_batch_is_still_halved_after_a_loss_so_that_its_failures_count(mq, queue, service):
    @mq.batch(queue=queue, size=2, wait=3_600, backoff=3_600)
    async def store(rows: list[int]):
        await service.go_down()
        raise ConnectionError

    jobs = [await store.aenqueue(row) for row in range(2)]
    await serve_until_loss(Worker(mq))
    assert await ends_of(*jobs) == [("scheduled", 1, 0)] * 2


async def test_job_that_waits_for_a_thread_is_handed_back(mq, queue, service):
    started = []
    mq.batch(name="store", queue=queue, size=5)(lambda rows: None)  # the worker claims many jobs of such a queue

    @mq.job(queue=f"{queue}-other")
    def work():
        started.append(True)
        wait_until(service.is_closed.is_set)

    jobs = [await work.options(queue=queue).aenqueue() for _ in range(2)]
    worker = Worker(mq, queues=[queue], concurrency=1)
    serving = asyncio.create_task(serve_until_loss(worker))
    await until(lambda: started and worker.consumers[0].in_hand == 2)
    await service.go_down()
    await serving
    assert await ends_of(*jobs) == [COMPLETED, UNTOUCHED]


async def test_job_whose_dependency_was_still_being_built_is_handed_back_before_the_cleanup_ends(mq, queue, service):
    @mq.on_shutdown
    async def wait_for_the_job():
        await state_is(job, State.PENDING)

    @mq.job
    async def work(slow=Depends(service.go_down, scope="worker")): ...

    job = await work.options(queue=f"{queue}-other").aenqueue()
    await serve_until_loss(Worker(mq, queues=[f"{queue}-other"], grace=3_600))
    assert await ends_of(job) == [UNTOUCHED]


@pytest.mark.parametrize("max_jobs", [None, 1])
async def test_job_that_outlasts_the_grace_period_is_handed_back_if_it_cannot_be_isolated(mq, service, max_jobs):
    @mq.job
    async def work():
        if max_jobs:
            await until(lambda: worker.worn)
        await service.go_down()
        await asyncio.Event().wait()

    job, worker = await work.aenqueue(), Worker(mq, grace=0.01, max_jobs=max_jobs)
    await serve_until_loss(worker)
    assert await ends_of(job) == [UNTOUCHED]


async def test_first_stop_request_after_a_loss_leaves_the_grace_period(mq, service):
    @mq.job
    async def work():
        await service.go_down()
        worker.stop()
        for _ in range(10):
            await job.astate()

    job, worker = await work.aenqueue(), Worker(mq)
    await serve_until_loss(worker)
    assert await ends_of(job) == [COMPLETED]


async def test_loss_after_a_stop_request_is_only_logged(mq, service, caplog):
    @mq.job
    async def work():
        worker.stop()
        await service.go_down()

    await work.aenqueue()
    await (worker := Worker(mq)).serve()
    assert "ConnectionError: refused" in caplog.text


async def test_loss_during_a_later_startup_hook_fails_the_start(mq, service):
    mq.on_startup(service.go_down)
    job = await mq.job(name="work")(lambda: None).aenqueue()
    await serve_until_loss(Worker(mq))
    assert await ends_of(job) == [UNTOUCHED]


@pytest.mark.slow
async def test_cleanup_that_waits_for_the_failed_task_is_cancelled(mq):
    service = Service()
    service.is_down.set()

    @mq.lifespan
    async def client():
        async with asyncio_background(service.read):
            yield
            await asyncio.Event().wait()

    mq.job(name="work")(lambda: None)
    await serve_until_loss(Worker(mq, grace=0))


async def test_lifespan_that_swallows_the_error_of_its_task_group_is_named(mq):
    service = Service()
    service.is_down.set()

    @mq.lifespan
    async def quiet():
        with suppress(ExceptionGroup):
            async with asyncio_background(service.read):
                yield

    mq.job(name="work")(lambda: None)
    await serve_until_loss(Worker(mq), "quiet cancelled")


@pytest.mark.slow
async def test_ordered_lane_flow_and_steps_continue_on_a_cluster_after_a_loss(cluster, queue):
    service, charged = Service(), []
    async with EchoMQ(cluster.url, default_queue=queue, max_attempts=1) as mq:
        mq.lifespan(service.client)
        total = mq.job(name="total", queue=f"{queue}-other")(lambda number: number + 10)

        async def charge(number):
            charged.append(number)
            if number == 1:
                await service.go_down()

        @mq.job(lane="orders", lane_ordered=True)
        async def order(number: int) -> int:
            await current_job().astep("charge", charge, number)
            await current_job().astep("ship", asyncio.sleep, 0)
            return number

        flows = [await chain(order.s(number), total.s(previous())).aenqueue() for number in range(4)]
        await serve_until_loss(Worker(mq))
        assert charged == [0, 1]
        service.is_down.clear()
        await Worker(mq, burst=True).serve()
        assert charged == [0, 1, 2, 3]
        assert [await sent.job.result(0) for sent in flows] == [10, 11, 12, 13]


async def test_drain_raises_after_a_loss(mq, server, service):
    @mq.job
    async def work():
        await service.go_down()

    async with mq.testing(server.url):
        await work.aenqueue()
        with pytest.raises(StartupError, match=CAUSE):
            await mq.drain()


async def test_eager_mode_logs_a_loss_and_still_runs_jobs(mq, service, caplog):
    work = mq.job(name="work")(lambda: 7)
    async with mq.eager():
        await service.go_down()
        assert await (await work.aenqueue()).result() == 7
    assert "ConnectionError: refused" in caplog.text


# Workers and job processes that are processes of their own

TASKS = """
import asyncio, os, threading, time
from echomq import Depends, EchoMQ

mq = EchoMQ(default_queue=os.environ["QUEUE"], max_attempts=1)
is_closed = threading.Event()

async def read():
    while not os.path.exists(f"down for {os.getpid()}"):
        await asyncio.sleep(0.01)
    raise ConnectionError("refused")

async def client():
    try:
        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
            print(os.getpid(), flush=True)
            yield
            reader.cancel()
    finally:
        is_closed.set()

@mq.job(name="work", process=IN_PROCESS)
def work(then=None, client=Depends(client, scope="worker")):
    assert not is_closed.is_set()
    if then is not None:
        open(f"down for {os.getpid()}", "w").close()
        is_closed.wait()
    if then == "hangs":
        time.sleep(600)
    return os.getpid()
"""
IN_THREAD, IN_PROCESS = (TASKS.replace("IN_PROCESS", value) for value in ("False", "True"))


def stall(mq, job):
    """Let an active job's lease expire now, and count the stall."""
    mq.connection().execute("ZADD", keys(job.queue).active, "XX", 1, job.id)
    mq.run(sweep(job.queue, max_stalled=25))


@pytest.fixture
def start(tmp_path, server, queue):
    with starting(tmp_path, IN_THREAD, server, queue, signal.SIGINT) as start:
        yield start


@pytest.mark.slow
@pytest.mark.parametrize(("then", "grace", "state"), [("returns", "60", "completed"), ("hangs", "0.1", "active")])
def test_worker_exits_with_1(mq, start, then, grace, state):
    job, worker = mq.remote("work").enqueue(then), start("--grace", grace)
    assert (worker.wait(), job.state()) == (1, state)
    assert "client raised ConnectionError: refused" in worker.log


@pytest.mark.slow
def test_stop_signal_after_a_loss_hands_the_running_job_back(mq, start):
    job, worker = mq.remote("work").enqueue("hangs"), start("--grace", "600")
    worker.wait_for_log("ended by itself")
    worker.signal(signal.SIGTERM)
    worker.signal(signal.SIGINT)  # the second signal ends the grace period
    worker.wait()
    assert (job.state(), job.info().stalled) == ("pending", 0)


@pytest.mark.slow
def test_job_that_keeps_breaking_a_lifespan_is_named_and_isolated(mq, start):
    tasks = IN_THREAD.replace('then == "hangs"', 'then == "hangs" and os.environ["WORKER"] == str(os.getpid())')
    tasks += 'os.environ.setdefault("WORKER", str(os.getpid()))'
    job = mq.remote("work").enqueue("hangs")
    for stalls in (1, 2):
        worker = start("--grace", "0.1", tasks=tasks)
        assert (worker.wait(), job.state()) == (1, "active")
        assert f"job {job.id} (work)" in worker.log
        stall(mq, job)
        assert job.info().stalled == stalls
    worker = start(tasks=tasks)
    assert job.get(60) != worker.process.pid


@pytest.mark.slow
def test_isolated_job_is_handed_back_when_its_worker_loses_the_lifespan(mq, queue, start, tmp_path):
    job = mq.remote("sleep").enqueue()
    for _ in range(2):
        mq.run(claim(queue, lease_ms=3_600_000))
        stall(mq, job)
    more = '\n@mq.job(name="sleep")\ndef sleep():\n    print("started", flush=True)\n    time.sleep(600)'
    worker = start("--grace", "0.1", tasks=IN_THREAD + more)
    wait_until(lambda: worker.line() == "started")
    mq.remote("work").enqueue("returns")
    assert (worker.wait(), job.state(), job.info().stalled) == (1, "pending", 2)


@pytest.mark.slow
def test_lease_of_a_job_that_will_stall_is_renewed_until_the_process_exits(mq, server, queue, start):
    more = """
import atexit

@atexit.register
def wait_for_the_test():
    print("exiting", flush=True)
    time.sleep(600)
"""
    job, worker = mq.remote("work").enqueue("hangs"), start("--grace", "0.1", tasks=IN_THREAD + more)
    wait_until(lambda: worker.line() == "exiting")
    with server.client() as client:
        lease_end = partial(client.execute, "ZSCORE", keys(queue).active, job.id)
        before = lease_end()
        wait_until(lambda: lease_end() != before)
    assert job.state() == "active"


@pytest.mark.slow
def test_thread_that_nothing_ends_does_not_keep_a_failed_worker_alive(mq, start):
    more = """
from echomq.worker.lifecycle import own_process
own_process.MARGIN_S = 0.1
threading.Thread(target=time.sleep, args=[600]).start()
"""
    worker = start("--grace", "0", tasks=IN_THREAD.replace("while not os.path", "while os.path") + more)
    assert worker.wait() == 1


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_job_process_is_replaced_after_a_loss_during_a_job_or_while_idle(mq, start, tmp_path):
    work, worker = mq.remote("work"), start("--pool", "1", "--warm", tasks=IN_PROCESS)
    jobs = work.enqueue("returns"), work.enqueue()
    first, second = int(worker.line()), int(worker.line())
    assert [job.get(60) for job in jobs] == [first, second]
    (tmp_path / f"down for {second}").touch()
    third = int(worker.line())
    assert work.enqueue().get(60) == third
    assert "lapsed" not in worker.log


@pytest.mark.slow
def test_job_process_that_loses_its_lifespan_at_once_fails_to_load(start):
    worker = start("--warm", "--pool", "1", tasks=IN_PROCESS.replace("while not os.path", "while os.path"))
    assert worker.wait() == 1
    assert "client raised ConnectionError: refused" in worker.log


@pytest.mark.slow
def test_job_that_reaches_a_job_process_after_its_loss_is_charged_nothing(mq, start, tmp_path):
    more = """
from echomq.worker.inside_job_process.main_loop import _JobLoop
run = _JobLoop._run

def run_after_a_loss(*arguments):
    if not os.path.exists("was down"):
        open("was down", "w").close(), open(f"down for {os.getpid()}", "w").close()
        is_closed.wait()
    return run(*arguments)

_JobLoop._run = run_after_a_loss
"""
    job, worker = mq.remote("work").enqueue(), start("--burst", tasks=IN_PROCESS + more)
    assert worker.wait() == 0
    assert int(worker.line()) != job.get(0) == int(worker.line())
    assert "lapsed" not in worker.log


@pytest.mark.slow
def test_failed_worker_hands_back_a_job_that_waits_for_a_job_process(mq, start):
    more = """
@mq.job(name="apart", process=True)
def apart(): ...

@mq.on_startup
def keep_job_processes_loading():
    if os.environ.setdefault("WORKER", str(os.getpid())) != str(os.getpid()):
        while not os.path.exists("closed"):
            time.sleep(0.01)

mq.on_shutdown(lambda: open("closed", "w").close())
"""
    waiting, running = mq.remote("apart").enqueue(), mq.remote("work").enqueue("returns")
    assert start(tasks=IN_THREAD + more).wait(60) == 1
    assert (waiting.state(), running.state()) == ("pending", "completed")
