"""An ordered lane waits for a job that is to run again, and for no job that is gone."""

from __future__ import annotations

import asyncio
import math
import signal
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, Job, LaneInfo, Retry, Snooze, State, Worker, current_job
from echomq.errors import JobDefinitionError
from echomq.protocol.keys import keys
from echomq.runtime.consumer import stale_claims
from support.apps import burst
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.servers import Server, wait_until
from support.subprocesses import NOTING, noted, starting

HOUR = 3_600


class Books:
    """An ordered job, whose entries do what `once` has for them in their first run."""

    def __init__(self, mq: EchoMQ, **options: Any) -> None:
        self.mq, self.ran = mq, list[str]()
        self.once: dict[str, Callable[[], object]] = {"bad": self.raises(OSError("busy"))}

        def book(account: str, entry: str) -> None:
            self.ran.append(entry)
            self.once.pop(entry, bool)()

        self.book = mq.job(name="book", lane_by="account", lane_ordered=True, **{"backoff": HOUR} | options)(book)

    @staticmethod
    def raises(error: BaseException) -> Callable[[], None]:
        def fail() -> None:
            raise error

        return fail

    def drain(self, hours: float = 0, **options: Any) -> list[str]:
        self.mq.clock.advance(hours=hours)
        self.mq.drain_blocking(**options)
        ran, self.ran = self.ran, []
        return ran

    def blocked(self, **options: Any) -> tuple[Job[None], Job[None]]:
        """Return a job that has failed, and the one behind it."""
        bad, behind = self.book.options(**options).enqueue("acme", "bad"), self.book.enqueue("acme", "behind")
        assert self.drain() == ["bad"]
        return bad, behind


def acme(mq: EchoMQ) -> LaneInfo:
    (lane,) = mq.inspect.lanes()
    return lane


@pytest.fixture
def books(mq: EchoMQ, server: Server) -> Iterator[Books]:
    with mq.testing(server.url):
        yield Books(mq)


def test_lane_ordered_requires_a_lane_and_refuses_lane_limit_above_1(mq: EchoMQ) -> None:
    for options, said in (
        ({}, "lane_ordered requires a lane, but the job has none"),
        ({"lane": "a", "lane_limit": 2}, "remove lane_limit=2"),
        ({"lane": "a", "lane_limit": math.inf}, "remove lane_limit=inf"),
    ):
        with pytest.raises(JobDefinitionError, match=said):
            mq.job(lane_ordered=True, **options)
    with pytest.raises(ValueError, match="lane_ordered must be"):
        mq.job(lane="a", lane_ordered="yes")
    assert mq.job(name="a", lane="a", lane_ordered=True, lane_limit=1, lane_rate="5/s")(len).send_options.lane_rule == (
        "1 5 1000"
    )
    assert mq.job(name="b", lane_ordered=False)(len).send_options.lane_rule is None


@pytest.mark.parametrize("other", [{}, {"lane_limit": 1}])
def test_jobs_sharing_a_lane_must_agree_on_lane_ordered(mq: EchoMQ, other: dict[str, Any]) -> None:
    def refund(account: str) -> None: ...

    Books(mq)
    with pytest.raises(JobDefinitionError, match=r"'book' \(ordered\) and 'refund' \(not ordered\) share lanes"):
        mq.job(name="refund", lane_by="account", **other)(refund)
    with pytest.raises(JobDefinitionError, match="only if all its jobs have lane_ordered=True"):
        mq.remote("refund", lane_by="account", **other)
    mq.job(name="apart", lane="refunds", lane_by="account", **other)(refund)
    mq.job(name="refund", lane_by="account", lane_ordered=True)(refund)


@pytest.mark.table
@pytest.mark.parametrize("error", [OSError("busy"), Retry(after=HOUR), Snooze(HOUR)], ids=repr)
def test_retry_or_snooze_blocks_only_its_own_ordered_lane(books: Books, error: Exception) -> None:
    books.once["bad"] = books.raises(error)
    books.blocked()
    books.book.enqueue("ada", "other")
    assert books.drain(hours=0.5) == ["other"]
    assert books.drain(hours=0.6) == ["bad", "behind"]
    assert books.mq.inspect.lanes() == []


@pytest.mark.parametrize("error", [OSError("busy"), Snooze(HOUR)], ids=repr)
def test_retry_or_snooze_delay_that_blocks_a_lane_is_capped_at_the_jobs_expiry(books: Books, error: Exception) -> None:
    books.once["bad"] = books.raises(error)
    bad, _ = books.blocked(expires=HOUR / 4)
    assert bad.info().due < datetime.now(UTC) + timedelta(minutes=16)
    assert [books.drain(hours=0.4) for _ in range(3)] == [[], [], ["bad", "behind"]]


