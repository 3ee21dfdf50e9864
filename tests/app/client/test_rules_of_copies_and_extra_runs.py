"""Whatever makes a job keeps its rules: a copy its lane's limits, and an extra run its schedule's `overlap`."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, Snooze, State
from echomq.protocol.keys import keys
from echomq.protocol.schedule_records import ScheduleDefinition, definition_of, with_options
from support.apps import burst
from support.servers import Server


def snooze() -> None:
    raise Snooze(days=1)


def test_send_again_restores_the_lane_limit_without_the_job_definition(mq: EchoMQ, server: Server, queue: str) -> None:
    job = mq.job(name="sync", lane="crm", lane_limit=1, keep_info=True)(lambda: None).enqueue()
    burst(mq)
    with EchoMQ(server.url, default_queue=queue) as tool:
        assert tool.inspect.lanes(queue) == []
        tool.handle(job.id, queue=queue).send_again()
        assert [lane.limit for lane in tool.inspect.lanes(queue)] == [1]
        tool.remote("newer", lane="crm", lane_limit=5).enqueue()
        tool.handle(job.id, queue=queue).send_again()
        assert [lane.limit for lane in tool.inspect.lanes(queue)] == [5]


@pytest.mark.table
@pytest.mark.parametrize("overlap", ["skip", "wait", "cancel"])
@pytest.mark.parametrize("unfinished", range(3))
def test_overlap_policy_applies_to_any_unfinished_job_started_by_run_now(
    mq: EchoMQ, server: Server, overlap: str, unfinished: int
) -> None:
    with mq.testing(server.url):
        schedule = mq.job(name="backup")(snooze).every(hours=1, name="backup", overlap=overlap)
        schedule.register()
        runs = [schedule.run_now() for _ in range(4)]
        left = runs.pop(unfinished)
        assert all(each.remove() for each in runs)
        mq.clock.advance(hours=1)
        mq.drain_blocking()
        waiting = [each.id for each in mq.enqueued()]
        if overlap == "cancel":
            assert (left.state(), len(waiting)) == (State.DEAD, 1)
        else:
            assert waiting == [left.id]


def test_schedule_passes_extra_stored_options_to_its_runs(mq: EchoMQ, server: Server) -> None:
    definition = with_options(ScheduleDefinition(b"p", every_ms=1), {"priority": "3", "colour": "red"})
    assert (definition.priority, definition.options) == (3, '{"colour": "red"}')
    stored = {
        name.encode(): text if isinstance(text, bytes) else text.encode() for name, text in definition.fields().items()
    }
    assert definition_of(stored) == definition
    with mq.testing(server.url), server.client() as raw:
        schedule = mq.job(name="backup")(snooze).every(hours=1, name="backup", jitter=0.001)
        schedule.register()
        raw.execute("HSET", keys(mq.default_queue).cron + ":backup", "options", '{"priority": "7"}')
        schedule.run_now()
        mq.clock.advance(minutes=61)
        mq.drain_blocking()
        assert [each.options["priority"] for each in mq.enqueued()] == [7, 7]
