"""A job that resumes meets deploys, lost leases, dying processes, outages, failovers and a cluster."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from echomq import EchoMQ, Signal, State, Worker, admin, audit, current_job, jobs, metrics
from echomq.app.jobs.resuming import memo as run_memo
from echomq.protocol.backoff import Fixed
from echomq.protocol.keys import keys
from echomq.protocol.verbs import memo
from echomq.protocol.verbs.lapses import recover
from echomq.runtime.lease_keeper import LeaseKeeper
from echomq.runtime.maintenance.lapse_sweep import LapseSweep
from support.apps import burst, state_is
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.deployments.sentinel import SentinelServers
from support.proxy import Proxy
from support.resuming import death, entries, row, stop_now
from support.servers import Server, wait_until

GO = Signal("go", int)


def is_stopping(mq: EchoMQ) -> bool:
    """Whether the running job's worker has told the server that it stops."""
    job = current_job()
    return mq.run(metrics.row(job.queue, job.id)).get("run", b"").endswith(b"stopping")


@pytest.mark.table
@pytest.mark.parametrize("where", ["at a save", "at a save in a step", "at a step", "after other code"])
def test_a_stopping_worker_hands_a_job_back_without_a_failure(mq: EchoMQ, monkeypatch, where: str) -> None:
    ran = list[int]()

    def item(number: int) -> None:
        ran.append(number)
        if number == 1:
            stop_now(mq, worker)

    def loop() -> None:
        done = current_job().cursor("items", 0)
        for number in range(done.value, 4):
            item(number)
            done.save(number + 1)

    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        job = current_job()
        if where == "at a save":
            loop()
        elif where == "at a save in a step":
            job.step("loop", loop)
        for number in range(4) if where == "at a step" else ():
            job.step(str(number), item, number)
        for number in range(4) if where == "after other code" else ():
            job.step(str(number), ran.append, number)
            if ran == [0, 1] and number == 1 and worker is not None:
                stop_now(mq, worker)

    if where == "after other code":
        monkeypatch.setattr(run_memo, "_MAX_STANDING_AGE_S", 0)
    job, worker = work.enqueue(), Worker(mq)
    worker.run()
    assert (ran, job.state(), job.info().failures) == ([0, 1], State.PENDING, 0)
    worker = None
    burst(mq)
    assert (ran, job.state()) == ([0, 1, 2, 3], State.COMPLETED)


async def test_stopping_worker_does_not_interrupt_concurrent_steps(mq: EchoMQ, working) -> None:
    began, over = asyncio.Event(), asyncio.Event()

    async def slow() -> None:
        began.set()
        await over.wait()

    async def stop() -> None:
        await began.wait()
        worker.stop()
        await until(lambda: asyncio.to_thread(is_stopping, mq))

    async def quick() -> None:
        await current_job().astep("stop", stop)
        await current_job().astep("beside", asyncio.sleep, 0)
        over.set()

    @mq.job(name="work")
    async def work() -> None:
        await asyncio.gather(current_job().astep("slow", slow), quick())
        await current_job().astep("alone", asyncio.sleep, 0)

    job = await work.aenqueue()
    async with working(grace=timedelta(seconds=40)) as worker:
        await over.wait()
    assert await asyncio.to_thread(entries, job) == {"step:slow", "step:stop", "step:beside"}


def test_a_stopping_worker_lets_a_job_finish_its_clean_up(mq: EchoMQ) -> None:
    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        try:
            raise OSError
        finally:
            current_job().step("refund", stop_now, mq, worker)
            current_job().step("return", int)

    job, worker = work.enqueue(), Worker(mq)
    worker.run()
    assert (job.state(), entries(job)) == (State.DEAD, {"step:refund", "step:return"})


