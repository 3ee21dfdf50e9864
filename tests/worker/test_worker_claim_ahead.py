"""Where claiming ahead meets the rest of a worker. Here it claims all that it may, and jobs wait without a limit."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections import Counter
from contextvars import ContextVar
from pathlib import Path
from time import monotonic
from typing import Any

import pytest

from echomq import EchoMQ, Worker, admin, current_job, lanes, metrics
from echomq.protocol.keys import keys
from echomq.protocol.verbs.lanes import rate as set_lane_rate
from echomq.runtime.consumer import claim_ahead
from echomq.runtime.consumer.line import MAX_AHEAD
from echomq.runtime.consumer.slots import Slots
from support.claiming_ahead import GREEDY, claim_greedily, count_all_as_brief
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.servers import Server, wait_until
from support.subprocesses import NOTING, noted, starting

pytestmark = pytest.mark.filterwarnings("ignore::echomq.errors.BlockingCallWarning")


@pytest.fixture(autouse=True)
def greedy(monkeypatch: pytest.MonkeyPatch) -> None:
    claim_greedily(monkeypatch)


@pytest.fixture
def ahead(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many jobs had no slot, after each claim that was sent."""
    seen: list[int] = []
    ask = Slots.ask

    def noting(slots: Slots, jobs: int) -> int:
        set_aside = ask(slots, jobs)
        seen.append(slots.ahead)
        return set_aside

    monkeypatch.setattr(Slots, "ask", noting)
    return seen


class Jam:
    """A backlog whose first hundred jobs end at once. The others wait for `go`."""

    def __init__(self, mq: EchoMQ, count: int = 500, **options: Any) -> None:
        self.mq, self.count = mq, count
        self.ran: list[int] = []
        self.attempts: set[int] = set()
        self.go = asyncio.Event()

        @mq.job(name="jam", **options)
        async def jam(number: int) -> None:
            self.ran.append(number)
            self.attempts.add(current_job().attempt)
            if len(self.ran) > 100:
                await self.go.wait()

        self.jobs = mq.enqueue_many(jam.s(number) for number in range(count))

    def active(self) -> int:
        return self.mq.run(metrics.counts(self.jobs[0].queue)).active

    async def is_full(self, worker: Worker) -> None:
        await until(lambda: sum(len(each._slots.unstarted) for each in worker.consumers) == MAX_AHEAD)
        await until(lambda: self.active() == 10 + MAX_AHEAD)

    async def finish(self) -> None:
        self.go.set()
        await until(lambda: len(self.ran) >= self.count and not self.active())


async def test_claim_ahead_respects_concurrency_and_job_order(mq: EchoMQ, queue: str, working) -> None:
    jam = Jam(mq)
    async with working(queues=[queue]) as worker:
        await jam.is_full(worker)
        assert len(jam.ran) == 110
        beat = worker.consumers[0]._heartbeat.beat()
        assert b'"in_hand": 10,' in b"".join(each for each in beat.args if isinstance(each, bytes))
        await jam.finish()
    assert jam.ran == list(range(500))


@pytest.mark.slow
async def test_one_busy_queue_among_idle_ones_claims_ahead_on_a_cluster(cluster: ClusterServers, queue: str) -> None:
    def has_claimed_all() -> bool:
        """During the idle queues' beats, a claim gets only a turn. So let jobs end, which causes more claims."""
        if jam.active() > 100:
            return True
        if len(jam.ran) > 100 and not any(each._fetcher.under_way for each in worker.consumers):
            jam.go.set()
            jam.go.clear()
        return False

    async with EchoMQ(cluster.url, default_queue=queue, queues=[f"{queue}-{n}" for n in range(12)]) as mq:
        jam, worker = Jam(mq, 1_000), Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        try:
            await until(has_claimed_all)
            await jam.finish()
        finally:
            jam.go.set()
            worker.stop()
            await serving
    assert jam.ran == list(range(1_000))


async def test_stop_hands_back_unstarted_jobs_before_running_jobs_end(mq: EchoMQ, queue: str, working) -> None:
    jam = Jam(mq)
    async with working(queues=[queue], grace=600) as worker:
        await jam.is_full(worker)
        worker.stop()
        await until(lambda: jam.active() == 10)
        jam.go.set()
    assert (len(jam.ran), jam.active()) == (110, 0)
    async with working():
        await jam.finish()
    assert (jam.ran, jam.attempts) == (list(range(500)), {1})


async def test_queue_pause_hands_back_unstarted_jobs_at_the_next_claim(mq: EchoMQ, queue: str, working) -> None:
    jam = Jam(mq)
    async with working(queues=[queue]) as worker:
        await jam.is_full(worker)
        mq.run(admin.pause_queue(queue))
        await jam.jobs[105].acancel()  # this frees one slot
        await until(lambda: jam.active() == 10)
        jam.go.set()
        await until(lambda: not jam.active())
    assert len(jam.ran) == 111


