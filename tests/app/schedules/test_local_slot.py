"""A run's `slot` has the UTC offset of its schedule's zone, and its `interval` is in UTC."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from echomq import EchoMQ, current_job
from echomq.app.payload.encoding import local_slot
from echomq.dashboard.page_parts import moment

JANUARY, FEBRUARY = (datetime(2026, month, 15, tzinfo=UTC) for month in (1, 2))


class Reversed:
    name = "reversed"

    def encode(self, data: bytes, /) -> bytes:
        return data[::-1]

    decode = encode


@pytest.mark.parametrize("codec", [None, Reversed()], ids=["plain", "codec"])
def test_scheduled_manual_and_backfilled_runs_have_the_offset(server, queue: str, codec) -> None:
    seen: list[tuple[str, ...]] = []

    def note() -> None:
        seen.append(tuple(f"{at:%z}" for at in (current_job().slot, *current_job().interval)))

    with EchoMQ(server.url, default_queue=queue, codec=codec) as mq, mq.testing(server.url):
        schedule = mq.job(name="note")(note).cron("0 2 1 * *", name="n", tz="Asia/Kolkata")
        schedule.register()
        schedule.run_now()
        schedule.backfill(JANUARY, FEBRUARY)
        mq.clock.advance(days=32)
        mq.drain_blocking(raise_errors=True)

    assert seen == [("+0530", "+0000", "+0000")] * 3


def test_slots_of_a_repeated_hour_stay_distinct(server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue, tz="Europe/Berlin") as mq, mq.testing(server.url):
        slots: list[datetime] = []
        schedule = mq.job(name="note")(lambda: slots.append(current_job().slot)).cron("0 * * * *", name="n")
        schedule.register()
        schedule.backfill(datetime(2025, 10, 25, 23, tzinfo=UTC), datetime(2025, 10, 26, 3, tzinfo=UTC))
        mq.drain_blocking(raise_errors=True)

    assert [f"{slot:%H%z}" for slot in slots] == ["01+0200", "02+0200", "02+0100", "03+0100"]
    assert {later - earlier for earlier, later in pairwise(slots)} == {timedelta(hours=1)}


@pytest.mark.parametrize("text", ["short", "long" * 2_000], ids=["short", "cut in lists"])
def test_job_info_has_the_offset_and_the_dashboard_shows_utc(mq: EchoMQ, text: str) -> None:
    job = mq.job(name="note")(lambda text: None)
    schedule = job.options(expires=3_600).cron("0 2 1 * *", name="n", tz="Pacific/Pago_Pago")
    schedule.register(text)
    schedule.run_now()

    (info,) = mq.inspect.jobs()

    assert f"{info.slot:%z}" == "-1100"
    assert f"{info.slot.astimezone(UTC):%H:%M:%S} UTC" in str(moment(info.slot))


@pytest.mark.parametrize(("slot_ms", "offset_ms"), [(0, 0), (0, 86_400_000), (0, 10**30), (2**53 - 1, 3_600_000)])
def test_slot_is_in_utc_without_a_usable_offset(slot_ms: int, offset_ms: int) -> None:
    assert local_slot(slot_ms, offset_ms).tzinfo is UTC
