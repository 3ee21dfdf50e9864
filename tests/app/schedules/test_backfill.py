"""`Schedule.backfill`, and the interval of a run however it was made."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import zlib
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from echomq import CatchUp, Dedup, EchoMQ, InvalidInputError, State, current_job, jobs, mint, repeat
from echomq.app.schedules import backfill
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.admission import options_of
from echomq.telemetry import Added, hub
from support.apps import burst
from support.consumer_scene import until
from support.deployments.cluster import ClusterServers
from support.servers import Server

BERLIN = ZoneInfo("Europe/Berlin")
HOUR, DAY, MS = timedelta(hours=1), timedelta(days=1), timedelta(milliseconds=1)
MARCH = datetime(2025, 3, 1, tzinfo=UTC)
THREE_DAYS = (MARCH, MARCH + 3 * DAY)
THEIR_INTERVALS = [(MARCH + (n - 1) * DAY, MARCH + n * DAY) for n in range(3)]

Interval = tuple[datetime, datetime]


class Scene:
    """An app on the test clock, with a job that notes its intervals."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self.queue = mq, mq.default_queue
        self.noted: list[Interval] = []
        self.note = self.job("note")

    def job(self, name: str, **options: Any) -> Any:
        return self.mq.job(name=name, **options)(lambda: self.noted.append(current_job().interval))

    def drained(self) -> list[Interval]:
        self.noted.clear()
        self.mq.drain_blocking(raise_errors=True, concurrency=1)
        return list(self.noted)

    def claimable(self) -> list[str]:
        """Claim all that may start now."""
        return [each.id for each in iter(lambda: self.mq.run(jobs.claim(self.queue)), None)]


@pytest.fixture
def scene(server: Server, mq: EchoMQ) -> Iterator[Scene]:
    with mq.testing(server.url):
        yield Scene(mq)


def daily(job: Any, *args: object, name: str = "n") -> Any:
    """Register a schedule that fires nothing by itself."""
    schedule = job.cron("@daily", name=name, paused=True)
    schedule.register(*args)
    return schedule


@pytest.mark.parametrize(
    ("stored", "state"),
    [
        (json.dumps(options_of(delay_ms=3_600_000)), State.SCHEDULED),
        *((unreadable, State.PENDING) for unreadable in ("{", "[1]", '{"own_id": 1}')),
    ],
)
def test_backfill_applies_the_options_that_the_schedule_stores_as_json(scene, server, stored, state):
    schedule = daily(scene.note)
    with server.client() as raw:
        (record,) = raw.execute("KEYS", "emq:{*}:cron:n")
        raw.execute("HSET", record, "options", stored)
    assert [job.state() for job in schedule.backfill(*THREE_DAYS)] == [state] * 3


def test_intervals_are_contiguous_across_weekend_dst_change_and_excluded_day(scene: Scene) -> None:
    slots = [datetime(2025, *day, 6, tzinfo=BERLIN) for day in ((3, 26), (3, 27), (3, 28), (3, 31), (4, 2), (4, 3))]
    schedule = scene.note.cron("0 6 * * mon-fri", name="n", tz=BERLIN, exclude=date(2025, 4, 1), paused=True)
    schedule.register()
    before, sent = schedule.info(), schedule.backfill(slots[1], slots[-1])
    assert [(each.name, each.duplicate) for each in sent] == [("note", False)] * 4
    assert scene.drained() == list(pairwise(slots[:-1]))
    assert schedule.info() == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "options"),
    [
        (None, {}),
        (None, {"jitter": 600, "catch_up": CatchUp.all(99)}),
        (None, {"exclude": "* */2 * * *", "catch_up": CatchUp.all(99)}),
        ("7 * * * *", {"tz": "Asia/Kathmandu", "jitter": 60, "catch_up": CatchUp.all(99)}),
        ("*/20 0-2 * * * *", {"catch_up": CatchUp.all(999)}),
        ("FREQ=HOURLY;BYMINUTE=5,50", {"exclude": "* 3 * * *", "catch_up": CatchUp.all(99)}),
    ],
)
def test_interval_is_the_same_for_fired_caught_up_and_backfilled_runs(
    scene: Scene, line: str | None, options: dict[str, Any]
) -> None:
    schedule = scene.note.cron(line, name="n", **options) if line else scene.note.every(hours=1, name="n", **options)
    schedule.register()
    fired = scene.drained()
    for _ in range(2):
        scene.mq.clock.advance(hours=3 if options else 1)
        fired += scene.drained()
    schedule.pause()
    fired = sorted(fired + scene.drained())
    assert len(fired) > 1
    assert all(start < end == following for (start, end), (following, _) in pairwise(fired))
    schedule.backfill(fired[0][1], fired[-1][1] + MS)
    assert scene.drained() == fired