async def test_job_cancelled_after_being_claimed_ahead_never_starts(mq: EchoMQ, queue: str, working) -> None:
    jam = Jam(mq)
    async with working(queues=[queue]) as worker:
        await jam.is_full(worker)
        await jam.jobs[150].acancel()
        await until(lambda: any(each.reason for each in worker.consumers[0]._slots.unstarted))
        jam.count -= 1
        await jam.finish()
    assert (150 in jam.ran, jam.jobs[150].state()) == (False, "dead")


async def test_stalled_job_never_starts_while_other_jobs_are_claimed_ahead(
    mq: EchoMQ, server: Server, queue: str, working
) -> None:
    seen: list[tuple[int, int]] = []

    @mq.job(name="note")
    async def note(number: int) -> None:
        seen.append((number, worker.consumers[0]._slots.ahead))

    jobs = mq.enqueue_many(note.s(number) for number in range(700))
    with server.client() as raw:
        raw.execute("HSET", keys(queue).job(jobs[500].id), "stalled", "1")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(claim_ahead, "COOL_DOWN_S", 600)
        async with working(queues=[queue]) as worker:
            await until(lambda: len(seen) == 700)
    assert max(ahead for _, ahead in seen) > 0
    assert dict(seen)[500] == 0


async def test_job_does_not_inherit_context_vars_from_the_previous_job_in_its_slot(mq: EchoMQ, working, ahead) -> None:
    variable, seen = ContextVar("variable", default=-1), []

    @mq.job(name="note")
    async def note(number: int) -> None:
        seen.append(variable.get())
        variable.set(number)
        await asyncio.sleep(0)

    mq.enqueue_many(note.s(number) for number in range(400))
    async with working():
        await until(lambda: len(seen) == 400)
    assert max(ahead) > 0
    assert set(seen) == {-1}


LIMITS = {
    "rate": lambda queue: admin.set_rate(queue, 1_000_000, period_ms=1_000),
    "ceiling": lambda queue: admin.set_ceiling(queue, 1_000),
    "lane rate": lambda queue: set_lane_rate(queue, lanes.lane_id("acme"), "1000/1s"),
}


