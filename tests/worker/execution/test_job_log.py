"""Each run is logged once, with its lateness, after the server confirms its outcome."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import pickle
import traceback
from datetime import UTC, datetime, timedelta
from logging.handlers import QueueHandler
from queue import SimpleQueue
from typing import Any

import pytest

from echomq import Dedup, Discard, EchoMQ, Snooze, current_job, jobs, mint
from echomq.app.payload.encoding import VERSION, Envelope
from echomq.cli.log_format import JsonFormatter, TextFormatter
from echomq.identity.minter import wall_clock_ms
from echomq.runtime import Claimed
from echomq.runtime.active_jobs import ActiveJob
from echomq.worker.execution.job_log import JobLog, LogEntry
from echomq.worker.logs.log_batch import BatchingHandler
from support.apps import burst
from support.consumer_scene import until
from support.servers import Server

LOGGER = "echomq.worker.jobs"


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, LOGGER)
    return caplog


def told(lines: pytest.LogCaptureFixture) -> list[Any]:
    return [record for record in lines.records if record.name == LOGGER]


def raising(error: BaseException | None) -> Any:
    def work() -> None:
        if error is not None:
            raise error

    return work


@pytest.mark.parametrize(
    ("error", "level", "outcome"),
    [
        (None, "INFO", "done"),
        (ValueError("no"), "WARNING", "failed"),
        (Discard("of no use"), "ERROR", "dead"),
        (Snooze(hours=1), "INFO", "snoozed"),
    ],
)
def test_each_outcome_logs_one_line_with_level_and_job_fields(
    mq: EchoMQ, queue: str, lines, error: Any, level: str, outcome: str
) -> None:
    job = mq.job(name="work", backoff=3_600)(raising(error)).enqueue()
    burst(mq)
    (line,) = told(lines)
    assert (line.levelname, line.outcome, line.job_id, line.job_name, line.queue) == (
        level,
        outcome,
        job.id,
        "work",
        queue,
    )
    assert line.attempt == 1
    assert 0 <= line.duration_ms < 60_000
    assert getattr(line, "retry_in_ms", None) == {"failed": 3_600_000, "snoozed": 3_600_000}.get(outcome)
    assert line.getMessage().startswith(f"{job.id} work attempt 1 {outcome}, ")
    # No other logger reports it, even if the job is dead.
    assert [record for record in lines.records if job.id in record.getMessage()] == [line]


def test_sleeping_job_is_logged_as_waiting_with_the_name_of_its_sleep(mq: EchoMQ, lines) -> None:
    mq.job(name="work")(lambda: current_job().sleep("trial period", days=3)).enqueue()
    burst(mq)
    (line,) = told(lines)
    assert (line.levelname, line.outcome, line.waits_for) == ("INFO", "waits", "sleep:trial period")
    assert line.getMessage().endswith(", for sleep 'trial period'")


async def test_cancelled_and_handed_back_jobs_are_logged_at_info(mq: EchoMQ, lines, working) -> None:
    started = asyncio.Semaphore(0)

    @mq.job(name="work")
    async def work() -> None:
        started.release()
        await asyncio.Event().wait()

    first = await work.aenqueue()
    async with working(grace=timedelta(0)):
        await started.acquire()
        await first.acancel("enough")
        second = await work.aenqueue()
        await started.acquire()
        await until(lambda: told(lines))
    assert [(line.job_id, line.outcome, line.levelname) for line in told(lines)] == [
        (first.id, "cancelled", "INFO"),
        (second.id, "handed back", "INFO"),
    ]


def test_expired_job_is_logged_as_dead(mq: EchoMQ, queue: str, lines) -> None:
    mq.job(name="work")(lambda: None)
    call = {"v": 1, "job": "work", "args": [], "kwargs": {}, "expires_ms": 1}
    mq.run(jobs.enqueue(queue, mint(), json.dumps(call)))
    burst(mq)
    (line,) = told(lines)
    assert (line.job_name, line.outcome, line.error.split(":")[0]) == ("work", "dead", "expired")


def test_log_record_includes_the_lane_id(mq: EchoMQ, lines) -> None:
    mq.job(name="work")(lambda: None).options(lane="acme").enqueue()
    burst(mq)
    assert told(lines)[0].lane == mq.lane("acme").id


def test_outcome_is_not_logged_unless_the_server_accepts_it(mq: EchoMQ, server: Server, queue: str, lines) -> None:
    @mq.job(name="work")
    def work() -> None:
        with server.client() as client:  # somebody takes it away meanwhile
            client.execute("DEL", f"emq:{{{queue}}}:job:{job.id}")

    job = work.enqueue()
    burst(mq)
    assert told(lines) == []
    with server.client() as client:
        assert client.execute("GETDEL", f"emq:{{{queue}}}:missing") == b"1"


# Lateness


def lateness(lines: pytest.LogCaptureFixture) -> list[int | None]:
    return [getattr(line, "lateness_ms", None) for line in told(lines)]


def sent(mq: EchoMQ, queue: str, ago_ms: int, **members: Any) -> None:
    """A job that was minted so long ago."""
    from echomq.identity.minter import Minter

    job_id = Minter(clock_ms=lambda: wall_clock_ms() - ago_ms).mint()
    mq.run(jobs.enqueue(queue, job_id, json.dumps({"v": 1, "job": "work"} | members)))


@pytest.mark.parametrize(
    ("members", "least", "most"),
    [
        ({}, 3_600_000, 3_660_000),
        ({"delay_ms": 3_000_000}, 600_000, 660_000),
        ({"at_ms": "now"}, 0, 60_000),
        ({"slot_ms": "now"}, 0, 60_000),
        ({"delay_ms": 9_000_000}, 0, 0),
        ({"at_ms": "soon", "delay_ms": None}, 3_600_000, 3_660_000),
    ],
)
def test_lateness_counts_from_when_the_job_was_due(
    mq: EchoMQ, queue: str, lines, members: dict[str, Any], least: int, most: int
) -> None:
    mq.job(name="work")(lambda: None)
    sent(mq, queue, 3_600_000, **{name: wall_clock_ms() if each == "now" else each for name, each in members.items()})
    burst(mq)
    (late,) = lateness(lines)
    assert late is not None
    assert least <= late <= most


def test_job_sent_with_a_past_time_or_short_delay_is_not_logged_as_late(mq: EchoMQ, lines) -> None:
    work = mq.job(name="work")(lambda: None)
    work.at(datetime.now(UTC) - timedelta(hours=1)).enqueue()  # at once, and late by nothing that a worker could help
    work.after(milliseconds=1).enqueue()
    while len(told(lines)) < 2:
        burst(mq)
    assert all(late is not None and late < 60_000 for late in lateness(lines))


def test_lateness_is_omitted_for_jobs_sent_with_dedup_replace(mq: EchoMQ, lines) -> None:
    work = mq.job(name="work")(lambda: None)
    newest = work.options(dedup=Dedup("k", replace=True))
    replaced = work.options(dedup="k").after(days=1).enqueue()
    for send in (newest.at(datetime.now(UTC) - timedelta(days=9)), newest, newest.after(hours=1)):
        assert send.enqueue().id == replaced.id
    alone = newest.options(dedup=Dedup("l", replace=True)).enqueue()
    plain = work.options(dedup="m").enqueue()
    burst(mq)
    late = {line.job_id: getattr(line, "lateness_ms", None) for line in told(lines)}
    assert plain.id in late
    assert late.pop(plain.id) is not None
    assert late == {replaced.id: None, alone.id: None}


def test_lateness_is_logged_only_for_the_first_run(mq: EchoMQ, lines) -> None:
    mq.job(name="work", max_attempts=2, backoff=0.001)(raising(ValueError())).enqueue()
    while len(told(lines)) < 2:
        burst(mq)
    first, second = lateness(lines)
    assert first is not None
    assert second is None


def test_jobs_settled_together_get_separate_log_records(mq: EchoMQ, lines) -> None:
    @mq.job
    async def work() -> None: ...

    sent = mq.enqueue_many([work.s(), work.options(lane="acme").s(), work.s()])
    burst(mq)
    records = {record.job_id: record for record in told(lines)}
    assert [hasattr(records[job.id], "lane") for job in sent] == [False, True, False]
    assert all(record.getMessage().startswith(job_id) for job_id, record in records.items())


def test_custom_log_record_factory_creates_every_record(mq: EchoMQ, lines) -> None:
    @mq.job
    async def work() -> None: ...

    def stamped(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = logging.LogRecord(*args, **kwargs)
        record.first_word, record.job_id = record.getMessage().split()[0], None
        return record

    sent = sorted(job.id for job in mq.enqueue_many([work.s() for _ in range(5)]))
    factory = logging.getLogRecordFactory()
    logging.setLogRecordFactory(stamped)
    try:
        burst(mq)
    finally:
        logging.setLogRecordFactory(factory)
    assert sorted((record.first_word, record.job_id) for record in told(lines)) == list(zip(sent, sent, strict=True))


# What it costs


def test_log_line_is_not_built_when_its_level_is_disabled(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.WARNING, LOGGER)

    def unasked(*_: object) -> bool:
        raise AssertionError

    monkeypatch.setattr(LogEntry, "describe", unasked)
    mq.job(name="work")(lambda: None).enqueue()
    burst(mq)


@pytest.mark.parametrize("asked", [False, True])
def test_arguments_are_logged_only_with_log_payloads_and_truncated(mq: EchoMQ, lines, asked: bool) -> None:
    mq.job(name="work")(lambda word, more="": None).enqueue("hush" * 1_000, more="x")
    burst(mq, log_payloads=asked)
    (line,) = told(lines)
    assert ("hush" in line.getMessage()) == asked
    assert len(line.getMessage()) < 500
    assert len(getattr(line, "arguments", "")) == (2_000 if asked else 0)


def look_up_the_price() -> int:
    return {}["id"]


def chains() -> None:
    try:
        look_up_the_price()
    except KeyError as error:
        raise Discard("no price") from error


async def waits_for_the_price() -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("work", "options", "call"),
    [
        (look_up_the_price, {"backoff": 3_600}, "look_up_the_price"),
        (look_up_the_price, {"max_attempts": 1}, "look_up_the_price"),
        (chains, {}, "look_up_the_price"),
        (waits_for_the_price, {"max_attempts": 1, "timeout": 0.01}, "waits_for_the_price"),
    ],
)
def test_failure_traceback_appears_once_with_any_formatter(
    mq: EchoMQ, lines, work: Any, options: Any, call: str
) -> None:
    mq.job(name="work", **options)(work).enqueue()
    burst(mq)
    (line,) = told(lines)
    calls = line.traceback.count(f", in {call}\n")
    assert calls
    standard = logging.Formatter().format(line)
    assert "\nTraceback (most recent call last):\n" in standard
    for text in (
        standard,
        QueueHandler(SimpleQueue()).prepare(line).getMessage(),
        "".join(traceback.format_exception(*line.exc_info)),  # all that loguru and structlog are given
        TextFormatter().format(line),
    ):
        assert text.count(f", in {call}\n") == calls
    assert TextFormatter().format(line).count(line.error) == 1 + line.traceback.count(line.error)
    assert json.loads(JsonFormatter().format(line))["traceback"] == line.traceback
    assert pickle.loads(pickle.dumps(line)).exc_text == line.exc_text


@pytest.mark.parametrize("error", [None, Discard("of no use"), Snooze(hours=1)])
def test_success_discard_and_snooze_are_logged_without_exc_info(mq: EchoMQ, lines, error: Any) -> None:
    mq.job(name="work")(raising(error)).enqueue()
    burst(mq)
    assert [(line.exc_info, line.exc_text) for line in told(lines)] == [(None, None)]


def completed_together(mq: EchoMQ, runs: list[tuple[str, float, int]], formatter: Any, **options: Any):
    """Log jobs, given each one's name, seconds and number of claims. Return their ids and the lines."""
    functions = {name: mq.job(name=name)(lambda: None) for name in {name for name, _, _ in runs}}
    done = [ActiveJob(Claimed(mint("JOB"), b"", attempts, 0, 0)) for _, _, attempts in runs]
    for active, (name, took_s, _) in zip(done, runs, strict=True):
        active.run = LogEntry(active.job, functions[name], Envelope(VERSION, name), took_s=took_s)
    handler, log = BatchingHandler(formatter), logging.Logger(LOGGER)  # noqa: LOG001  (it has no other handler)
    handler.setStream(stream := io.StringIO())
    log.addHandler(handler)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("echomq.worker.execution.job_log.log", log)
        patch.setattr("echomq.worker.execution.job_log.only_reader", lambda *_: handler)  # other tests may load Sentry
        JobLog(**options).completed("default", done)
    return [active.job.id for active in done], stream.getvalue().splitlines()


