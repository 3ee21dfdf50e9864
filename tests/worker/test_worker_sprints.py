"""Very short plain functions run back to back in one thread, and every rule for a job's start and end still holds."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextvars import ContextVar, copy_context
from datetime import timedelta
from typing import Any

import pytest

from echomq import Depends, EchoMQ, Success, Worker, admin, chain, current_job, group, metrics, previous, results
from echomq.identity.minter import mint
from echomq.runtime import Claimed, Consumer
from echomq.runtime.active_jobs import ActiveJob
from echomq.runtime.consumer import claim_ahead, sprints
from echomq.runtime.consumer.fetcher import Fetcher
from echomq.runtime.consumer.line import MAX_AHEAD
from echomq.runtime.consumer.slots import Slots
from echomq.runtime.consumer.sprints import Sprints
from echomq.runtime.events.observers import Started, hub
from support.claiming_ahead import claim_greedily, count_all_as_brief
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.hours import hours_from_now
from support.servers import Server

pytestmark = pytest.mark.filterwarnings("ignore::echomq.errors.BlockingCallWarning")

JOBS = 600
_thread = threading.local()


@pytest.fixture
def mq(server: Server, queue: str, request: pytest.FixtureRequest) -> Iterator[EchoMQ]:
    """An app with one queue, or with those of `names` if the test uses that fixture."""
    more = request.getfixturevalue("names")[1:] if "names" in request.fixturenames else []
    with EchoMQ(server.url, default_queue=queue, queues=more) as app:
        yield app


@pytest.fixture
def names(queue: str, request: pytest.FixtureRequest) -> list[str]:
    return [queue, *(f"{queue}-{number}" for number in range(1, getattr(request, "param", 3)))]


@pytest.fixture(autouse=True)
def sprinting(monkeypatch: pytest.MonkeyPatch) -> None:
    claim_greedily(monkeypatch)
    count_all_as_brief(monkeypatch)
    run = sprints._Sprint.run

    def noting(*args: Any) -> object:
        _thread.is_sprinting = True
        try:
            return run(*args)
        finally:
            _thread.is_sprinting = False

    monkeypatch.setattr(sprints._Sprint, "run", noting)


def in_sprint() -> bool:
    return getattr(_thread, "is_sprinting", False)


class Backlog:
    """Plain jobs, of which the first that runs in a sprint calls `special`."""

    def __init__(self, mq: EchoMQ, special: Callable[[], object] = lambda: None, **options: Any) -> None:
        self.mq = mq
        self.ran: list[int] = []
        self.sprinted: list[int] = []

        @mq.job(name="short", **options)
        def short(number: int) -> Any:
            self.ran.append(number)
            if in_sprint():
                self.sprinted.append(number)
                if self.sprinted[0] == number and current_job().attempt == 1:
                    return special()
            return number

        self.short = short
        self.jobs = mq.enqueue_many(short.s(number) for number in range(JOBS))

    def active(self) -> int:
        return self.mq.run(metrics.counts(self.jobs[0].queue)).active

    async def drained(self, runs: int = JOBS, active: int = 0) -> None:
        await until(lambda: len(self.ran) >= runs and self.active() == active)
        assert len(self.ran) == runs


async def test_jobs_run_once_and_in_order_with_their_middleware_and_results(mq: EchoMQ, working) -> None:
    hooks: list[str] = []

    class Note:
        def after(self, job: Any, _: object) -> None:
            hooks.append(job.id)

    mq.middleware(Note())
    backlog = Backlog(mq)
    async with working():
        await backlog.drained()
    assert len(backlog.sprinted) > JOBS / 2
    assert (sorted(backlog.ran), backlog.sprinted) == (list(range(JOBS)), sorted(backlog.sprinted))
    assert sorted(hooks) == sorted(job.id for job in backlog.jobs)
    assert [await backlog.jobs[number].result() for number in backlog.sprinted[1:20]] == backlog.sprinted[1:20]


async def test_job_that_blocks_keeps_one_slot_and_the_jobs_behind_it_go_on(mq: EchoMQ, working) -> None:
    go = threading.Event()
    backlog = Backlog(mq, lambda: go.wait() and "late")
    async with working() as worker:
        try:
            await backlog.drained(active=1)
            assert (len(worker.consumers[0]._slots.running()), len(backlog.sprinted) > JOBS / 2) == (1, True)
        finally:
            go.set()
        assert await backlog.jobs[backlog.sprinted[0]].result() == "late"


async def test_job_that_blocks_still_times_out(mq: EchoMQ, working) -> None:
    go = threading.Event()

    def block() -> None:
        go.wait()

    backlog = Backlog(mq, block, timeout=0.5, max_attempts=1)
    async with working() as worker:
        try:
            await until(lambda: backlog.sprinted and backlog.jobs[backlog.sprinted[0]].state() == "dead")
            assert worker.consumers[0].late >= 1
        finally:
            go.set()


async def test_job_that_fails_is_retried_and_no_other_runs_twice(mq: EchoMQ, working) -> None:
    backlog = Backlog(mq, lambda: 1 / 0, backoff=0.001)
    async with working():
        await backlog.drained(JOBS + 1)
    assert [number for number, runs in Counter(backlog.ran).items() if runs > 1] == backlog.sprinted[:1]


async def test_coroutine_that_a_job_returns_is_awaited(mq: EchoMQ, working) -> None:
    backlog = Backlog(mq, lambda: asyncio.sleep(0, "awaited"))
    async with working():
        await backlog.drained()
    assert await backlog.jobs[backlog.sprinted[0]].result() == "awaited"


async def test_job_that_waits_in_a_sprint_resumes_after_its_steps(mq: EchoMQ, working) -> None:
    steps, sprinted = list[int](), set[int]()

    @mq.job(name="resumes")
    def resumes(number: int) -> int:
        if in_sprint():
            sprinted.add(number)
        if number % 50 == 49:
            current_job().step("once", steps.append, number)
            current_job().sleep("pause", seconds=0.01)
        return number

    jobs = mq.enqueue_many(resumes.s(number) for number in range(JOBS))
    async with working():
        assert [await job.result() for job in jobs[49::50]] == list(range(49, JOBS, 50))
    assert sorted(steps) == list(range(49, JOBS, 50))
    assert sprinted.intersection(steps)


async def test_members_of_a_group_that_sprint_give_their_results_to_the_next_job(mq: EchoMQ, working) -> None:
    sprinted: list[bool] = []

    @mq.job(name="square")
    def square(number: int) -> int:
        sprinted.append(in_sprint())
        return number * number

    @mq.job(name="collect")
    def collect(squares: list[int]) -> list[int]:
        return squares

    sent = chain(group(square.s(number) for number in range(JOBS)), collect.s(results())).enqueue()
    async with working():
        assert await sent.result() == [number * number for number in range(JOBS)]
    assert (len(sprinted), any(sprinted)) == (JOBS, True)


async def test_job_behind_a_sprint_gets_the_result_of_the_job_before_it(mq: EchoMQ, working) -> None:
    seen: list[tuple[object, bool]] = []
    first = mq.job(name="first")(lambda number: number)
    second = mq.job(name="second")(lambda value: seen.append((value, in_sprint())))
    for number in range(200):
        chain(first.s(number), second.s(previous())).enqueue()
    Backlog(mq)
    async with working():
        await until(lambda: len(seen) == 200)
    assert set(seen) == {(number, False) for number in range(200)}  # reading a result takes a round trip


async def test_jobs_that_need_the_event_loop_leave_a_sprint(mq: EchoMQ, working) -> None:
    backlog, others = Backlog(mq), list[str]()

    @mq.job(name="awaited")
    async def awaited() -> None:
        others.append("awaited")

    @mq.job(name="typed")
    def typed(number: int) -> None:
        others.append("typed")

    special = []
    for send in (
        awaited.enqueue,
        lambda: typed.options(expires=timedelta(milliseconds=1)).enqueue(1),
        lambda: mq.remote("typed").enqueue("text"),
        mq.remote("unknown").enqueue,
    ):
        special.append(send())
        mq.enqueue_many(backlog.short.s(-1) for _ in range(50))
    async with working(unknown_patience=timedelta(0)):
        await backlog.drained(JOBS + 200)
    assert (others, [job.state() for job in special]) == (["awaited"], ["completed", "dead", "dead", "dead"])
    assert backlog.sprinted.count(-1) > 100


async def test_job_sprints_once_its_dependency_is_built(mq: EchoMQ, queue: str, working) -> None:
    backlog, seen = Backlog(mq), list[tuple[str, bool, int]]()

    def client() -> str:
        return "built"

    @mq.job(name="needs", queue=f"{queue}-unserved")  # so that the worker doesn't build the client at its start
    def needs(value: str = Depends(client, scope="worker")) -> None:
        seen.append((value, in_sprint(), current_job().attempt))

    mq.enqueue_many(needs.options(queue=queue).s() for _ in range(JOBS))
    async with working(queues=[queue]):
        await until(lambda: len(seen) == JOBS)
    assert backlog.sprinted
    assert set(seen) == {("built", False, 1), ("built", True, 1)}


@pytest.mark.parametrize("rule", ["the job's hours", "the function's hours"])
async def test_sprint_starts_no_job_outside_its_hours(mq: EchoMQ, working, rule: str) -> None:
    backlog, closed, sprinted = Backlog(mq), hours_from_now(6, 8), list[bool]()

    @mq.job(name="ruled", during=closed if rule == "the function's hours" else None)
    def ruled() -> None:
        sprinted.append(in_sprint())

    job = (ruled.options(during=closed) if rule == "the job's hours" else ruled).enqueue()
    mq.enqueue_many(backlog.short.s(-1) for _ in range(50))
    async with working():
        await backlog.drained(JOBS + 50)
    assert (sprinted, job.state()) == ([], "scheduled")


async def test_jobs_in_a_lane_sprint_again_after_its_pause(mq: EchoMQ, working, monkeypatch) -> None:
    monkeypatch.setattr(sprints, "SPRINT_S", 600)  # so that no other job starts while the first one pauses the lane
    backlog = Backlog(mq, lambda: current_job().pause_lane(seconds=0.001), lane="tenant")
    async with working():
        await backlog.drained()
    assert len(backlog.sprinted) > JOBS / 2


async def test_sprint_starts_no_more_jobs_of_a_lane_that_it_has_paused(mq: EchoMQ, working, monkeypatch) -> None:
    monkeypatch.setattr(sprints, "SPRINT_S", 600)
    backlog = Backlog(mq, lambda: current_job().pause_lane(seconds=3_600), lane="tenant")
    async with working():
        await until(lambda: backlog.sprinted and not backlog.active())
    assert len(backlog.sprinted) == 1


async def test_callback_behind_a_sprint_runs_in_its_own_queue(mq: EchoMQ, names: list[str], working) -> None:
    seen: list[str] = []

    @mq.job(name="after", queue=names[1])
    def after(_: Success) -> None:
        seen.append(current_job().queue)

    Backlog(mq, on_success=after)
    async with working():
        await until(lambda: len(seen) == JOBS)
    assert set(seen) == {names[1]}


def test_thread_that_starts_after_the_event_loop_has_stopped_waiting_takes_no_job() -> None:
    routed: list[Claimed] = []
    sprint = sprints._Sprint([ActiveJob(Claimed(mint(), b"", 1, 0, 0, None))])
    sprint.wait(0)
    copy_context().run(sprint.run, routed.append, time.monotonic() + 600)
    assert (routed, sprint.running, sprint.needs_loop) == ([], None, False)


async def test_jobs_see_the_programs_context_variables_but_not_each_others(
    mq: EchoMQ, names: list[str], working
) -> None:
    variable, seen = ContextVar("variable", default="unset"), []

    @mq.job(name="note")
    def note() -> None:
        seen.append((variable.get(), in_sprint()))
        variable.set("a job's")

    mq.enqueue_many(note.options(queue=name).s() for name in names for _ in range(200))
    variable.set("the program's")
    async with working():
        await until(lambda: len(seen) == 600)
    assert set(seen) == {("the program's", False), ("the program's", True)}


class Jam:
    """Fills both slots of a worker with jobs that wait for `go`, so that the jobs behind them are claimed ahead."""

    def __init__(self, mq: EchoMQ) -> None:
        self.go, self.ran = threading.Event(), list[int]()

        @mq.job(name="jam")
        def jam(number: int) -> None:
            self.ran.append(number)
            if number in (200, 201):
                self.go.wait()

        self.jobs = mq.enqueue_many(jam.s(number) for number in range(JOBS))

    async def is_full(self, worker: Worker) -> None:
        await until(lambda: len(self.ran) == 202 and len(worker.consumers[0]._slots.unstarted) > 20)


async def test_job_that_was_cancelled_while_it_waited_does_not_start(mq: EchoMQ, working) -> None:
    jam = Jam(mq)
    async with working(concurrency=2) as worker:
        try:
            await jam.is_full(worker)
            await jam.jobs[210].acancel()
            await until(lambda: any(each.reason for each in worker.consumers[0]._slots.unstarted))
        finally:
            jam.go.set()
        await until(lambda: len(jam.ran) == JOBS - 1 and jam.jobs[210].state() == "dead")
    assert 210 not in jam.ran


async def test_job_whose_lease_has_expired_does_not_start_under_that_claim(mq: EchoMQ, working, caplog) -> None:
    jam = Jam(mq)
    async with working(concurrency=2, lease=3_600) as worker:
        try:
            await jam.is_full(worker)
            await until(lambda: worker.consumers[0]._slots.unstarted[5].marked)
            (expired := worker.consumers[0]._slots.unstarted[5]).lease_ends = 0.0
        finally:
            jam.go.set()
        await until(lambda: len(jam.ran) == JOBS)
    assert f"not starting job {expired.job.id}" in caplog.text


async def test_stop_starts_no_more_jobs(mq: EchoMQ, queue: str, working) -> None:
    jam = Jam(mq)
    async with working(concurrency=2, grace=600) as worker:
        try:
            await jam.is_full(worker)
            worker.stop()
            await until(lambda: mq.run(metrics.counts(queue)).active == 2)
        finally:
            jam.go.set()
        await until(lambda: not mq.run(metrics.counts(queue)).active)
    assert (len(jam.ran), mq.run(metrics.counts(queue)).pending) == (202, JOBS - 202)


async def test_observers_hear_of_every_start(mq: EchoMQ, queue: str, working) -> None:
    backlog, steps = Backlog(mq), []
    end = hub.observe(steps.append)
    try:
        async with working():
            await backlog.drained()
    finally:
        end()
    assert len([step for step in steps if isinstance(step, Started) and step.queue == queue]) == JOBS


@pytest.mark.parametrize("reason", ["slow functions", "no claiming ahead", "rate"])
async def test_there_are_no_sprints(mq: EchoMQ, queue: str, working, monkeypatch, reason: str) -> None:
    if reason == "slow functions":
        monkeypatch.setattr("echomq.runtime.consumer.handler_runner.BRIEF_S", 0)
    elif reason == "rate":
        mq.run(admin.set_rate(queue, 1_000_000, period_ms=1_000))
    backlog = Backlog(mq)
    async with working(claim_ahead=reason != "no claiming ahead"):
        await backlog.drained()
    assert backlog.sprinted == []


async def test_sprints_that_are_too_slow_end_for_a_thousand_jobs(mq: EchoMQ, working, monkeypatch) -> None:
    judged, judge = [], Sprints._judge
    monkeypatch.setattr(sprints, "BRIEF_S", 0)
    monkeypatch.setattr(sprints, "_FIRST_CREDIT_S", 0)
    monkeypatch.setattr(Sprints, "_judge", lambda *args: (judged.append(len(backlog.ran)), judge(*args)))
    backlog = Backlog(mq)
    mq.enqueue_many(backlog.short.s(-1) for _ in range(1_000))
    async with working():
        await backlog.drained(JOBS + 1_000)
    assert len(judged) == 2
    assert judged[1] - judged[0] > 990


class ThreeQueues:
    """Backlogs of plain jobs in three queues. A job for which `hangs` is true waits for `go`."""

    def __init__(self, mq: EchoMQ, names: list[str], jobs: int) -> None:
        self.names = names
        self.ran: list[tuple[str, int]] = []
        self.running: set[tuple[str, int]] = set()
        self.most = 0
        self.hangs: Callable[[str, int], bool] = lambda *_: False
        self.go = threading.Event()

        @mq.job(name="work")
        def work(number: int) -> None:
            self.running.add(key := (current_job().queue, number))
            self.most = max(self.most, len(self.running))
            self.ran.append(key)
            if self.hangs(*key):
                self.go.wait()
            self.running.remove(key)

        mq.enqueue_many(work.options(queue=name).s(number) for name in self.names for number in range(jobs))

    def running_by_queue(self) -> list[int]:
        counts = Counter(name for name, _ in list(self.running))
        return [counts[name] for name in self.names]


async def test_queues_keep_their_shares_when_the_jobs_of_another_hang(mq: EchoMQ, names, working, monkeypatch):
    monkeypatch.setattr("echomq.runtime.consumer.claim_ahead.WAIT_S", 0.25)  # so that the jobs behind them go back
    monkeypatch.setattr("echomq.runtime.consumer.claim_ahead._MAX_COOL_DOWN_S", 0.1)
    three = ThreeQueues(mq, names, 1_200)
    three.hangs = lambda name, number: number >= (300 if name == names[0] else 900)
    async with working(queues=three.names):
        try:
            await until(lambda: len(three.ran) == 2_110)
            assert sorted(three.running_by_queue()) == [3, 3, 4]
        finally:
            three.go.set()
        await until(lambda: len(three.ran) == 3_600)
    assert three.most == 10


async def test_pause_limit_and_stop_under_a_backlog_run_each_job_once(mq: EchoMQ, names, working) -> None:
    three = ThreeQueues(mq, names, 1_500)
    paused, limited, free = three.names
    three.hangs = lambda name, number: name != free and number == 300
    async with working(queues=three.names, grace=600) as worker:
        try:
            await until(lambda: {(paused, 300), (limited, 300)} <= three.running)
            mq.run(admin.pause_queue(paused))
            mq.run(admin.set_ceiling(limited, 2))
        finally:
            three.go.set()
        await until(lambda: (free, 500) in three.ran and (limited, 500) in three.ran)
        worker.stop()
        await until(lambda: not any(mq.run(metrics.counts(name)).active for name in three.names))
    mq.run(admin.resume_queue(paused))
    await Worker(mq, queues=three.names, burst=True).serve()
    assert (len(three.ran), len(set(three.ran)), three.most <= 10) == (4_500, 4_500, True)


@pytest.mark.parametrize("names", [3, 14], indirect=True)
@pytest.mark.parametrize("is_plain", [False, True])
async def test_busy_queues_of_brief_jobs_claim_whole_turns(
    mq: EchoMQ, names: list[str], working, monkeypatch: pytest.MonkeyPatch, is_plain: bool
) -> None:
    ran, claims, ask = list[str](), list[tuple[int, int]](), Slots.ask

    def noting(slots: Slots, jobs: int) -> int:
        set_aside = ask(slots, jobs)
        claims.append((jobs if slots.takes_turns else 0, slots.line.ahead))
        return set_aside

    def plain() -> None:
        ran.append(current_job().queue)

    async def awaited() -> None:
        plain()

    monkeypatch.setattr(Slots, "ask", noting)
    count, note = len(names), mq.job(name="note")(plain if is_plain else awaited)
    mq.enqueue_many(note.options(queue=name).s() for name in names for _ in range(300))
    async with working():
        await until(lambda: len(ran) == 300 * count)
        await until(lambda: not any(mq.run(metrics.counts(name)).active for name in names))
    assert len([jobs for jobs, _ in claims if jobs >= 50]) >= 2 * count
    assert max(ahead for _, ahead in claims) <= MAX_AHEAD
    assert set(ran[: 200 * count]) == set(names)


async def test_queues_on_a_cluster_sprint_and_run_each_job_once(cluster: ClusterServers, names: list[str]) -> None:
    ran: list[tuple[str, int, bool]] = []
    async with EchoMQ(cluster.url, default_queue=names[0], queues=names[1:]) as mq:
        note = mq.job(name="note")(lambda number: ran.append((current_job().queue, number, in_sprint())))
        await mq.aenqueue_many(note.options(queue=name).s(number) for name in names for number in range(JOBS))
        await Worker(mq, burst=True).serve()
    assert Counter(each[:2] for each in ran) == {(name, number): 1 for name in names for number in range(JOBS)}
    assert {name for name, _, sprinted in ran if sprinted} == set(names)


async def test_turn_that_a_slow_server_holds_up_is_given_up(mq: EchoMQ, names: list[str], working, monkeypatch) -> None:
    seen: list[tuple[bool, bool, bool]] = []
    send = Consumer._send

    def sending(consumer: Consumer, *args: Any, **kwargs: Any) -> None:
        slots, ahead = consumer._slots, consumer._claim_ahead
        if ahead._timer is not None:  # as if it had fired while the queue was waiting for its turn
            ahead._timer.cancel()
            ahead._timer = None
        send(consumer, *args, **kwargs)
        if not seen and slots.takes_turns and slots.ahead > 0 and not slots.unstarted:
            for overdue_s in (0, 2 * claim_ahead.WAIT_S):  # the reply is still expected, and then overdue
                has_timer = ahead._timer is not None
                consumer._fetcher.under_way[0].left_at -= overdue_s
                ahead._on_timer(time.monotonic())
                seen.append((has_timer, slots.allowance > 0, slots._place.ahead > 0))

    monkeypatch.setattr(Consumer, "_send", sending)
    three = ThreeQueues(mq, names, JOBS)
    async with working():
        await until(lambda: len(three.ran) == 3 * JOBS)
    assert seen == [(True, True, True), (True, False, False)]


async def test_turn_is_settled_as_soon_as_its_last_job_has_ended(mq: EchoMQ, names, working, monkeypatch) -> None:
    leaves: list[bool] = []
    ready = Fetcher.ready

    def noting(fetcher: Fetcher, now: float) -> bool:
        is_ready, slots = ready(fetcher, now), fetcher._slots
        if slots.takes_turns and fetcher._settler.waiting and not (slots.unstarted or fetcher.under_way):
            leaves.append(is_ready)
        return is_ready

    monkeypatch.setattr(Fetcher, "ready", noting)
    three = ThreeQueues(mq, names, JOBS)
    async with working():
        await until(lambda: len(three.ran) == 3 * JOBS)
    assert set(leaves) == {True}


async def test_coroutines_that_wait_take_no_turns(mq: EchoMQ, names: list[str], working) -> None:
    seen: list[tuple[bool, int]] = []

    @mq.job(name="waits")
    async def waits() -> None:
        await asyncio.sleep(0)
        seen.extend((each._slots.is_brief, each._slots.allowance) for each in worker.consumers)

    mq.enqueue_many(waits.options(queue=name).s() for name in names for _ in range(200))
    async with working() as worker:
        await until(lambda: len(seen) == 600 * len(names))
    assert {is_brief for is_brief, allowance in seen if allowance} == {False}


async def test_queues_take_no_turns_with_a_distant_server(mq: EchoMQ, names: list[str], working, monkeypatch) -> None:
    monkeypatch.setattr("echomq.runtime.consumer.claim_ahead._NEAR_S", 0)
    seen: list[bool] = []
    note = mq.job(name="note")(lambda: seen.append(any(each._slots.is_brief for each in workers[0].consumers)))
    async with working() as worker:
        workers = [worker]
        await mq.aenqueue_many(note.options(queue=name).s() for name in names for _ in range(200))
        await until(lambda: len(seen) == 600)
    assert not any(seen)