@pytest.mark.table
@pytest.mark.parametrize("limit", LIMITS)
async def test_rate_or_ceiling_disables_claim_ahead_even_when_not_reached(
    mq: EchoMQ, queue: str, working, ahead, limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.consumer.consumer.AFTER_LANE_RATE_S", 600)
    jam = Jam(mq, 300, lane="acme")
    mq.run(LIMITS[limit](queue))
    async with working():
        await jam.finish()
    assert set(ahead) == {0}


async def test_jobs_that_are_claimed_ahead_count_towards_the_limit_of_their_lane(
    mq: EchoMQ, queue: str, working
) -> None:
    jam = Jam(mq, lane="acme", lane_limit=100)
    async with working(queues=[queue]) as worker:
        await until(lambda: len(jam.ran) == 110 and worker.consumers[0]._slots.unstarted)
        await worker.consumers[0].beat()
        assert 10 < jam.active() <= 100
        await jam.finish()
    assert jam.ran == list(range(500))


async def test_a_limited_lane_does_not_keep_other_jobs_from_being_claimed_ahead(
    mq: EchoMQ, queue: str, working
) -> None:
    jam = Jam(mq)
    mq.lane("acme").limit(1)
    async with working(queues=[queue]) as worker:
        await jam.is_full(worker)
        await jam.finish()


@pytest.mark.parametrize(("later_s", "claims_ahead"), [(59, False), (61, True)])
async def test_claim_that_spends_a_lane_rate_stops_claim_ahead_for_a_minute(
    mq: EchoMQ, working, ahead, monkeypatch: pytest.MonkeyPatch, later_s: int, claims_ahead: bool
) -> None:
    now = monotonic()
    monkeypatch.setattr(claim_ahead, "monotonic", lambda: now)
    rated = mq.job(name="rated", lane="acme", lane_rate="1/1h")(lambda: None)
    quick = mq.job(name="quick")(lambda: None)
    async with working():
        await rated.enqueue().result()
        now += later_s
        await mq.enqueue_many(quick.s() for _ in range(200))[-1].result()
    assert (max(ahead) > 0) is claims_ahead


async def test_job_claimed_ahead_from_a_rate_limited_lane_is_released_and_its_rate_refunded(
    mq: EchoMQ, queue: str, working, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.runtime.consumer.consumer.AFTER_LANE_RATE_S", 600)
    rated = mq.job(name="rated", lane="acme", lane_rate="1/1h")(lambda: "ran")
    jam = Jam(mq)
    async with working(queues=[queue]) as worker:
        await jam.is_full(worker)
        job = rated.enqueue()
        for running in jam.jobs[105:107]:
            await running.acancel()  # its slot goes to a waiting job; the second job to be claimed ahead is the lane's
        await until(lambda: jam.active() == 10)
        assert (job.state(), mq.run(metrics.row(queue, job.id))["attempts"]) == ("pending", b"1")
        await jam.finish()
        assert await job.result() == "ran"


@pytest.mark.table
@pytest.mark.parametrize("is_async", [False, True])
async def test_pause_lane_hands_back_the_waiting_jobs_of_that_lane_and_no_others(
    mq: EchoMQ, queue: str, working, is_async: bool
) -> None:
    ran: list[tuple[str, int]] = []
    may_pause, paused = threading.Event(), threading.Event()

    @mq.job(name="pull", lane_by="shop")
    async def pull(shop: str, page: int) -> None:
        ran.append((shop, page))
        if len(ran) > 100:
            await until(may_pause.is_set if (shop, page) == ("a", 51) else paused.is_set)
        if (shop, page) == ("a", 51):
            job = current_job()
            await (job.apause_lane(hours=1) if is_async else asyncio.to_thread(job.pause_lane, hours=1))
            paused.set()

    mq.enqueue_many(pull.s(shop, page) for page in range(200) for shop in "ab")
    async with working(queues=[queue]) as worker:
        await until(lambda: worker.consumers and len(ran) == 110 and len(worker.consumers[0]._slots.unstarted) > 50)
        may_pause.set()
        await until(lambda: ("b", 199) in ran and not mq.run(metrics.counts(queue)).active)
        assert {shop for shop, _ in ran[110:]} == {"b"}
        mq.lane("a").resume()
        await until(lambda: len(ran) == 400)
    assert [[page for name, page in ran if name == shop] for shop in "ab"] == [list(range(200))] * 2


@pytest.mark.table
@pytest.mark.parametrize("options", [{"claim_ahead": False}, {"concurrency": 1}, {"order": "strict"}])
async def test_claim_ahead_is_off_when_disabled_or_with_one_slot_or_strict_queue_order(
    mq: EchoMQ, queue: str, working, ahead, options: dict[str, Any]
) -> None:
    jam = Jam(mq, 150)
    async with working(queues=[queue, f"{queue}-other"], **options):
        await jam.finish()
    assert set(ahead) == {0}


def test_drain_does_not_claim_ahead(ahead) -> None:
    mq = EchoMQ()
    with mq.testing():
        jam = Jam(mq, 100)
        mq.drain_blocking(concurrency=10)
    assert (len(jam.ran), set(ahead)) == (100, {0})


async def test_claim_ahead_does_not_exceed_max_jobs(mq: EchoMQ, ahead) -> None:
    jam = Jam(mq, 1_000)
    jam.go.set()
    await Worker(mq, max_jobs=800).serve()
    assert max(ahead) > 0
    assert (len(jam.ran), jam.active()) == (800, 0)


@pytest.mark.slow
@pytest.mark.parametrize("is_plain", [False, True])
async def test_claim_ahead_preserves_the_weights_of_busy_queues(
    mq: EchoMQ, queue: str, working, ahead, monkeypatch: pytest.MonkeyPatch, is_plain: bool
) -> None:
    count_all_as_brief(monkeypatch)  # or a busy machine could let only one queue sprint, which makes its jobs shorter
    ran: list[str] = []

    def plain() -> None:
        ran.append(current_job().queue)

    async def awaited() -> None:
        plain()

    note = mq.job(name="note")(plain if is_plain else awaited)
    weights = {queue: 3, f"{queue}-other": 1}
    mq.enqueue_many(note.options(queue=name).s() for name in weights for _ in range(3_000))
    async with working(queues=weights):
        await until(lambda: len(ran) >= 3_500)
    assert 64 < max(ahead) <= MAX_AHEAD
    assert Counter(ran[500:3_500])[queue] / 3_000 == pytest.approx(0.75, abs=0.07)


TASKS = f"""{NOTING}
from echomq.runtime.consumer import claim_ahead, pace

vars(claim_ahead).update({GREEDY})
pace.exp = lambda _: 1.0

@mq.job(name="jam", process=True)
def jam(number):
    note("begun", number)
    while number >= 20 and not (here / "go").exists():
        time.sleep(0.01)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "active"), [((), 2 + MAX_AHEAD), (("--no-claim-ahead",), 2)])
def test_process_jobs_are_claimed_ahead_unless_no_claim_ahead_is_given(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, flags: tuple[str, ...], active: int
) -> None:
    mq.enqueue_many(mq.remote("jam").s(number) for number in range(200))
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        worker = start("--pool", "2", "--burst", *flags)
        wait_until(lambda: len(noted(tmp_path / "begun")) == 22 and mq.run(metrics.counts(queue)).active == active)
        (tmp_path / "go").touch()
        assert worker.wait() == 0
    assert len(noted(tmp_path / "begun")) == 200


@pytest.mark.slow
async def test_ordered_lanes_are_claimed_ahead_and_keep_their_order(mq: EchoMQ, working, ahead: list[int]) -> None:
    ran: dict[int, list[int]] = {account: [] for account in range(200)}

    @mq.job(name="book", lane_by="account", lane_ordered=True, backoff=0.01)
    async def book(account: int, entry: int) -> None:
        ran[account].append(entry)
        if entry == 1 and current_job().attempt == 1:
            raise OSError("busy")

    await mq.aenqueue_many(book.s(account, entry) for entry in range(3) for account in ran)
    async with working():
        await until(lambda: all(len(each) == 4 for each in ran.values()))
    assert max(ahead) > 0
    assert list(ran.values()) == [[0, 1, 1, 2]] * 200
