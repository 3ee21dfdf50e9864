"""What is stored and fired when schedules wait, change, are paused, or meet other zone data and other clients."""

from __future__ import annotations

import asyncio
import json
import struct
import zoneinfo
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from echomq import (
    CatchUp,
    EchoMQ,
    InvalidInputError,
    Registration,
    ScheduleInfo,
    State,
    admin,
    cron,
    jobs,
    lanes,
    metrics,
    repeat,
)
from echomq.protocol.discovery import clock
from echomq.protocol.keys import keys
from echomq.protocol.replies import Claimed
from echomq.protocol.verbs.for_tests import make_due
from echomq.protocol.views.schedule_view import schedule_page
from echomq.runtime.schedule_firing.schedule_runner import ScheduleRunner
from echomq.timetables import time_zones
from echomq.wire import aconnect
from support.frozen_clock import FrozenClock
from support.proxy import Proxy
from support.raw import RawClient
from support.servers import Server, wait_until

HOUR = 3_600_000


class Rig:
    """An app with the schedule `n`, whose clock the test moves and whose worker it plays."""

    def __init__(self, mq: EchoMQ, url: str, raw: RawClient) -> None:
        @mq.job(name="send")
        def send(to: str = "all") -> str:
            return to

        self.mq, self.url, self.raw, self.queue = mq, url, raw, send.queue
        self.send: Any = send
        self.keys, self.handle, self.ahead_ms = keys(self.queue), mq.schedule("n"), 0
        self.began = datetime.now(UTC)

    def daily(self, *hours: int) -> str:
        """Return the line for so many hours after the test began, to the minute."""
        return f"{self.began.minute} {','.join(str((self.began.hour + n) % 24) for n in hours)} * * *"

    def advance(self, hours: float) -> None:
        self.mq.run(make_due(self.queue, int(hours * HOUR)))
        self.ahead_ms += int(hours * HOUR)

    def fire(self, hours: float = 0, *, review: bool = False) -> int:
        """Let time pass, fire what is due, and return how many jobs are pending."""

        async def run() -> None:
            runner = ScheduleRunner(self.queue, clock=lambda: self.ahead_ms)
            async with aconnect(self.url) as conn:
                if review:
                    await runner.review.step(conn)
                while await runner.fire(conn, await conn.run(clock(self.queue))):
                    pass

        if hours:
            self.advance(hours)
        asyncio.run(run())
        return self.mq.run(jobs.pending_size(self.queue))

    def claim(self, lease_ms: int = HOUR) -> Claimed:
        (job,) = self.mq.run(jobs.claim_many(self.queue, 1, lease_ms=lease_ms)).jobs
        return job

    def complete(self, job: Claimed) -> None:
        self.mq.run(jobs.complete(self.queue, job.id, job.token))

    def fail(self, job: Claimed, attempts: int) -> None:
        self.mq.run(jobs.retry(self.queue, job.id, job.token, delay_ms=0, max_attempts=attempts, error="no"))

    @property
    def info(self) -> ScheduleInfo:
        found = self.handle.info()
        assert found is not None
        return found

    @property
    def registries(self) -> list[str]:
        return [
            kind
            for kind in cron.ScheduleKind
            if self.raw.execute("EXISTS", self.keys.base + kind, f"{self.keys.base}{kind}:n")
        ]


