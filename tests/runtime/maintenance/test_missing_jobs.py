"""A worker logs an error when ids or schedules have been dropped for lack of their data."""

from __future__ import annotations

import logging

import pytest

from echomq import EchoMQ, jobs, mint
from echomq.runtime.maintenance.missing_jobs import MissingJobs
from echomq.wire import aconnect, connect
from support.apps import burst
from support.consumer_scene import until


def lose(scene, count):
    for _ in range(count):
        scene.raw.execute("ZADD", scene.key("pending"), 0, mint())
    with connect(scene.server.url) as conn:
        conn.run(jobs.claim(scene.queue))


def reported(caplog):
    errors = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    return [int(error.split()[2]) for error in errors if "maxmemory-policy" in error and "--requeue" in error]


async def test_each_loss_is_logged_once_even_if_the_count_was_cleared_and_is_the_same_again(scene, caplog):
    watch, key = MissingJobs(scene.queue), scene.key("missing")
    async with aconnect(scene.server.url) as conn:
        await watch.report(conn)
        for _ in range(2):
            lose(scene, 3)
            await watch.report(conn)
            await watch.report(conn)
            dropped_ms = scene.raw.execute("PEXPIRETIME", key) - 7 * 86_400_000
            assert 0 <= scene.raw.now_ms() - dropped_ms < 3_600_000
            await until(lambda dropped_ms=dropped_ms: scene.raw.now_ms() > dropped_ms)
            scene.raw.execute("DEL", key)
    assert reported(caplog) == [3, 3]


@pytest.mark.leaves_unsound("a job is missing")
def test_burst_worker_logs_the_jobs_that_it_dropped_just_before_it_ends(scene, caplog):
    with EchoMQ(scene.server.url, default_queue=scene.queue) as mq:
        mq.job(name="spoil")(lambda: scene.raw.execute("ZADD", scene.key("pending"), 0, mint())).enqueue()
        burst(mq)
    assert reported(caplog) == [1]
