"""Workers record history, failed attempts, who runs a job, and what `keep_info` keeps."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Job, Worker, admin, jobs, mint
from echomq.protocol import discovery
from echomq.protocol.backoff import Fixed
from echomq.protocol.keys import keys
from echomq.protocol.verbs import history, lapses
from echomq.protocol.verbs.run_notes import MAX_ERROR, RunNote, record_run_info
from echomq.protocol.views.job_details import JobDetails, details
from support.apps import ahead, burst
from support.consumer_scene import until
from support.servers import Server


def totals(mq: EchoMQ, queue: str, name: str, period: str = "hour") -> history.Totals:
    now_ms = mq.run(discovery.clock(queue))
    return history.combined(mq.run(history.read(queue, name, history.RINGS[period], now_ms)).values())


def runs_of(mq: EchoMQ, job: Job[Any]) -> JobDetails:
    return mq.run(details(job.queue, job.id))


def work_off(mq: EchoMQ, queue: str) -> None:
    """Run everything, including retries."""
    while any(ahead(mq, queue)):
        asyncio.run(Worker(mq, burst=True, unknown_patience=timedelta(0)).serve())


def test_history_counts_each_outcome_under_the_job_name(mq: EchoMQ, queue: str) -> None:
    @mq.job(name="good")
    async def good(seconds: float) -> None:
        await asyncio.sleep(seconds)

    @mq.job(name="bad", max_attempts=2, backoff=Fixed(0))
    def bad() -> None:
        raise ValueError

    mq.enqueue_many([*[good.s(0)] * 99, good.s(0.02), bad.s()])
    mq.run(jobs.enqueue(queue, mint(), b'{"v":1,"job":"stranger"}'))
    work_off(mq, queue)
    for period in history.RINGS:
        counts = {name: totals(mq, queue, name, period)[:3] for name in mq.run(history.names(queue))}
        assert counts == {"good": (100, 0, 0), "bad": (0, 2, 1), "(unknown)": (0, 1, 1)}
    times = totals(mq, queue, "good")
    assert times.run_us >= times.max_run_us >= 15_000
    assert 75 <= times.waits <= 100


def test_history_can_be_turned_off(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue, history=False) as mq:
        job = mq.job(name="work")(lambda: 1).enqueue()
        burst(mq)
        assert job.state() == "completed"
        assert mq.run(history.names(queue)) == []


def test_a_full_history_is_small_and_old_periods_are_overwritten(mq: EchoMQ, server: Server, queue: str) -> None:
    key = keys(queue).base + "history:work"
    old = b"\x9a\x01" + (b"\xcf\0\0" + b"\1" * 6) * 9  # period 1, with the largest numbers
    with server.client() as raw:
        for ring in history.RINGS.values():
            raw.execute("HSET", key, *(word for n in range(ring.size) for word in (f"{ring.letter}{n}", old)))
        mq.run(history.add(queue, [("work", history.Totals(2, run_us=2**40, max_run_us=7))]))
        mq.run(history.add(queue, [("work", history.Totals(3, run_us=1, max_run_us=5))]))
        assert raw.execute("HLEN", key) == 60 + 24 + 31 + 1
        assert raw.execute("MEMORY", "USAGE", key, "SAMPLES", 0) < 20_000
    for period in history.RINGS:
        assert totals(mq, queue, "work", period) == history.Totals(5, run_us=2**40 + 1, max_run_us=7)


def test_running_totals_survive_expiry_of_all_history_periods(mq: EchoMQ, server: Server, queue: str) -> None:
    mq.run(history.add(queue, [("work", history.Totals(2, 1, run_us=2**40, max_run_us=7))]))
    with server.client() as raw:
        for ring in history.RINGS.values():
            long_ago = (word for n in range(ring.size) for word in (f"{ring.letter}{n}", b"\x92\x01\x09"))
            raw.execute("HSET", keys(queue).job_history("work"), *long_ago)
    mq.run(history.add(queue, [("work", history.Totals(3, run_us=1, max_run_us=5))]))
    assert totals(mq, queue, "work", "month").completed == 3
    assert mq.run(history.running_totals(queue, "work")) == history.Totals(5, 1, run_us=2**40 + 1, max_run_us=7)
    assert mq.run(history.running_totals(queue, "other")) == history.Totals()


def test_job_completes_when_the_history_write_fails(mq: EchoMQ, server: Server, queue: str) -> None:
    job = mq.job(name="work")(lambda: 1).enqueue()
    with server.client() as raw:
        raw.execute("SET", keys(queue).base + "history", "in the way")
        burst(mq)
        raw.execute("DEL", keys(queue).base + "history")
    assert job.state() == "completed"


@pytest.mark.table
@pytest.mark.parametrize("others", [0, 30])
async def test_running_worker_records_its_id_on_the_job_and_flushes_history_when_idle(
    server: Server, queue: str, others: int
) -> None:
    may_end = asyncio.Event()
    async with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-{n}" for n in range(others)]) as mq:

        @mq.job(name="work")
        async def work() -> None:
            await may_end.wait()

        async def has_worker() -> bool:
            return (await mq.arun(details(queue, job.id))).job.worker is not None

        async def has_history() -> bool:
            return await mq.arun(history.names(queue)) == ["work"]

        job, worker = await work.aenqueue(), Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        await until(has_worker, "the row names its worker")
        may_end.set()
        await until(has_history, "the run is counted")
        worker.stop()
        await serving


def test_the_first_and_the_latest_failed_attempts_are_kept(mq: EchoMQ) -> None:
    numbers = iter(range(1, 100))

    @mq.job(max_attempts=23, backoff=Fixed(0))
    def bad() -> None:
        raise ValueError(f"{next(numbers)} \t\n{'é' * 1000}")

    job = bad.enqueue()
    work_off(mq, job.queue)
    found = runs_of(mq, job)
    assert [int(each.error.split()[1]) for each in found.attempts] == [1, *range(5, 24)]
    assert {(len(each.error), each.worker) for each in found.attempts} == {(MAX_ERROR, found.job.worker)}
    assert found.job.started_ms == found.attempts[-1].started_ms <= found.attempts[-1].failed_ms <= found.job.died_ms


def test_failed_run_and_stall_each_record_exactly_one_attempt(mq: EchoMQ, queue: str) -> None:
    job = mq.job(name="work")(lambda: 1).enqueue()
    claims = []
    for error in ("its process died", ""):
        claims += mq.run(jobs.claim_many(queue, 1)).jobs
        assert mq.run(*record_run_info(queue, "w", [RunNote(claims[-1], 0, error)] * 2)) == 2
        mq.run(lapses.mark_lapse_cause(queue, claims[-1:], "crashed"))
        mq.run(lapses.recover(queue, max_stalled=5, rules=lapses.LapseRules(5, 0)))
    assert mq.run(*record_run_info(queue, "late", [RunNote(claims[0], 0, "stale")])) == 0
    mq.run(jobs.claim_many(queue, 1))
    found = runs_of(mq, job)
    assert [(each.worker, each.error) for each in found.attempts] == [("w", "its process died"), ("w", "stalled")]
    assert found.job.worker is None


@pytest.mark.parametrize(
    ("app", "own", "kept"), [(None, None, False), (None, True, True), (True, None, True), (True, False, False)]
)
def test_job_keep_info_overrides_app_keep_info(
    server: Server, queue: str, app: bool | None, own: bool | None, kept: bool
) -> None:
    with EchoMQ(server.url, default_queue=queue, keep_info=app) as mq, server.client() as raw:
        job = mq.job(name="work", keep_info=own, result_ttl=60)(lambda: 1).enqueue()
        burst(mq)
        assert (runs_of(mq, job).job.finished_ms is not None) is kept
        assert (0 < raw.execute("PTTL", keys(queue).job(job.id) + ":info") <= 60_000) is kept
        mq.run(admin.pause_queue(queue))
        mq.run(admin.obliterate(queue))
        assert raw.execute("KEYS", keys(queue).base + "*") == []


@pytest.mark.parametrize("option", ["history", "keep_info"])
def test_history_and_keep_info_reject_non_boolean_values(option: str) -> None:
    with pytest.raises(InvalidInputError, match=option):
        EchoMQ(**{option: "no"})


class ShopError(Exception):
    pass


def test_failed_attempt_records_the_module_qualified_error_class(mq: EchoMQ, queue: str) -> None:
    errors = [KeyError("a"), ShopError("b")]

    @mq.job(name="fails", max_attempts=2, backoff=0)
    async def fails() -> None:
        raise errors.pop(0)

    job = fails.enqueue()
    work_off(mq, queue)
    assert [each.error_class for each in job.info().failed_attempts] == ["builtins.KeyError", f"{__name__}.ShopError"]