def test_many_quick_jobs_share_lines_that_list_every_id(mq: EchoMQ) -> None:
    runs = [("send", 0.001, 1)] * 250 + [("pack", 0.009, 1), ("send", 0.011, 1), ("send", 0.001, 2)]
    ids, lines = completed_together(mq, runs, TextFormatter())
    assert [line.partition(f"{LOGGER}: ")[2].partition(" ms, ")[0] for line in lines] == [
        f"send done, each in under 10 ms: {' '.join(ids[:200])}",
        f"send done, each in under 10 ms: {' '.join(ids[200:250])}",
        f"pack done, each in under 10 ms: {ids[250]}",
        f"{ids[251]} send attempt 1 done, 11.0",
        f"{ids[252]} send attempt 1 done, 1.0 ms",
    ]


@pytest.mark.parametrize(
    ("count", "formatter", "arguments", "expected"),
    [
        (15, TextFormatter(), False, 15),
        (16, TextFormatter(), False, 1),
        (16, JsonFormatter(), False, 16),
        (16, TextFormatter(), True, 16),
    ],
)
def test_jobs_keep_their_own_lines_if_they_are_few_or_the_lines_say_more(
    mq: EchoMQ, count: int, formatter: Any, arguments: bool, expected: int
) -> None:
    _, lines = completed_together(mq, [("send", 0.001, 1)] * count, formatter, arguments=arguments)
    assert len(lines) == expected