def test_backoff_still_blocks_the_lane_when_time_is_frozen_in_the_past(books: Books, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.client.server_clock.wall_clock_ms", lambda: 1_750_000_000_000)
    books.blocked(expires=2 * HOUR)
    assert books.drain(hours=1.1) == ["bad", "behind"]


def test_expired_unknown_job_does_not_block_the_lane(mq: EchoMQ) -> None:
    books, new = Books(mq), mq.remote("new", lane="acme", lane_ordered=True)
    stale = new.options(expires=HOUR).at(datetime.now(UTC) - timedelta(days=1)).enqueue()
    burst(mq)
    books.book.enqueue("acme", "behind")
    burst(mq)
    assert (books.ran, stale.info().error.startswith("expired")) == (["behind"], True)


def test_timed_out_job_blocks_the_lane_until_its_retry(mq: EchoMQ, may_time_out) -> None:
    @mq.job(name="hang", lane="acme", lane_ordered=True, timeout=0.01, backoff=HOUR)
    async def hang() -> None:
        may_time_out.set()
        await asyncio.Event().wait()

    first, second = hang.enqueue(), hang.enqueue()
    burst(mq)
    assert (first.info().failures, second.info().attempts, acme(mq).waits_for) == (1, 0, first.id)


def test_job_unknown_to_the_worker_blocks_the_lane(mq: EchoMQ, server: Server, queue: str) -> None:
    books = Books(mq)
    with EchoMQ(server.url, default_queue=queue) as newer:
        new = newer.remote("new", lane="acme", lane_ordered=True).enqueue()
    books.book.enqueue("acme", "behind")
    burst(mq)
    assert (books.ran, new.state(), new.info().attempts > 0) == ([], State.PENDING, True)


def test_job_handed_back_before_starting_stays_first_in_its_lane(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    sort, late = stale_claims.ClaimCheck.sort, [math.inf]
    monkeypatch.setattr(stale_claims, "not_begun", lambda _: stale_claims.Later(HOUR * 1_000))
    monkeypatch.setattr(
        stale_claims.ClaimCheck, "sort", lambda self, jobs, now: sort(self, jobs, late.pop() if late else now)
    )
    books = Books(mq)
    first, _ = books.book.enqueue("acme", "first"), books.book.enqueue("acme", "second")
    burst(mq)
    assert (books.ran, acme(mq).waits_for) == ([], first.id)


def test_blocked_lane_is_explained_in_info_but_not_reported_as_a_queue_problem(books: Books, queue: str) -> None:
    bad, behind = books.blocked()
    info, lane, mq = bad.info(), acme(books.mq), books.mq
    assert (info.state, info.cause, info.due) == (State.PENDING, "OSError: busy", lane.opens)
    assert info.why.startswith("its retry is not due before")
    assert info.why.endswith("lane acme is ordered, and waits for it")
    assert (info.timeline[-1].kind, info.timeline[-1].ongoing) == ("backoff", True)
    assert f"lane acme is ordered, and waits for the retry of job {bad.id} until" in behind.info().why
    assert (behind.info().due, lane.waits_for, lane.paused, lane.claimable) == (None, bad.id, False, 0)
    assert [job.id for job in mq.inspect.jobs(queue, state="retrying")] == [bad.id]
    whole = mq.queue(queue).info()
    assert (whole.problems, "lane acme waits for a retry until" in whole.why) == ((), True)


@pytest.mark.table
@pytest.mark.parametrize(
    ("act", "then"),
    [
        (lambda mq, job: job.cancel(), ["behind"]),
        (lambda mq, job: job.remove(), ["behind"]),
        (lambda mq, job: job.promote(), ["bad", "behind"]),
        (lambda mq, job: mq.inspect.jobs(job.queue, state="retrying").promote() == 1, ["bad", "behind"]),
        (lambda mq, job: mq.lane("acme").resume() is None, ["bad", "behind"]),
    ],
    ids=["cancel", "remove", "promote", "promote all", "resume"],
)
def test_cancel_remove_promote_or_resume_unblocks_the_lane(
    books: Books, act: Callable[..., object], then: list[str]
) -> None:
    bad, _ = books.blocked()
    assert act(books.mq, bad)
    assert books.drain() == then


def test_promoting_or_cancelling_a_later_job_does_not_unblock_the_lane(books: Books) -> None:
    _, behind = books.blocked()
    books.book.enqueue("acme", "last")
    assert not behind.promote()
    assert behind.cancel()
    assert (books.drain(), books.drain(hours=2)) == ([], ["bad", "last"])


@pytest.mark.parametrize("pauses_first", [True, False])
def test_lane_pause_remains_after_the_blocking_job_is_cancelled(books: Books, pauses_first: bool) -> None:
    def pause_and_fail() -> None:
        current_job().pause_lane(minutes=30)
        raise OSError("429")

    if pauses_first:
        books.once["bad"] = pause_and_fail
    bad, _ = books.blocked()
    if not pauses_first:
        books.mq.lane("acme").pause(minutes=30)
    bad.cancel()
    assert acme(books.mq).paused
    assert (books.drain(), books.drain(hours=0.6)) == ([], ["behind"])


def test_dead_or_expired_job_unblocks_the_lane(books: Books) -> None:
    books.book.options(max_attempts=1).enqueue("acme", "bad")
    stale = books.book.at(datetime.now(UTC) - timedelta(days=1)).options(expires=60).enqueue("acme", "stale")
    books.book.enqueue("acme", "behind")
    assert (books.drain(), stale.state()) == (["bad", "behind"], State.DEAD)


def test_drain_with_retries_skips_the_backoff_and_keeps_lane_order(books: Books) -> None:
    books.book.enqueue("acme", "bad"), books.book.enqueue("acme", "behind")
    assert books.drain(retries=True) == ["bad", "bad", "behind"]


def test_dedup_replace_updates_the_blocking_jobs_arguments_and_due_time(books: Books) -> None:
    key = Dedup("balance", replace=True)
    books.blocked(dedup=key)
    assert books.book.options(dedup=key).after(minutes=30).enqueue("acme", "newer").duplicate
    assert (books.drain(), books.drain(hours=0.6)) == ([], ["newer", "behind"])


def test_dedup_replace_during_a_failing_run_applies_to_its_retry(books: Books) -> None:
    replacing = books.book.options(dedup=Dedup("balance", replace=True))

    def replace_and_fail() -> None:
        replacing.enqueue("acme", "newer")
        raise OSError("busy")

    books.once["bad"] = replace_and_fail
    replacing.enqueue("acme", "bad"), books.book.enqueue("acme", "behind")
    assert books.drain()[:2] == ["bad", "newer"]


def test_schedule_skips_no_runs_while_its_lane_is_blocked(books: Books) -> None:
    books.blocked()
    books.book.every(minutes=10, name="tick").register("acme", "tick")
    assert [books.drain(hours=0.17) for _ in range(3)] == [[]] * 3
    assert books.mq.lane("acme").depth() == 5


def test_sleeping_job_unblocks_its_lane_but_its_retry_blocks_it(books: Books) -> None:
    def naps() -> None:
        books.once["naps"] = lambda: (current_job().sleep("nap", HOUR), books.raises(OSError("busy"))())
        current_job().sleep("nap", HOUR)

    books.once["naps"] = naps
    books.book.enqueue("acme", "naps"), books.book.enqueue("acme", "passes")
    assert books.drain() == ["naps", "passes"]
    assert books.drain(hours=1.1) == ["naps"]
    books.book.enqueue("acme", "behind")
    assert (books.drain(), books.drain(hours=1.1)) == ([], ["naps", "behind"])


async def test_lane_order_is_kept_across_retries_on_a_cluster(cluster: ClusterServers, queue: str) -> None:
    async with EchoMQ(cluster.url, default_queue=queue, queues=[f"{queue}-{n}" for n in range(10)]) as mq:
        books = Books(mq, backoff=0.02)
        books.once = {str(n): books.raises(OSError("busy") if n % 2 else Snooze(0.02)) for n in range(6)}
        await mq.aenqueue_many(books.book.s("acme", str(n)) for n in range(6))
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        try:
            await until(lambda: len(books.ran) == 12)
        finally:
            worker.stop()
            await serving
    assert books.ran == sorted("012345" * 2)


TASKS = f"""{NOTING}
@mq.job(name="book", lane="acme", lane_ordered=True, process=True, backoff=0.02)
def book(number):
    times = sum(line.split()[0] == str(number) for line in (here / "ran").read_text().splitlines())
    note("ran", number)
    if (number, times) == (0, 0):
        raise OSError("busy")
    if (number, times) == (1, 0):
        os._exit(1)
    if number in (2, 3) and times == 0:
        time.sleep(600)
"""


@pytest.mark.slow
def test_lane_order_of_process_jobs_survives_a_crash_a_stop_and_a_kill(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    def ran() -> list[int]:
        return [number for number, _ in noted(tmp_path / "ran")]

    (tmp_path / "ran").touch()
    book = mq.remote("book", lane="acme", lane_ordered=True)
    jobs = mq.enqueue_many(book.s(number) for number in range(5))
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        worker = start("--grace", "0")
        wait_until(lambda: 2 in ran(), what="the job that is stopped")
        worker.signal(signal.SIGTERM)
        worker.wait()
        worker = start()
        wait_until(lambda: 3 in ran(), what="the job that is killed")
        worker.signal(signal.SIGKILL)
        worker.wait()
        mq.connection().execute("HSET", keys(queue).job(jobs[3].id), "reprieve", 1)
        mq.connection().execute("ZADD", keys(queue).active, "XX", 1, jobs[3].id)
        start()
        wait_until(lambda: 4 in ran(), what="the last job")
    assert ran() == [0, 0, 1, 1, 2, 2, 3, 3, 4]