@pytest.fixture
def rig(mq: EchoMQ, server: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    with server.client() as raw:
        made = Rig(mq, server.url, raw)
        monkeypatch.setattr(mq, "ahead_ms", lambda: made.ahead_ms)
        yield made


def test_changing_overlap_moves_the_schedule_between_registries_with_its_history(rig: Rig) -> None:
    rig.send.every(hours=1, name="n", overlap="skip").register()
    rig.fire()
    before = rig.info
    for overlap, where, runs in (
        ("wait", "plans", 1),
        ("skip", "cron", 1),
        ("cancel", "plans", 1),
        ("allow", "repeat", None),
    ):
        assert rig.send.every(hours=1, name="n", overlap=overlap).register().kept
        assert (rig.registries, rig.info.runs, rig.info.last_id) == ([where], runs, before.last_id)
        assert [each.next_run for each in rig.mq.schedules()] == [before.next_run]


def test_another_client_can_overwrite_a_schedule_whose_overlap_policy_is_wait(rig: Rig) -> None:
    rig.send.every(hours=1, name="n", overlap="wait").register()
    rig.mq.run(repeat.upsert(rig.queue, "n", every_ms=2 * HOUR, template=b"old", first_in_ms=0))
    assert [each.every for each in (rig.info, *rig.mq.schedules())] == [timedelta(hours=2)] * 2
    assert (rig.fire(), rig.registries, rig.claim().payload) == (1, ["repeat"], b"old")


def test_overlap_wait_schedules_are_listed_timed_and_obliterated_like_others(rig: Rig) -> None:
    for n, overlap in enumerate(["wait", "skip", "skip", "wait", "wait", "skip", "wait"]):
        rig.send.every(hours=1, name=str(n), first_in=3_600 * (n + 1), overlap=overlap).register()
    for first in range(9):
        page = rig.mq.run(schedule_page(rig.queue, cron=True, first=first, count=3))
        assert (page.total, "".join(each.name for each in page.recurrences)) == (7, "0123456"[first : first + 3])
    soonest = int(rig.raw.execute("ZSCORE", rig.keys.plans, "0"))
    assert rig.mq.run(jobs.claim_many(rig.queue, 1, lease_ms=1)).next_at_ms == soonest
    rig.mq.run(admin.pause_queue(rig.queue))
    rig.mq.run(admin.obliterate(rig.queue))
    assert rig.raw.execute("KEYS", f"{rig.keys.base}*") == []


@pytest.mark.parametrize("overlap", ["wait", "cancel"])
def test_wait_and_cancel_overlap_policies_fire_the_newest_run_after_the_previous_ends(rig: Rig, overlap: str) -> None:
    rig.send.every(hours=1, name="n", overlap=overlap, catch_up="skip").register()
    rig.handle.run_now()
    first, slot = rig.claim(), rig.info.next_slot
    rig.handle.run_now()
    rig.complete(rig.claim())
    assert (rig.fire(1), rig.fire(1), rig.fire(0.5), rig.info.waits_for, rig.info.next_run) == (0, 0, 0, first.id, None)
    assert rig.raw.execute("HEXISTS", rig.keys.job(first.id), "cancel") == (overlap == "cancel")
    rig.complete(first)
    assert slot is not None
    assert (rig.fire(0.1), rig.info.last_slot, rig.info.waits_for) == (1, slot + timedelta(hours=2), None)


def test_overlap_cancel_replaces_an_occurrence_that_has_not_started(rig: Rig) -> None:
    rig.send.every(hours=1, name="n", overlap="cancel").register()
    rig.fire()
    first = rig.info.last_id or ""
    assert (rig.fire(1), rig.mq.run(metrics.state(rig.queue, first))) == (1, State.DEAD)


def stall(rig: Rig, _: str) -> None:
    rig.claim(lease_ms=1)
    wait_until(lambda: rig.mq.run(jobs.sweep(rig.queue, max_stalled=1)).dead)


ENDINGS: dict[str, Callable[[Rig, str], object]] = {
    "completed": lambda rig, _: rig.complete(rig.claim()),
    "dead": lambda rig, _: rig.fail(rig.claim(), 0),
    "cancelled": lambda rig, job_id: rig.mq.run(admin.cancel_job(rig.queue, job_id)),
    "removed": lambda rig, job_id: rig.mq.run(admin.remove_job(rig.queue, job_id)),
    "drained": lambda rig, _: rig.mq.run(admin.drain(rig.queue)),
    "stalled": stall,
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_after_end_option_counts_the_period_from_the_last_runs_end_whatever_its_outcome(rig: Rig, ending: str) -> None:
    rig.send.every(hours=1, name="n", after_end=True).register()
    rig.fire()
    rig.fail(job := rig.claim(), 9)
    rig.send.every(hours=2, name="n", after_end=True).register("changed")
    assert (rig.fire(5), rig.info.waits_for, rig.info.over, rig.handle.preview()) == (0, job.id, False, [])
    rig.mq.run(jobs.promote(rig.queue, 1))
    before = rig.raw.now_ms()
    ENDINGS[ending](rig, job.id)
    assert before <= int(rig.raw.execute("ZSCORE", rig.keys.plans, "n")) - 2 * HOUR <= rig.raw.now_ms()
    assert (rig.fire(1.5), rig.fire(0.5), rig.fire(9)) == (0, 1, 1)


@pytest.mark.parametrize("text", ["same", "changed"])
def test_registering_an_overdue_after_end_schedule_reports_no_dropped_run(rig: Rig, text: str) -> None:
    rig.send.every(hours=1, name="n", after_end=True).register("same")
    assert rig.fire() == 1
    job = rig.claim()
    rig.mq.run(jobs.complete(rig.queue, job.id, job.token))
    rig.advance(2)
    done = rig.send.every(hours=1, name="n", after_end=True).register(text)
    assert (done.dropped, rig.fire()) == (0, 1)


def test_raising_max_runs_does_not_repeat_a_run_with_the_after_end_option(rig: Rig) -> None:
    rig.send.every(hours=1, name="n", after_end=True, max_runs=2).register()
    for _ in range(2):
        rig.fire(1)
        rig.complete(rig.claim())
    rig.send.every(hours=1, name="n", after_end=True, max_runs=3).register()
    assert (rig.fire(0.5), rig.fire(0.5)) == (0, 1)


def test_after_end_option_still_works_after_a_pause_or_rename_and_with_another_client(rig: Rig) -> None:
    schedule = rig.send.every(hours=1, name="m", after_end=True, max_runs=3)
    schedule.register()
    rig.fire()
    assert schedule.register().verdict is Registration.UNCHANGED
    entry = rig.mq.run(cron.look(rig.queue, "m")).entry
    assert entry is not None
    assert rig.mq.run(cron.rename(rig.queue, entry, "n"))
    rig.handle.pause()
    rig.complete(rig.claim())
    rig.advance(0.5)
    rig.handle.resume()
    assert (rig.fire(0.25), rig.fire(0.25)) == (0, 1)
    job = rig.claim()
    rig.raw.execute("HDEL", rig.keys.job(job.id), "awaited_by")  # as another client ignores it
    rig.complete(job)
    assert (rig.fire(0.5), rig.fire(1), rig.info.over) == (0, 1, True)


@pytest.mark.parametrize(("catch_up", "runs"), [("one", 1), ("skip", 0), (CatchUp.all(2), 2)])
def test_catch_up_policy_applies_when_a_paused_queue_resumes(rig: Rig, catch_up: object, runs: int) -> None:
    rig.mq.run(admin.pause_queue(rig.queue))
    rig.send.every(hours=1, name="n", catch_up=catch_up).register()
    assert [rig.fire(1.5) for _ in range(3)] == [0, 0, 0]
    rig.mq.run(admin.resume_queue(rig.queue))
    assert rig.fire() == runs


def test_paused_lane_gets_one_occurrence_and_later_ones_are_skipped(rig: Rig) -> None:
    rig.mq.run(lanes.pause(rig.queue, lanes.lane_id("a")))
    rig.send.options(lane="a").every(hours=1, name="n").register()
    for _ in range(3):
        rig.fire(1)
    assert (rig.info.runs, rig.info.skipped) == (1, 2)


def test_registering_an_equivalent_cron_line_keeps_a_missed_run(rig: Rig) -> None:
    rig.send.cron(rig.daily(3), name="n").register()
    rig.advance(6)
    done = rig.send.cron(rig.daily(3)[:-1] + "0-6", name="n", tz="Etc/UTC").register()
    assert (done.kept, done.caught_up, done.dropped, rig.fire()) == (True, 0, 0, 1)


@pytest.mark.parametrize("old", [{}, {"max_runs": 999}])
@pytest.mark.parametrize(
    ("new", "runs"), [({}, 1), ({"catch_up": "skip"}, 0), ({"paused": True}, 0), ({"catch_up": CatchUp.all(120)}, 120)]
)
def test_changing_the_timing_catches_up_or_drops_overdue_runs(
    rig: Rig, old: dict[str, int], new: dict[str, object], runs: int
) -> None:
    rig.send.every(hours=1, name="n", **old).register()
    rig.advance(144.5)
    done = rig.send.cron(rig.daily(9), name="n", **new).register("new")
    runs = runs if old else min(runs, 1)  # a plain period never owes more than one
    assert (done.caught_up, done.dropped, rig.fire()) == (runs, 145 - runs, runs)
    assert not runs or json.loads(rig.claim().payload)["args"] == ["new"]


@pytest.mark.parametrize("hours", [0.5, 7_200])
def test_interval_runs_at_once_when_a_start_that_has_not_come_is_removed(rig: Rig, hours: float) -> None:
    rig.send.every(hours=1, name="n", start=rig.began + timedelta(hours=hours)).register()
    assert rig.fire() == 0
    rig.send.every(hours=1, name="n").register()
    assert rig.fire() == 1


def test_interval_that_counts_its_runs_goes_on_from_the_last_one_when_a_start_is_removed(rig: Rig) -> None:
    first = rig.send.every(hours=1, name="n", max_runs=9).register().next_run
    assert rig.fire() == 1
    rig.send.every(hours=1, name="n", max_runs=9, start=rig.began + timedelta(days=300)).register()
    assert rig.send.every(hours=1, name="n", max_runs=9).register().next_run == first + timedelta(hours=1)


def test_removing_a_start_that_has_passed_keeps_the_next_run_even_if_it_is_overdue(rig: Rig) -> None:
    start = rig.began + timedelta(hours=1)
    rig.send.every(hours=1, name="n", start=start).register()
    rig.advance(1.5)
    before = rig.info.next_run
    done = rig.send.every(hours=1, name="n").register()
    assert (done.next_run, done.caught_up, rig.fire()) == (before, 0, 1)


def test_new_end_applies_although_the_start_is_removed_with_it(rig: Rig) -> None:
    rig.send.every(hours=2, name="n", start=rig.began - timedelta(minutes=1)).register()
    assert rig.send.every(hours=2, name="n", end=rig.began + timedelta(hours=1)).register().next_run is None


def test_changed_start_moves_the_next_run_of_an_interval_and_of_a_cron_line(rig: Rig) -> None:
    now = rig.began.replace(second=0, microsecond=0)
    for schedule in (partial(rig.send.every, hours=24), partial(rig.send.cron, rig.daily(0))):
        for days in (300, 3):
            start = now + timedelta(days=days)
            assert schedule(name="n", start=start).register().next_run == start


@pytest.mark.parametrize(("start_in_hours", "next_in_hours"), [(7_200, 7_200), (-5, 19)])
def test_interval_counts_from_a_start_that_is_added(rig: Rig, start_in_hours: int, next_in_hours: int) -> None:
    now = rig.began.replace(microsecond=0)
    rig.send.every(hours=24, name="n", first_in=3_600).register()

    rig.send.every(hours=24, name="n", start=now + timedelta(hours=start_in_hours)).register()

    assert rig.info.next_run == now + timedelta(hours=next_in_hours)


def test_cron_line_waits_for_a_start_that_is_added_until_it_is_removed(rig: Rig) -> None:
    first = rig.send.cron(rig.daily(3), name="n").register().next_run

    added = rig.send.cron(rig.daily(3), name="n", start=rig.began + timedelta(days=300)).register()
    removed = rig.send.cron(rig.daily(3), name="n").register()

    assert (added.next_run, removed.next_run) == (first + timedelta(days=300), first)


@pytest.mark.table
@pytest.mark.parametrize("options", [{}, {"overlap": "wait"}, {"after_end": True}], ids=str)
def test_first_in_brings_only_the_first_run_forward_and_never_puts_it_off(rig: Rig, options: dict[str, Any]) -> None:
    def register(hours: float) -> Any:
        return rig.send.every(days=1, name="n", first_in=hours * 3_600, **options).register()

    register(7_000)
    sooner = register(1)
    assert (sooner.verdict, sooner.kept) == (Registration.UPDATED, False)
    assert rig.fire(0.5) == 0
    assert (register(1).next_run, register(2).next_run) == (sooner.next_run, sooner.next_run)
    assert rig.fire(0.6) == 1
    rig.complete(rig.claim())
    assert (register(0).verdict, rig.fire(1)) == (Registration.UNCHANGED, 0)


def test_shorter_first_in_brings_the_first_run_of_a_paused_schedule_forward(rig: Rig) -> None:
    rig.send.every(days=1, name="n", first_in=timedelta(days=300), paused=True).register()
    schedule = rig.send.every(days=1, name="n", first_in=3_600)
    assert schedule.register().next_run is None
    schedule.resume()
    assert (rig.fire(0.5), rig.fire(0.6)) == (0, 1)


def test_shorter_first_in_that_passes_the_new_end_gives_no_run(rig: Rig) -> None:
    rig.send.every(days=1, name="n", first_in=timedelta(days=300)).register()
    schedule = rig.send.every(days=1, name="n", first_in=7_200, end=rig.began + timedelta(hours=1))
    assert (schedule.register().next_run, rig.fire(3)) == (None, 0)


def test_first_in_that_is_a_moment_shorter_changes_nothing(rig: Rig) -> None:
    rig.send.every(days=1, name="n", first_in=3_600).register()
    assert rig.send.every(days=1, name="n", first_in=3_599.5).register().verdict is Registration.UNCHANGED


def test_shorter_first_in_does_not_put_a_run_off_by_its_jitter(rig: Rig) -> None:
    schedules = (rig.send.every(days=1, name="n", first_in=3_600 - 10 * n, jitter=80_000) for n in range(12))
    runs = [schedule.register().next_run for schedule in schedules]
    assert runs == sorted(runs, reverse=True)


def test_first_in_that_ends_on_a_day_off_does_not_put_the_first_run_off(rig: Rig) -> None:
    days_off = (rig.began.date(), rig.began.date() + timedelta(days=5))
    rig.send.every(days=1, name="n", first_in=60, exclude=days_off).register()
    assert (
        rig.send.every(days=1, name="n", first_in=60.5, exclude=days_off).register().verdict is Registration.UNCHANGED
    )


def test_new_interval_does_not_wait_for_the_first_in_of_the_old_one(rig: Rig) -> None:
    rig.send.every(hours=1, name="n", first_in=timedelta(days=300)).register()
    rig.send.every(hours=2, name="n").register()
    assert rig.fire() == 1


def test_adding_or_removing_exclude_updates_preview_and_next_run(rig: Rig) -> None:
    with pytest.raises(InvalidInputError, match="is not registered"):
        rig.handle.preview()
    first = rig.send.cron(rig.daily(3), name="n").register().next_run
    schedule = rig.send.cron(rig.daily(3), name="n", exclude=first.date(), max_runs=2)
    schedule.register()
    assert rig.handle.preview() == [first + timedelta(days=n) for n in (1, 2)]
    assert "except" in rig.handle.text
    assert rig.send.cron(rig.daily(3), name="n").register().next_run == first


@pytest.fixture
def town(tmp_path: Path) -> Iterator[Callable[[int], None]]:
    """Swaps the data of the zone Test/Town for others, so many hours ahead of UTC."""

    def swap(hours: int) -> None:
        (tmp_path / "Test/Town").write_bytes(
            b"TZif" + bytes(16) + struct.pack(">7lbb", 0, 0, 0, 0, 1, 4, hours * 3_600, 0, 0) + b"TST\0"
        )
        zoneinfo.ZoneInfo.clear_cache(only_keys=["Test/Town"])
        time_zones._zone.cache_clear()

    (tmp_path / "Test").mkdir()
    zoneinfo.reset_tzpath([tmp_path, *zoneinfo.TZPATH])
    swap(0)
    yield swap
    zoneinfo.reset_tzpath()


@pytest.mark.table
@pytest.mark.parametrize("by", ["a worker", "registering"])
@pytest.mark.parametrize("older_record", [False, True])
@pytest.mark.parametrize("hours", [-1, 1])
def test_updated_time_zone_data_moves_the_next_run(
    rig: Rig, town: Callable[[int], None], hours: int, older_record: bool, by: str
) -> None:
    schedule = rig.send.cron(rig.daily(5), name="n", tz="Test/Town")
    right = schedule.register().next_run - timedelta(hours=hours)
    if older_record:
        rig.raw.execute("HDEL", f"{rig.keys.cron}:n", "slot_offset")
    town(hours)
    if by == "registering":
        assert not schedule.register().kept
    rig.fire(review=by == "a worker")
    assert rig.info.next_run == right
    assert (rig.fire(4.5 - hours), rig.fire(1), rig.fire(3), rig.info.last_slot) == (0, 1, 1, right)


async def test_review_is_repeated_if_a_reconnect_raises_invalid_input(rig: Rig, town: Callable[[int], None], server):
    schedule, passwords = rig.send.cron(rig.daily(5), name="n", tz="Test/Town"), ["any"]
    await schedule.aregister()
    town(1)

    class Cutting(Proxy):
        def before_request(self, client, data):
            if f"{rig.keys.cron}:n".encode() in data and len(passwords) == 1:
                passwords.append(None)  # a reconnect now raises `InvalidInputError`
                self.lose_next_reply()

    review = ScheduleRunner(rig.queue).review
    with Cutting(server) as proxy:
        async with EchoMQ(proxy.url, password=lambda: passwords[-1]) as mq:
            conn = await mq.aconnection()
            with pytest.raises(InvalidInputError, match="password function"):
                await review.step(conn)
            passwords.append("any")
            assert await review.step(conn) == 1


@pytest.mark.parametrize("hours", [-1, 1])
def test_intervals_join_when_updated_time_zone_data_moves_the_runs(
    rig: Rig, town: Callable[[int], None], hours: int
) -> None:
    rig.send.cron(rig.daily(5), name="n", tz="Test/Town").register()
    rig.fire(6)
    town(hours)
    rig.fire(73)
    earlier, later = (json.loads(rig.claim().payload) for _ in range(2))
    assert later["since_ms"] == earlier["slot_ms"]


@pytest.mark.parametrize("offsets", [(0, -1, -1, -1), (-1, 0, -1, 0), (0, -1, 0, -1)])
def test_workers_with_different_time_zone_data_fire_each_run_once(
    rig: Rig, town: Callable[[int], None], offsets: tuple[int, ...]
) -> None:
    rig.send.cron(rig.daily(1, 2), name="n", tz="Test/Town", catch_up=CatchUp.all(9)).register()
    for hours in offsets:
        town(hours)
        rig.fire(1)
    assert rig.info.runs == 2


@pytest.mark.parametrize("line", [False, True])
def test_each_run_fires_once_after_the_clock_jumps_forward_and_back(rig: Rig, line: bool) -> None:
    timing = (
        rig.send.cron(rig.daily(3), name="n")
        if line
        else rig.send.every(days=1, name="n", first_in=10_800, max_runs=99)
    )
    first = timing.register().next_run
    assert rig.fire(52) == 1
    rig.raw.execute("ZINCRBY", rig.keys.cron, rig.ahead_ms, "n")
    rig.ahead_ms = 0
    assert rig.fire(review=True) == 1
    assert rig.handle.preview(3) == [first + timedelta(days=n) for n in (0, 1, 3)]
    assert [rig.fire(24) for _ in range(4)] == [2, 3, 3, 4]


TRUE_TIME = datetime(2030, 1, 1, 12, tzinfo=UTC)


@pytest.fixture(scope="module")
def server_clock(tmp_path_factory: pytest.TempPathFactory) -> FrozenClock:
    return FrozenClock(tmp_path_factory.mktemp("clock"))


@pytest.fixture
def rig_ahead(server_clock: FrozenClock, start_server: Callable[..., Server]) -> Iterator[Rig]:
    """A rig whose server has a frozen clock that is ahead of `TRUE_TIME`, and not by whole hours."""
    server_clock.set(int((TRUE_TIME + timedelta(days=200, minutes=25)).timestamp()) * 1_000)
    server = start_server(environment=server_clock.environment)
    with EchoMQ(server.url) as mq, server.client() as raw:
        yield Rig(mq, server.url, raw)


def fire_at(rig: Rig, server_clock: FrozenClock, when: datetime) -> int:
    """Set the server's clock, review and fire the schedules, and return how many jobs are pending."""
    server_clock.move(int(when.timestamp()) * 1_000, rig.raw.now_ms)
    return rig.fire(review=True)


def test_after_end_schedule_runs_one_interval_after_the_clock_goes_back(
    rig_ahead: Rig, server_clock: FrozenClock
) -> None:
    rig_ahead.send.every(hours=1, name="n", after_end=True).register()
    rig_ahead.fire()
    rig_ahead.complete(rig_ahead.claim())

    pending = [fire_at(rig_ahead, server_clock, TRUE_TIME + timedelta(minutes=n)) for n in (0, 59, 60)]

    assert pending == [0, 0, 1]


@pytest.mark.parametrize(
    "schedule",
    [lambda job: job.every(hours=1, name="n", first_in=600), lambda job: job.cron("10 * * * *", name="n", tz="UTC")],
    ids=["interval", "cron"],
)
def test_schedule_that_has_not_run_yet_runs_on_time_when_the_clock_goes_back(
    rig_ahead: Rig, server_clock: FrozenClock, schedule: Callable[[Any], Any]
) -> None:
    schedule(rig_ahead.send).register()

    pending = [fire_at(rig_ahead, server_clock, TRUE_TIME + timedelta(minutes=n)) for n in (0, 9, 10)]

    assert pending == [0, 0, 1]