@pytest.fixture
def no_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep workers from renewing a lease that the test has ended."""
    monkeypatch.setattr(LeaseKeeper, "_keep", lambda *_: None)


@pytest.fixture
def no_sweeps(monkeypatch: pytest.MonkeyPatch, queue: str) -> None:
    """Keep workers from recovering or extending a lease that the test has ended: they sweep an empty queue."""
    monkeypatch.setattr(LapseSweep, "call", lambda _: recover(f"{queue}-empty", max_stalled=1))


def lose_lease(mq: EchoMQ) -> None:
    job = current_job()
    mq.connection().execute("ZADD", keys(job.queue).active, 1, job.id)


@pytest.mark.usefixtures("no_renewals", "no_sweeps")
def test_step_recorded_with_a_stale_token_is_rejected_and_ends_the_run(mq: EchoMQ, queue: str) -> None:
    ran = list[str]()

    def overtaken() -> None:
        lose_lease(mq)
        mq.run(jobs.reap(queue))
        assert mq.run(jobs.claim(queue))
        worker.stop()

    @mq.job(name="work")
    def work() -> None:
        current_job().step("first", overtaken)
        ran.append("went on")

    job, worker = work.enqueue(), Worker(mq, concurrency=1, lease=3_600)
    worker.run()
    assert (ran, entries(job), row(job)["state"], row(job)["attempts"]) == ([], set(), b"active", b"2")


@pytest.mark.usefixtures("no_renewals", "no_sweeps")
def test_expired_lease_records_the_current_step_but_does_not_start_the_next(mq: EchoMQ) -> None:
    tokens = list[bytes]()

    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        current_job().step("first", lambda: tokens.append(row(job)["attempts"]) or lose_lease(mq))
        current_job().step("second", lambda: tokens.append(row(job)["attempts"]))

    job = work.enqueue()
    burst(mq, concurrency=1, lease=3_600)
    assert (tokens, job.state()) == ([b"1", b"2"], State.COMPLETED)


@pytest.mark.usefixtures("no_sweeps")
@pytest.mark.parametrize("was_elsewhere", [False, True])
async def test_job_reclaimed_by_the_same_worker_continues_with_the_new_token(
    mq: EchoMQ, queue: str, working, was_elsewhere
) -> None:
    ran = list[str]()

    async def lapse() -> None:
        job = current_job()
        # The first renewal sets the lock. If it came while the lease is gone, the run would end as lost.
        conn = await mq.aconnection()
        await until(lambda: conn.execute("EXISTS", keys(queue).subkey(job.id, "lock")))
        await mq.arun(admin.pause_queue(queue))
        await asyncio.to_thread(lose_lease, mq)
        await mq.arun(jobs.reap(queue))
        if was_elsewhere:
            await conn.execute("HINCRBY", keys(queue).job(job.id), "attempts", 1)
            await mq.arun(memo.put(queue, job.id, 2, "step:second", b"", max_bytes=9))
        await mq.arun(admin.resume_queue(queue))
        await until(lambda: sum(each.tally.claimed for each in worker.consumers) == 2)

    async def note(what: str) -> None:
        ran.append(what)

    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        ran.append("top")
        await current_job().astep("first", lapse)
        await current_job().astep("second", note, "second")

    async with working(lease=3_600) as worker:
        await state_is(await work.aenqueue(), State.COMPLETED)
    assert ran == (["top", "top"] if was_elsewhere else ["top", "second"])


def test_step_record_is_resent_after_a_lost_reply_without_rerunning_the_step(server: Server, queue: str) -> None:
    ran = list[int]()
    with Proxy(server) as proxy, EchoMQ(server.url, default_queue=queue) as mq, EchoMQ(proxy.url) as far:

        @mq.job(name="work", max_attempts=1)
        def work() -> int:
            return current_job().step("s", effect)

        def effect() -> int:
            far.connection()
            mq.run = far.run  # type: ignore[method-assign]  # the worker's own calls keep their way
            proxy.lose_next_reply(lambda: ran.append(0))
            ran.append(7)
            return 7

        job = work.enqueue()
        burst(mq)
        assert (job.get(0), ran) == (7, [7, 0])


async def test_async_step_that_ends_while_the_server_is_down_does_not_run_again(start_server, monkeypatch) -> None:
    server, ran, errors = start_server(aof=True), list[str](), list[Exception]()
    handle_error = run_memo.Memo._end_unless_temporary
    monkeypatch.setattr(
        run_memo.Memo, "_end_unless_temporary", lambda *args: errors.append(args[1]) or handle_error(*args)
    )
    monkeypatch.setattr(run_memo, "_RETRY_S", 0.01)
    monkeypatch.setattr("echomq.runtime.periodic_loop.pauses_after_failures", lambda _: Fixed(10))

    async def charge() -> int:
        ran.append("step")
        server.kill9()
        return 7

    async with EchoMQ(server.url, patience=0) as mq:

        @mq.job(name="work", max_attempts=1)
        async def work() -> tuple[int, list[str]]:
            ran.append("job")
            charged = await current_job().astep("charge", charge)
            return charged, sorted(await asyncio.to_thread(entries, job))

        job, worker = await work.aenqueue(), Worker(mq, lease=3_600)
        serving = asyncio.create_task(worker.serve())
        try:
            await until(lambda: errors, "a failed attempt to record the step")
            server.start()
            result = await job.result()
        finally:
            worker.stop()
            await serving

    assert result == (7, ["step:charge"])
    assert ran == ["job", "step"]


in_processes = EchoMQ("valkey://localhost:1")


@in_processes.job(name="child")
def child(number: int) -> int:
    return 2 * number


@in_processes.job(name="apart", process=True, max_attempts=1)
def apart(path: str) -> list[object]:
    def note(what: str) -> int:
        with Path(path).open("a") as out:
            out.write(f"{what} ")
        return os.getpid()

    job = current_job()
    first, done = job.step("first", note, "first"), job.cursor("deaths", 0)
    if not done.value:
        done.save(1)
        os._exit(1)
    doubled = job.gather("g", [child.s(job.receive(GO, timeout=60) or 0)])
    return [first != job.step("last", note, "last"), *doubled]


@in_processes.job(name="doomed", process=True)
def doomed() -> None:
    job = current_job()
    try:
        job.receive(GO, timeout=0)
        job.receive(GO, timeout=0)
        job.step("unstorable", lambda: object())
    finally:
        job.step("clean up", os.getpid)


@in_processes.job(name="refused", process=True, max_attempts=1)
def refused() -> None:
    if not (deaths := current_job().cursor("deaths", 0)).value:
        deaths.save(1)
        os._exit(1)
    current_job().step("parse", int, "seven")


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_failed_step_in_a_job_process_is_named_in_the_job_info(server: Server) -> None:
    with in_processes.testing(server.url):
        job = refused.enqueue()
        wait_until(lambda: burst(in_processes) or job.state() == "dead")
        assert [each.name for each in job.info().timeline if each.error] == ["run", "attempt 1", "parse"]
        assert job.info().cause.startswith("failed in step parse: ValueError")


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_job_process_records_its_waits_and_a_cleanup_step_despite_a_fatal_error(server: Server) -> None:
    with in_processes.testing(server.url):
        job = doomed.enqueue()
        wait_until(lambda: in_processes.drain_blocking() and job.state() is State.DEAD)
        assert "step 'unstorable' cannot be kept" in death(job)
        assert entries(job) == {"timeout:go:1", "signal:go", "step:clean up"}


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_a_job_process_resumes_after_its_death_and_after_waits(server: Server, tmp_path: Path) -> None:
    with in_processes.testing(server.url):
        job = apart.enqueue(str(tmp_path / "ran"))
        job.signal(GO, 21)
        in_processes.drain_blocking()
        assert (job.get(0), (tmp_path / "ran").read_text()) == ([True, 42], "first last ")


def test_recorded_progress_resets_stall_counts_but_keeps_the_job_isolated(mq: EchoMQ, queue: str) -> None:
    job = mq.job(name="work")(lambda: None).enqueue()
    for position, stalls in ((b"1", (b"2", b"0")), (b"1", (b"9", b"2")), (b"2", (b"2", b"0"))):
        mq.connection().execute("HSET", keys(queue).job(job.id), "stalled", 9, "stalled_alone", 2)
        mq.run(memo.put(queue, job.id, 0, "cursor:c", position, max_bytes=9))
        assert (row(job)["stalled"], row(job)["stalled_alone"]) == stalls


def test_audit_reports_a_job_still_waiting_for_a_delivered_signal(mq: EchoMQ, queue: str) -> None:
    job = mq.job(name="work")(lambda: current_job().receive(GO, timeout=60)).enqueue()
    burst(mq)
    job.signal(GO, 1)
    assert mq.run(audit.audit(queue)) == ()
    mq.run(jobs.reschedule(queue, job.id, delay_ms=60_000))
    assert [each.what for each in mq.run(audit.audit(queue))] == ["waits for signal:go, which has come"]


def order_on(mq: EchoMQ, queues: list[str], ran: list[object], meanwhile: Callable[[], object] = int):
    @mq.job(name="part")
    def part(number: int) -> int:
        ran.append(number)
        return number

    def bill() -> None:
        ran.append("bill")
        meanwhile()

    @mq.job(name="order", max_attempts=1)
    def order() -> list[int | None]:
        job = current_job()
        job.step("open", ran.append, "open")
        job.step("bill", bill)
        job.sleep("nap", 0.01)
        parts = job.gather("parts", [part.options(queue=name).s(n) for n, name in enumerate(queues)])
        return [*parts, job.receive(GO, timeout=600)]

    return order


def finish(mq: EchoMQ, order) -> object:
    job, worker = order.enqueue(), Worker(mq)
    serving = threading.Thread(target=worker.run)
    serving.start()
    try:
        wait_until(lambda: row(job).get("waits") == b"signal:go")
        assert job.signal(GO, 9)
        return job.get(40)
    finally:
        worker.stop()
        serving.join()


def test_gather_works_with_children_on_any_cluster_node(cluster: ClusterServers) -> None:
    queues, ran = [cluster.queue_on(node) for node in cluster.primaries], list[object]()
    with EchoMQ(cluster.url, default_queue=queues[0], queues=queues) as mq:
        assert finish(mq, order_on(mq, queues, ran)) == [0, 1, 2, 9]
    assert sorted(map(str, ran)) == ["0", "1", "2", "bill", "open"]


@pytest.mark.slow
def test_a_failover_in_a_step_repeats_no_step(start_sentinels: Callable[..., SentinelServers], queue: str) -> None:
    servers, ran = start_sentinels(sentinels=1), list[object]()
    with EchoMQ(servers.url, default_queue=queue, replicas=1) as mq:
        assert finish(mq, order_on(mq, [queue], ran, servers.fail_over)) == [0, 9]
    assert ran == ["open", "bill", 0]