@pytest.mark.parametrize("options", [{}, {"overlap": "skip"}])
def test_overdue_run_covers_the_missed_old_times_when_the_schedules_timing_changes(scene: Scene, options: Any) -> None:
    first = scene.note.every(hours=1, name="n", first_in=HOUR, **options).register().next_run
    scene.mq.clock.advance(hours=2, minutes=10)
    assert scene.note.every(days=1, name="n", first_in=HOUR, **options).register().caught_up == 1
    assert scene.drained() == [(first - HOUR, first + HOUR)]


def test_with_the_after_end_option_an_interval_starts_at_the_previous_scheduled_time(scene: Scene) -> None:
    schedule = scene.note.every(hours=1, name="n", after_end=True)
    schedule.register()
    (first,) = scene.drained()
    scene.mq.clock.advance(minutes=90)
    (second,) = scene.drained()
    schedule.run_now()
    (extra,) = scene.drained()
    assert (first[0], second[0], extra[0]) == (first[1] - HOUR, first[1], second[1])


@pytest.mark.parametrize("options", [{}, {"jitter": 1}, {"paused": True}])
def test_run_now_interval_starts_at_the_last_scheduled_time(scene: Scene, options: Any) -> None:
    schedule = scene.note.every(days=1, name="n", first_in=HOUR, **options)
    schedule.register()
    schedule.run_now()
    ((start, end),) = scene.drained()
    assert start == schedule.info().next_slot - DAY < end


def test_first_run_of_an_rrule_has_an_empty_interval(scene: Scene) -> None:
    schedule = scene.note.cron("DTSTART:20250301T000000Z\nRRULE:FREQ=DAILY", name="n", paused=True)
    schedule.register()
    schedule.backfill(MARCH - 9 * DAY, MARCH + 2 * DAY)
    assert scene.drained() == [(MARCH, MARCH), (MARCH, MARCH + DAY)]


def test_reading_interval_of_a_job_without_one_fails_with_the_reason(scene: Scene) -> None:
    plain = scene.note.options(max_attempts=1).enqueue()
    older = scene.mq.handle(mint(), queue=scene.queue)
    scene.mq.run(jobs.enqueue(scene.queue, older.id, '{"v":1,"job":"note","max_attempts":1,"slot_ms":5}'))
    assert scene.mq.drain_blocking().dead == 2
    assert "it was not created by a schedule" in plain.info().error
    assert "doesn't record intervals" in older.info().error


def test_unknown_time_zone_blocks_backfill_but_not_run_now(scene: Scene, server: Server) -> None:
    schedule = daily(scene.note)
    with server.client() as raw:
        raw.execute("HSET", f"emq:{{{scene.queue}}}:cron:n", "tz", "Mars/Olympus")
    assert schedule.run_now().state() is State.PENDING
    with pytest.raises(InvalidInputError, match="Mars/Olympus"):
        schedule.backfill(*THREE_DAYS)


def test_at_once_option_limits_concurrent_backfill_jobs_without_blocking_others(scene: Scene) -> None:
    sent = daily(scene.note).backfill(MARCH, MARCH + 250 * DAY, at_once=3)
    other = scene.note.enqueue()
    assert sorted(scene.claimable()) == [*(each.id for each in sent[:3]), other.id]
    assert (len(sent), sent[-1].info().lane) == (250, "backfill:n")


def test_backfill_in_the_jobs_lane_respects_lane_limit_and_has_low_priority(scene: Scene) -> None:
    job = scene.job("laned", lane="acme", lane_limit=2, priority=5)
    sent = daily(job).backfill(*THREE_DAYS, at_once=9)
    later = job.options(priority=-99).enqueue()
    assert scene.claimable() == [later.id, sent[0].id]
    assert (sent[1].info().lane, sent[1].info().priority) == ("acme", -100)


def test_repeated_backfill_skips_times_whose_job_is_unfinished(scene: Scene) -> None:
    schedule = daily(scene.note)
    first = schedule.backfill(MARCH, MARCH + 2 * DAY)
    scene.claimable()
    first[1].cancel()
    again = schedule.backfill(*THREE_DAYS)
    assert ([each.duplicate for each in again], again[0].id) == ([True, False, False], first[0].id)
    assert not any(each.duplicate for each in daily(scene.note, name="other").backfill(*THREE_DAYS))


