"""The manual's steps to move a job to another queue keep a lane's order, and leave one schedule."""

from __future__ import annotations

import json

import pytest

from echomq import EchoMQ
from support.apps import burst
from support.manual import commands_in, steps
from support.subprocesses import cli

pytestmark = pytest.mark.slow

PAUSE, DEPLOY, REGISTER, RESUME, CHECK = steps("deploying.md#changing-code-while-jobs-wait")


def test_lane_keeps_its_order_and_the_schedule_runs_in_the_new_queue_alone(server):
    ran = []

    def deploy(queue, numbers, **settings):
        mq = EchoMQ(server.url, **settings)
        post = mq.job(name="post", queue=queue, lane="account", lane_ordered=True)(lambda number: ran.append(number))
        mq.enqueue_many(post.s(number) for number in numbers)
        post.every(hours=1, first_in=3600, name="hourly").register(-1)
        return mq

    def take(step):
        commands = commands_in(step, OLD="old", NEW="new")
        results = [cli(*command, "--json", ECHOMQ_URL=server.url) for command in commands]
        assert [result.returncode for result in results] == [0] * len(commands), results
        return [json.loads(result.stdout) for result in results]

    def left_in_old_queue():
        queues, schedules = take(CHECK)
        [old] = (queue for queue in queues["queues"] if queue["queue"] == "old")
        return old["pending"] + old["active"] + old["scheduled"], len(schedules["schedules"])

    deploy("old", range(20)).close()
    take(PAUSE)
    assert "`EchoMQ(queues=[...])`" in DEPLOY
    with deploy("new", range(20, 40), queues=["old"]) as mq:
        assert "`register()` again" in REGISTER
        assert left_in_old_queue() == (20, 0)
        burst(mq)
        assert ran == list(range(20))
        take(RESUME)
        burst(mq)
        assert ran == list(range(40))
        assert left_in_old_queue() == (0, 0)
        assert mq.schedule("hourly", queue="new").info().next_run is not None
