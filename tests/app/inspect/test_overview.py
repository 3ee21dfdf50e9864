"""A queue's age counts from when its jobs were due, not from when they were sent."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from echomq.app.inspect.overview import overview
from echomq.identity.minter import Minter, wall_clock_ms
from echomq.protocol.verbs import admin, admission, jobs, lanes
from echomq.wire import Connector, connect
from support.servers import Server

MINUTE = 60_000


@pytest.fixture
def conn(server: Server) -> Iterator[Connector]:
    with connect(server.url) as conn:
        yield conn


def sent(minutes_ago: int) -> str:
    return Minter(clock_ms=lambda: wall_clock_ms() - minutes_ago * MINUTE).mint()


def minutes(conn: Connector, queue: str) -> int:
    conn.run(jobs.promote(queue))
    age_ms = conn.run(overview(queue)).oldest_age_ms
    assert age_ms is not None
    return age_ms // MINUTE


@pytest.mark.parametrize("group", [None, lanes.lane_id("acme")])
def test_oldest_age_counts_from_due_time_not_send_time(conn: Connector, queue: str, group: str | None) -> None:
    for ago, envelope, age in (
        (60, {"delay_ms": 58 * MINUTE}, 2),
        (50, {"at_ms": wall_clock_ms() - 5 * MINUTE}, 5),
        (40, {"kwargs": {"delay_ms": 40 * MINUTE}}, 40),
    ):
        conn.run(admission.admit(queue, sent(ago), json.dumps(envelope), group=group))
        assert minutes(conn, queue) == age


@pytest.mark.parametrize("way", ["retried", "snoozed", "rescheduled", "revived"])
def test_oldest_age_resets_when_a_job_is_retried_snoozed_or_rescheduled(conn: Connector, queue: str, way: str) -> None:
    conn.run(jobs.enqueue(queue, sent(60), "p"))
    job = conn.run(jobs.claim(queue))
    assert job is not None
    if way in ("retried", "revived"):
        conn.run(jobs.retry(queue, job.id, job.token, delay_ms=0, max_attempts=1 + (way == "retried"), error="e"))
    else:
        conn.run(jobs.delay(queue, job.id, job.token, delay_ms=0 if way == "snoozed" else MINUTE))
    if way == "revived":
        conn.run(admin.reprocess_job(queue, job.id))
    if way == "rescheduled":
        conn.run(jobs.reschedule(queue, job.id, at_ms=0))
    assert minutes(conn, queue) == 0
    seen = conn.run(overview(queue)).seen
    assert job.id == seen.oldest_pending
    assert 0 < (seen.oldest_due_ms or 0) <= seen.now_ms