def test_job_id_collision_does_not_drop_a_backfill_run(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    taken = [scene.note.enqueue().id]
    monkeypatch.setattr(backfill, "mint", lambda: taken.pop() if taken else mint())
    assert not any(each.duplicate for each in daily(scene.note).backfill(*THREE_DAYS))
    assert len(scene.mq.enqueued()) == 4


def test_backfill_uses_schedule_options_except_expiry_dedup_and_bounds(scene: Scene) -> None:
    heard: list[object] = []
    after = scene.mq.job(name="after")(lambda record: heard.append(record))
    job = scene.note.options(expires=60, dedup=Dedup("k", replace=True), priority=7, on_success=after)
    schedule = job.cron("@daily", name="n", start=datetime.now(UTC) + 9 * DAY, max_runs=1, overlap="skip")
    schedule.register()
    assert [each.info().priority for each in schedule.backfill(*THREE_DAYS)] == [7] * 3
    assert (scene.drained(), len(heard)) == (THEIR_INTERVALS, 3)


def test_periodic_schedule_past_max_runs_can_still_be_backfilled(scene: Scene) -> None:
    schedule = scene.note.every(hours=1, name="n", max_runs=1)
    schedule.register()
    ((start, end),) = scene.drained()
    schedule.backfill(start, end + MS)
    assert scene.drained() == [(start - HOUR, start), (start, end)]


def test_backfill_covers_only_times_in_the_past_of_the_test_clock(scene: Scene) -> None:
    soon = (datetime.now(UTC) + DAY).replace(microsecond=0)
    schedule = scene.note.every(days=1, name="n", anchor=soon, paused=True)
    schedule.register()
    assert schedule.backfill(soon, datetime.max.replace(tzinfo=UTC)) == []
    scene.mq.clock.advance(days=2, hours=12)
    assert len(schedule.backfill(soon, soon + 99 * DAY)) == 2


@pytest.mark.parametrize("dedup", [None, Dedup("k", replace=True)])
def test_a_backfilled_job_is_due_when_it_is_sent(mq: EchoMQ, caplog: pytest.LogCaptureFixture, dedup: Any) -> None:
    job = mq.job(name="due")(lambda: current_job().due == current_job().enqueued)
    (sent,) = daily(job.options(dedup=dedup)).backfill(MARCH, MARCH + DAY)
    with caplog.at_level(logging.DEBUG, "echomq"):
        burst(mq)
    assert sent.get(0) is True
    (late_ms,) = (each.lateness_ms for each in caplog.records if hasattr(each, "lateness_ms"))
    assert late_ms * MS < DAY


def test_observers_receive_an_added_event_per_backfilled_job(mq: EchoMQ, queue: str) -> None:
    schedule, steps = daily(mq.job(name="quiet")(lambda: None)), list[object]()
    end = hub.observe(steps.append)
    try:
        sent = schedule.backfill(*THREE_DAYS)
    finally:
        end()
    assert steps == [Added(queue, each.id, Admission.ADMITTED) for each in sent]


def test_a_job_that_resumes_keeps_its_interval(scene: Scene) -> None:
    @scene.mq.job(name="slow")
    def slow() -> None:
        current_job().sleep("a while", hours=1)
        scene.noted.append(current_job().interval)

    daily(slow).backfill(*THREE_DAYS)
    assert scene.drained() == []
    scene.mq.clock.advance(hours=2)
    assert sorted(scene.drained()) == THEIR_INTERVALS


APART = """
from datetime import datetime
from echomq import EchoMQ, current_job

mq = EchoMQ({url!r}, default_queue={queue!r})

@mq.job(name="apart", process=True)
def apart() -> tuple[datetime, datetime]:
    return current_job().interval
"""


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_interval_is_available_in_a_job_process(
    server: Server, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "apart_" + queue.replace("-", "_")
    (tmp_path / f"{name}.py").write_text(APART.format(url=server.url, queue=queue))
    monkeypatch.syspath_prepend(tmp_path)
    tasks = __import__(name)
    try:
        sent = daily(tasks.apart).backfill(*THREE_DAYS)
        burst(tasks.mq, pool=1)
        assert [each.get(0) for each in sent] == THEIR_INTERVALS
    finally:
        tasks.mq.close()
        del sys.modules[name]


class Zipped:
    name = "zip"
    encode, decode = staticmethod(zlib.compress), staticmethod(zlib.decompress)


def test_a_program_without_the_codec_can_backfill(server: Server, queue: str) -> None:
    with (
        EchoMQ(server.url, default_queue=queue, codec=Zipped()) as coded,
        EchoMQ(server.url, default_queue=queue) as mq,
    ):
        ran: list[object] = []
        daily(coded.job(name="coded")(lambda word: ran.append((word, current_job().interval))), "secret")
        mq.schedule("n").backfill(*THREE_DAYS)
        burst(coded)
    assert ran == [("secret", each) for each in THEIR_INTERVALS]


async def test_backfill_run_keeps_interval_and_order_after_worker_stop_and_lease_expiry(
    mq: EchoMQ, queue: str, working: Any
) -> None:
    noted: list[Interval] = []

    @mq.job(name="report")
    async def report() -> None:
        noted.append(current_job().interval)
        if len(noted) == 1:
            await asyncio.Event().wait()

    daily = report.cron("0 0 * * *", name="daily", paused=True)
    await daily.aregister()
    first, *_ = await daily.abackfill(*THREE_DAYS)
    async with working(grace=0):
        await until(lambda: noted)
    assert (await mq.arun(jobs.claim(queue, lease_ms=1))).id == first.id  # by a worker that dies
    async with working():
        await until(lambda: len(noted) == 4)
    assert noted == [THEIR_INTERVALS[0], *THEIR_INTERVALS]


async def test_abackfill_enqueues_and_deduplicates_on_a_cluster(cluster: ClusterServers, queue: str) -> None:
    async with EchoMQ(cluster.url, default_queue=queue) as mq:
        schedule = mq.job(name="n")(lambda: None).cron("@daily", name="n", paused=True)
        await schedule.aregister()
        sent = await schedule.abackfill(*THREE_DAYS, at_once=2)
        again = await mq.schedule("n").abackfill(*THREE_DAYS, at_once=2)
        assert [each.id for each in again if each.duplicate] == [each.id for each in sent]
        assert (await mq.arun(jobs.claim(queue))).id == sent[0].id


@pytest.mark.parametrize(
    ("start", "end", "at_once", "cause"),
    [
        (MARCH.replace(tzinfo=None), MARCH + DAY, 1, "start takes an aware datetime, but .* is naive"),
        (MARCH, date(2025, 4, 1), 1, "end takes an aware datetime, not date"),
        ("2025-03-01", MARCH + DAY, 1, "start takes an aware datetime, not str"),
        (MARCH + DAY, MARCH, 1, "the end must be after the start"),
        (MARCH, MARCH, 1, "the end must be after the start"),
        *((MARCH, MARCH + DAY, wrong, "at_once") for wrong in (0, -1, 1.5, True, None, "2")),
    ],
)
def test_bad_arguments_are_refused_without_a_server(
    tmp_path: Path, start: Any, end: Any, at_once: Any, cause: str
) -> None:
    with EchoMQ(f"unix://{tmp_path}/nobody") as mq, pytest.raises(InvalidInputError, match=cause):
        mq.schedule("n").backfill(start, end, at_once=at_once)


def test_backfill_refuses_unregistered_or_unsupported_schedules_and_huge_ranges(scene: Scene) -> None:
    scene.note.every(hours=1, name="drifting", after_end=True, paused=True).register()
    scene.note.cron("* * * * * *", name="often", paused=True).register()
    scene.mq.run(repeat.register(scene.queue, "foreign", every_ms=3_600_000, template=b"x", first_run_ms=2**42))
    causes = {
        "nobody": "is not registered",
        "drifting": "uses after_end",
        "foreign": "registered by another client",
        "often": "more than 10,000 scheduled times .* at 2025-03-01.02:46:40",
    }
    for name, cause in causes.items():
        with pytest.raises(InvalidInputError, match=cause):
            scene.mq.schedule(name).backfill(MARCH, MARCH + 365 * DAY)
    assert not scene.mq.enqueued()


def test_backfill_accepts_exactly_max_slots_and_refuses_one_more(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backfill, "MAX_SLOTS", 3)
    schedule = daily(scene.note)
    assert len(schedule.backfill(*THREE_DAYS)) == 3
    with pytest.raises(InvalidInputError, match="more than 3 scheduled times"):
        schedule.backfill(MARCH, MARCH + 3 * DAY + MS)
