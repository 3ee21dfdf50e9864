"""An unreadable payload or an unknown job ends up dead, with the reason."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from difflib import get_close_matches
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from echomq import EchoMQ, Fixed, Worker, chain, current_job, jobs, metrics, mint, previous
from echomq.app import did_you_mean
from echomq.app.did_you_mean import nearest
from echomq.protocol.keys import keys
from echomq.protocol.replies import State
from echomq.protocol.verbs.for_tests import make_due
from echomq.runtime import Consumer
from echomq.worker.execution.unknown_jobs import UnknownJobs
from support.apps import burst, id_is, state_is
from support.consumer_scene import until
from support.servers import Server

HOW = (
    "if it was renamed or moved, add this name to the job's `aliases`; "
    "if its module is missing, name it in EchoMQ(imports=[...]) or with --import"
)


@pytest.mark.table
@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "payload is not an envelope"),
        (b"hello", "payload is not an envelope"),
        (b"\xff\x00\xfe", "payload is not an envelope"),
        (b'{"v":3,"job":"work"}', "payload is an envelope of version 3; this worker reads version 1"),
        (b'{"v":1,"job":"work","args":[1,2]}', "the arguments do not fit: work(): too many positional arguments"),
        (b'{"v":1,"job":"work","args":["x"]}', "argument 'number' does not fit its annotation"),
        (b'{"v":1,"job":"work","kwargs":{"self":1}}', "the arguments do not fit"),
        (b'{"v":%s,"job":"work"}' % (b"9" * 400), f"payload is an envelope of version {'9' * 20}...; this worker"),
        (b'{"v":1,"job":"work","kwargs":{"%s":1}}' % (b"k" * 10**6), "the arguments do not fit: work(): got an un"),
    ],
)
def test_unreadable_payload_or_bad_arguments_make_the_job_dead_with_a_reason(
    mq: EchoMQ, queue: str, dead_rows, payload, reason
) -> None:
    ran: list[int] = []

    @mq.job(name="work")
    def work(number: int = 0) -> None:
        ran.append(number)

    mq.run(jobs.enqueue(queue, mint(), payload))
    Worker(mq, burst=True, unknown_patience=timedelta(0 if "not fit" in reason else 1)).run()
    (row,) = dead_rows()
    assert row["last_error"].decode().startswith(reason)
    assert row["payload"] == payload
    assert row["attempts"] == b"1"
    assert len(row["last_error"]) < 500
    assert ran == []


WRONG = (0, 1, True, False, "", "x", {}, {"0": 1}, 1.5)
TYPES: dict[str, tuple[type, ...]] = {
    "args": (list,),
    "kwargs": (dict,),
    "max_attempts": (int,),
    "timeout_ms": (int,),
    "expires_ms": (int,),
    "result_ttl_ms": (int,),
    "slot_ms": (int,),
    "codec": (str,),
    "body": (str,),
    "meta": (dict,),
    "takes": (list,),
}


@pytest.mark.table
@pytest.mark.parametrize("member", TYPES)
def test_envelope_field_of_the_wrong_type_makes_the_job_dead(mq: EchoMQ, queue: str, dead_rows, member: str) -> None:
    ran: list[int] = []

    @mq.job(name="work")
    def work() -> None:
        ran.append(1)

    values = [value for value in WRONG if type(value) not in TYPES[member]]
    values += [] if list in TYPES[member] else [[], ["x"]]
    values += [[{"0": 1, "one": 2}], ["0one"], [["0", "one", 2]], [[]]] if member == "takes" else []
    for value in values:
        mq.run(jobs.enqueue(queue, mint(), json.dumps({"v": 1, "job": "work", member: value})))
    Worker(mq, burst=True).run()
    assert ran == []
    assert len(dead_rows()) == len(values)


# Hypothesis also draws the constants of loaded modules, and some of those are envelopes.
NO_ENVELOPE = (st.binary(max_size=60) | st.text(max_size=20).map(str.encode)).filter(lambda each: b'"job"' not in each)


@pytest.mark.slow
@settings(max_examples=15)
@given(payloads=st.lists(NO_ENVELOPE, min_size=20, max_size=40))
def test_worker_keeps_running_after_arbitrary_byte_payloads(server: Server, payloads: list[bytes]) -> None:
    with EchoMQ(server.url, default_queue="bytes") as mq:
        mq.job(name="work")(lambda: None)
        before = mq.run(metrics.counts("bytes"))
        mq.run(jobs.enqueue_many("bytes", [(mint(), payload) for payload in payloads]))
        mq.jobs["work"].enqueue()
        Worker(mq, burst=True).run()
        after = mq.run(metrics.counts("bytes"))
    assert (after.pending, after.active, after.schedule) == (0, 0, 0)
    assert after.dead - before.dead == len(payloads)
    assert after.completed - before.completed == 1


async def test_unknown_job_is_postponed_until_a_worker_that_knows_it_runs_it(
    server: Server, mq: EchoMQ, queue: str
) -> None:
    ran = asyncio.Event()
    newer = EchoMQ(server.url, default_queue=queue)

    @newer.job(name="fresh")
    async def fresh() -> None:
        ran.set()

    mq.job(name="known")(lambda: None)
    job = await fresh.aenqueue()
    old = Worker(mq)
    serving = asyncio.ensure_future(old.serve())
    await state_is(job, State.SCHEDULED)
    row = await newer.arun(metrics.row(queue, job.id))
    assert row.get("failures", b"0") == b"0"
    assert "last_error" not in row
    old.stop()
    await serving
    new = Worker(newer)
    serving = asyncio.ensure_future(new.serve())
    await ran.wait()
    new.stop()
    await serving


async def test_unknown_job_dies_after_unknown_patience(mq: EchoMQ, working, queue: str) -> None:
    mq.job(name="mail.send")(lambda: None)
    job_id = mint()
    await mq.arun(jobs.enqueue(queue, job_id, json.dumps({"v": 1, "job": "mail.sent"})))
    async with working(unknown_patience=timedelta(milliseconds=300)):
        await id_is(mq, queue, job_id, State.DEAD)
    row = await mq.arun(metrics.row(queue, job_id))
    assert row["last_error"].decode() == f"unknown job 'mail.sent'; this worker knows: 'mail.send'; {HOW}"
    assert int(row["attempts"]) >= 2
    await mq.aclose()


def test_log_says_once_how_many_names_the_worker_knows(mq: EchoMQ, queue: str, caplog) -> None:
    for name in ("mail.send", "report", "backup"):
        mq.job(name=name)(lambda: None)
    for _ in range(2):
        mq.run(jobs.enqueue(queue, mint(), json.dumps({"v": 1, "job": "mail.sent"})))
    burst(mq)
    assert f"unknown job 'mail.sent'; this worker knows: 'mail.send'; {HOW}" in caplog.text
    advice = (
        "no worker knows the job mail.sent (this worker has 3 job names; errors show only similar ones): "
        "check the name, or list the job's module in EchoMQ(imports=[...]) or with --import"
    )
    assert caplog.messages.count(advice) == 1


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_unknown_job_delay_doubles_to_a_cap_until_unknown_patience_ends() -> None:
    clock = Clock()
    patient = UnknownJobs(300, clock)
    waits = []
    while (wait_ms := patient.wait_ms("JOB1", len(waits) + 1)) is not None:
        waits.append(wait_ms)
        clock.now += wait_ms / 1_000
    assert waits[:7] == [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000]
    assert max(waits) == 60_000
    assert sum(waits) == 300_000


def test_pile_of_unknown_jobs_comes_back_spaced_and_the_spacing_ends_by_itself() -> None:
    patient = UnknownJobs(300, clock := Clock())
    waits = [patient.wait_ms(f"JOB{number}", 1) for number in range(3_000)]
    groups = [wait_ms for wait_ms in range(1_000, 60_001, 1_000) for _ in range(50)]
    assert waits == [1_000, *groups[:-1]]  # the first job's turn is at once, so its backoff decides
    clock.now = 30
    assert patient.wait_ms("JOB0", 2) == 30_000
    clock.now = 60
    assert patient.wait_ms("later", 1) == 1_000


def test_pile_that_is_too_large_for_the_patience_is_spaced_only_in_part() -> None:
    patient = UnknownJobs(3, Clock())
    waits = [patient.wait_ms(f"JOB{number}", 1) for number in range(200)]
    assert max(waits) == 3_000
    assert [patient.is_spaced(wait_ms) for wait_ms in waits] == [True] * 101 + [False] * 99


@pytest.mark.slow
async def test_burst_with_slow_rounds_finds_a_gap_in_a_pile_of_unknown_jobs(
    mq: EchoMQ, queue: str, monkeypatch
) -> None:
    beat = Consumer.beat

    async def distant_beat(consumer: Consumer) -> None:
        await asyncio.sleep(0.06)  # as far from the server, a round takes longer than the spacing of the jobs
        await beat(consumer)

    @mq.job
    async def last_until_the_pile_comes_back() -> None:
        await until(lambda: worker.consumers[0].tally.claimed > 1_060)

    monkeypatch.setattr(Consumer, "beat", distant_beat)
    await last_until_the_pile_comes_back.aenqueue()
    await mq.aenqueue_many(mq.remote("unknown").s(number) for number in range(1_000))
    worker = Worker(mq, burst=True, unknown_patience=40)
    async with mq:
        await worker.serve()
        info = await mq.queue(queue).ainfo()
    assert (info.dead, info.scheduled + info.pending) == (0, 1_000)


def test_unknown_patience_ends_after_1000_claims_regardless_of_time() -> None:
    assert UnknownJobs(300).wait_ms("JOB1", 999) is not None
    assert UnknownJobs(300).wait_ms("JOB1", 1_000) is None


def test_unknown_patience_counts_only_time_and_claims_since_the_last_run() -> None:
    patient = UnknownJobs(300, clock := Clock())
    assert patient.wait_ms("JOB1", 5) == 1_000
    clock.now = 86_400
    assert patient.is_over("JOB1", 7)
    assert patient.wait_ms("JOB1", 7, last_run=6) == 1_000
    clock.now += 300
    assert patient.wait_ms("JOB1", 8, last_run=6) is None
    assert patient.wait_ms("JOB2", 1_006, last_run=6) is None


def test_claims_from_earlier_resumes_do_not_use_up_unknown_patience(
    server: Server, mq, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.worker.execution.unknown_jobs._BACKOFF", Fixed(3_600_000))
    mq.job(name="known")(lambda: None)
    with EchoMQ(server.url, default_queue=mq.default_queue) as new:
        job = new.job(name="old")(lambda: current_job().sleep("nap", 3_600)).enqueue()
        stranger = new.job(name="stranger")(lambda: None).after(3_600).enqueue()
        for each in (job, stranger):
            mq.connection().execute("HSET", keys(job.queue).job(each.id), "attempts", 1_000, "declined", "1000 0 0 ,")
        burst(new)
        mq.run(make_due(job.queue, 3_600_000))
        burst(mq)
        assert (job.state(), stranger.state()) == (State.SCHEDULED, State.DEAD)


def test_unknown_jobs_tracker_evicts_its_oldest_entries() -> None:
    patient = UnknownJobs(300, clock := Clock())
    for number in range(20_000):
        patient.wait_ms(f"JOB{number}", 1)
    clock.now = 299.5
    assert patient.wait_ms("JOB19999", 1) == 500
    assert (patient.left_s("JOB19999"), patient.left_s("JOB0")) == (0.5, 300)


def test_name_suggestion_lists_close_matches_or_else_all_names() -> None:
    assert nearest("sned", ["send", "count"]) == "'send'"
    assert nearest("zzz", ["b", "a"]) == "'a', 'b'"
    assert nearest("zzz", []) == "none at all"


async def test_huge_job_name_is_truncated_before_matching_and_logging(
    mq: EchoMQ, working, queue: str, dead_rows, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    compared: list[int] = []

    def matches(name: str, *rest: Any, **more: Any) -> list[str]:
        compared.append(len(name))
        return get_close_matches(name, *rest, **more)

    monkeypatch.setattr(did_you_mean, "get_close_matches", matches)
    mq.job(name="known")(lambda: None)
    job_id = mint()
    await mq.arun(jobs.enqueue(queue, job_id, json.dumps({"v": 1, "job": "known" * 200_000})))
    async with working(unknown_patience=timedelta(milliseconds=300)):
        await id_is(mq, queue, job_id, State.DEAD)
    row = await mq.arun(metrics.row(queue, job_id))
    assert row["last_error"].decode() == f"unknown job '{'known' * 40}...'; this worker knows: 'known'; {HOW}"
    assert set(compared) == {200}
    assert max(len(record.getMessage()) for record in caplog.records) < 1_000
    await mq.aclose()


def test_job_with_mismatched_arguments_waits_for_a_newer_worker(server: Server, mq: EchoMQ) -> None:
    @mq.job(name="send")
    def older(to: str) -> str:
        return to

    with EchoMQ(server.url, default_queue=mq.default_queue) as new:

        @new.job(name="send")
        def newer(to: str | int = "all", subject: str = "hi") -> str:
            return "new"

        sent = [newer.enqueue("a", subject="x"), newer.enqueue("a", "x"), newer.enqueue(), newer.enqueue(7)]
        sent.append(chain(newer.s("a"), newer.s("b", subject=previous())).enqueue().job)
        burst(mq)
        assert mq.run(metrics.counts(mq.default_queue)).dead == 0
        mq.run(make_due(mq.default_queue, 60_000))
        burst(new)
        assert [job.get(timedelta(0)) for job in sent] == ["new"] * 5


in_processes = EchoMQ("valkey://localhost:1")


@in_processes.job(name="apart", process=True)
def apart() -> None: ...


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_process_job_with_mismatched_arguments_respects_unknown_patience(server: Server) -> None:
    with in_processes.testing(server.url):
        job = apart.handle(mint())
        in_processes.run(jobs.enqueue(job.queue, job.id, '{"v":1,"job":"apart","args":[1]}'))
        burst(in_processes)
        assert job.state() is State.SCHEDULED
        in_processes.clock.advance(minutes=1)
        burst(in_processes, unknown_patience=timedelta(0))
        assert job.state() is State.DEAD


def test_hint_on_spelling_is_computed_once_for_a_name(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    compared = []
    monkeypatch.setattr(did_you_mean, "get_close_matches", lambda name, *_, **__: compared.append(name) or [])
    mq.job(name="known")(lambda: None)
    sent = mq.enqueue_many(mq.remote(name).s() for name in ["one", "two"] * 5)
    burst(mq, unknown_patience=0)
    assert sorted(compared) == ["one", "two"]
    assert {job.state() for job in sent} == {State.DEAD}
