"""`mq.testing()` points an app at a test server and restores it afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from echomq import EchoMQ, State, Worker, current_job, jobs, metrics
from echomq.errors import ConnectError, InvalidInputError, NotTestingError, ResultTimeoutError
from echomq.protocol.discovery import queues
from echomq.testing import Throwaway
from support.consumer_scene import until
from support.embedded import alive, is_gone, server_pid
from support.servers import Server, wait_until


def make() -> tuple[EchoMQ, list[str]]:
    mq, ran = EchoMQ("valkey://localhost:1"), list[str]()

    @mq.job(queue="mail", name="send")
    def send(to: str) -> str:
        ran.append(to)
        return to

    return mq, ran


def home_of(url: str) -> Path:
    return Path(urlsplit(url).path).parent


def test_testing_block_starts_a_server_and_removes_it_on_exit() -> None:
    mq, ran = make()
    before = repr(mq)
    with mq.testing() as trial:
        home = home_of(trial.url)
        pid = server_pid(home)
        job = mq.jobs["send"].enqueue("ada")
        assert job.queue == "mail"
        mq.drain_blocking()
        assert job.get() == "ada"
    assert ran == ["ada"]
    assert repr(mq) == before
    assert is_gone(home)
    assert not alive(pid)
    assert not home.exists()
    with pytest.raises(ConnectError):
        mq.jobs["send"].enqueue("eve")


def test_exception_in_the_testing_block_still_removes_the_server() -> None:
    mq, _ = make()
    with pytest.raises(RuntimeError, match="mine"), mq.testing() as trial:  # noqa: PT012  (the block is the point)
        home = home_of(trial.url)
        raise RuntimeError("mine")
    assert not home.exists()
    with pytest.raises(NotTestingError):
        mq.enqueued()


async def test_mq_testing_works_as_an_async_context_manager() -> None:
    mq, ran = make()
    send = mq.jobs["send"]
    async with mq.testing() as trial:
        home = home_of(trial.url)
        handles = await asyncio.gather(*(send.aenqueue(str(n)) for n in range(20)))
        assert (await mq.drain()).completed == 20
        assert await asyncio.gather(*(each.result() for each in handles)) == [str(n) for n in range(20)]
    assert sorted(ran, key=int) == [str(n) for n in range(20)]
    assert not home.exists()


async def test_cancellation_while_entering_the_testing_block_leaves_no_server() -> None:
    mq, _ = make()
    trial = mq.testing()
    opening = asyncio.ensure_future(trial.__aenter__())
    while mq.backend.test is None and not opening.done():
        await asyncio.sleep(0)  # the entry can finish during any longer pause
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    assert mq.backend.test is None
    with pytest.raises(InvalidInputError, match="is not running"):
        assert trial.url


def test_clock_drain_and_assertions_raise_outside_a_testing_block() -> None:
    mq, _ = make()
    for use in (
        lambda: mq.clock,
        mq.enqueued,
        mq.drain_blocking,
        lambda: mq.assert_enqueued("send"),
        lambda: mq.assert_not_enqueued("send"),
    ):
        with pytest.raises(NotTestingError, match=r"use it inside `with mq\.testing\(\):`"):
            use()


def test_testing_blocks_can_nest_but_cannot_be_reentered() -> None:
    mq, _ = make()
    send = mq.jobs["send"]
    with Throwaway() as one, Throwaway() as other, mq.testing(one) as outer:
        send.enqueue("outer")
        with mq.testing(other):
            assert mq.enqueued() == []
            send.enqueue("inner")
        assert [job.args for job in mq.enqueued()] == [("outer",)]
        with pytest.raises(InvalidInputError, match="has already been entered"):
            outer.__enter__()
        assert mq.backend.test is outer


def test_use_server_inside_a_testing_block_is_undone_on_exit(server: Server) -> None:
    mq, _ = make()
    before = repr(mq)
    with mq.testing():
        mq.use_server(server.url)
        assert repr(mq) != before
    assert repr(mq) == before


def test_a_throwaway_server_is_empty_for_each_test() -> None:
    mq, ran = make()
    send = mq.jobs["send"]
    with Throwaway() as server:
        for n in range(3):
            with mq.testing(server) as trial:
                assert trial.url == server.url
                assert mq.enqueued() == []
                send.options(lane="acme", dedup="k").enqueue(str(n))
                send.every(hours=1, name="hourly").register("x")
                assert mq.connection().run(metrics.counts("mail")).pending == 0
        home = home_of(server.url)
    assert not home.exists()
    assert ran == []


def test_two_apps_may_share_a_throwaway_server_in_one_test() -> None:
    one, ran = make()
    other, also_ran = make()
    with Throwaway() as server:
        with one.testing(server), other.testing(server):
            one.jobs["send"].enqueue("one")
            other.jobs["send"].enqueue("other")
            assert one.enqueued() == other.enqueued()
            with one.testing(server):
                one.jobs["send"].enqueue("inner")
                assert one.drain_blocking().completed == 1
            assert other.drain_blocking().completed == 2
            assert (ran, sorted(also_ran)) == (["inner"], ["one", "other"])
        with EchoMQ(server.url) as anybody:
            assert anybody.run(queues()) == ()


async def test_sync_testing_block_in_a_coroutine_closes_async_connections() -> None:
    mq, _ = make()
    with mq.testing():
        await mq.jobs["send"].aenqueue("ada")
        conn = await mq.aconnection()
    await until(lambda: "closed" in repr(conn))


def test_apps_with_different_fences_can_reuse_one_throwaway_server() -> None:
    with Throwaway() as server:
        for fence in ("echomq:4.0.0", "mine:1"):
            with EchoMQ(fence=fence).testing(server) as trial:
                trial.mq.run(jobs.pending_size("default"))


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_throwaway_server_exits_after_its_owner_process_is_killed(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.environ["ECHOMQ_IDLE_SECONDS"] = "0.2"
        server = Throwaway().start()
        os.write(writing, server.url.encode())
        signal.pause()
    home = home_of(os.read(reading, 1_000).decode())
    assert not is_gone(home)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    os.close(reading)
    os.close(writing)
    wait_until(lambda: is_gone(home), what="the end of the server")
    for each in sorted(home.rglob("*"), reverse=True):
        each.unlink() if not each.is_dir() else each.rmdir()
    home.rmdir()


@pytest.mark.repeated
@pytest.mark.parametrize("own", [True, False])
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_child_exiting_the_block_leaves_the_parents_server_and_jobs(server: Server, *, own: bool) -> None:
    mq, ran = make()
    with mq.testing(None if own else server.url):
        mq.jobs["send"].enqueue("ada")
        pid = os.fork()
        if pid == 0:
            with contextlib.suppress(BaseException):
                mq.backend.test.__exit__(None, None, None)  # type: ignore[union-attr]
                gc.collect()
            os._exit(0 if mq.backend.test is None else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        assert [job.args for job in mq.enqueued()] == [("ada",)]
        mq.drain_blocking()
    assert ran == ["ada"]


@pytest.mark.slow
def test_unstopped_throwaway_server_is_removed_at_process_exit() -> None:
    program = "from echomq.testing import Throwaway; server = Throwaway().start(); print(server.url)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert not home_of(done.stdout.strip()).exists()


@pytest.mark.filterwarnings("ignore::echomq.errors.UndeclaredQueueWarning")
def test_testing_block_with_a_url_leaves_existing_keys_untouched(server: Server) -> None:
    mq, ran = make()
    send = mq.jobs["send"]
    with EchoMQ(server.url) as other:
        other.run(jobs.enqueue("mail", "JOB0NgWEfAEJfs", b"mine"))
        with server.client() as client:
            before = sorted(client.execute("KEYS", "*"))
            with mq.testing(server.url) as trial:
                job = send.enqueue("ada")
                assert job.queue == f"{trial.aside}mail"
                send.options(queue="stray:[x]*", lane="acme").after(hours=1).enqueue("eve")
                assert [each.args for each in mq.enqueued()] == [("ada",), ("eve",)]
                assert mq.drain_blocking().scheduled == 1
                assert job.get() == "ada"
                mq.clock.advance(hours=1)
                mq.drain_blocking()
            assert sorted(client.execute("KEYS", "*")) == before
    assert ran == ["ada", "eve"]


def test_objects_created_before_the_block_use_the_test_queues(server: Server) -> None:
    mq = EchoMQ("valkey://localhost:1", prefix="staging")

    @mq.job(queue="mail", name="send")
    def send(to: str) -> None: ...

    elsewhere = send.options(queue="mail")
    call = elsewhere.s("call")
    hourly = elsewhere.every(hours=1, name="hourly")
    lane = mq.lane("acme", queue="mail")
    with mq.testing(server.url) as trial:
        place = f"{trial.aside}staging:mail"
        assert (mq.queues, Worker(mq).queues, mq.queue_name(place), mq.queue_name("mail")) == (
            *((place,), (place,)),
            *(place, place),
        )
        assert elsewhere.enqueue("a").queue == send.enqueue("b").queue == place
        (sent,) = mq.enqueue_many([call])
        hourly.register("c")
        lane.limit(2)

        @mq.job(name="late")
        def late() -> None: ...

        assert {sent.queue, hourly.queue, lane.queue, send.handle(sent.id).queue} == {place}
        assert [info.queue for info in mq.schedules()] == [place]
        assert mq.default_queue == late.queue == f"{trial.aside}staging:default"
    assert (mq.queues, late.queue, hourly.queue) == (
        *(("staging:mail", "staging:default"), "staging:default"),
        "staging:mail",
    )


def test_unreachable_or_invalid_server_raises_and_leaves_the_app_unchanged(server: Server) -> None:
    mq, _ = make()
    before = repr(mq)
    with pytest.raises(ConnectError), mq.testing("valkey://localhost:1"):
        pytest.fail("it cannot begin")
    with pytest.raises(InvalidInputError):
        mq.testing(7)  # type: ignore[call-overload]
    assert (repr(mq), mq.backend.test) == (before, None)


@pytest.mark.repeated
def test_testing_block_leaves_no_open_connections(start_server: Callable[..., Server]) -> None:
    mq, _ = make()
    server = start_server()

    def clients() -> int:
        with server.client() as client:
            return len(client.execute("CLIENT", "LIST").splitlines())

    before = clients()
    for _ in range(3):
        with mq.testing(server.url):
            mq.jobs["send"].enqueue("a")
            mq.drain_blocking()
    gc.collect()
    wait_until(lambda: clients() == before, what="the end of the connections")


@pytest.mark.slow
def test_job_process_uses_the_test_server_and_queues(server: Server) -> None:
    with mq_in_module.testing(server.url) as trial:
        job = in_process.enqueue(2)
        done = mq_in_module.drain_blocking()
        assert done.completed == 2, done.runs
        assert job.get() == f"{trial.aside}default"
        assert job.state() is State.COMPLETED


mq_in_module = EchoMQ("valkey://localhost:1")


@mq_in_module.job(process=True)
def in_process(n: int) -> str:
    other.enqueue(n)
    return current_job().queue


@mq_in_module.job
def other(n: int) -> int:
    return n


@pytest.mark.parametrize("by_url", [True, False])
def test_drain_runs_only_its_own_apps_jobs(server: Server, by_url: bool) -> None:
    web, reports, url = EchoMQ(), EchoMQ(), server.url if by_url else None
    greet, count = web.job(name="greet")(lambda: 1), reports.job(name="count")(lambda: 2)
    with web.testing(url), reports.testing(url):
        sent = [greet.enqueue(), count.after(60).enqueue()]
        web.clock.advance(60)
        assert [run.name for run in web.drain_blocking().runs] == ["greet"]
        assert [run.name for run in reports.drain_blocking().runs] == ["count"]
        assert [web.handle(job.id).get() for job in sent] == [1, 2]


def test_get_on_an_undrained_job_times_out_and_suggests_drain(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.app.client.blocking_wait.PATIENCE_S", 0.01)
    mq, _ = make()
    with mq.testing(server.url):
        job = mq.jobs["send"].enqueue("ada")
        for timeout in (None, 0, 0.05):
            with pytest.raises(ResultTimeoutError, match=r"is pending.*mq\.drain_blocking"):
                job.get(timeout)
