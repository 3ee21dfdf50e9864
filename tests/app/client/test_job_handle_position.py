"""`job.position()` counts the ready jobs of the job's lane that are ahead of it."""

import asyncio
import random

import pytest

from echomq import EchoMQ, chain, current_job, mint
from support.apps import burst


@pytest.mark.table
@pytest.mark.parametrize("deployment", ["server", "cluster"])
def test_jobs_start_in_the_order_of_their_positions_in_each_lane(request, deployment, queue):
    chance, started = random.Random(8), {None: [], "a": [], "b": []}
    with EchoMQ(request.getfixturevalue(deployment).url, default_queue=queue) as mq:
        work = mq.job(name="work")(lambda lane: started[lane].append(current_job().id))
        lanes = chance.choices(list(started), k=30)
        sent = [work.options(lane=lane, priority=chance.choice([0, 5, -5])).enqueue(lane) for lane in lanes]
        mq.queue(queue).pause()
        positions = [work.handle(job.id).position() for job in sent]
        assert asyncio.run(mq.handle(sent[9].id).aposition()) == positions[9]
        mq.queue(queue).resume()
        burst(mq, concurrency=1)
    assert positions == [started[lane].index(job.id) for lane, job in zip(lanes, sent, strict=True)]


def test_job_that_is_not_pending_has_no_position(mq):
    work = mq.job(name="work")(lambda: [mq.handle(current_job().id).position()])
    completed, dead = work.enqueue(), work.enqueue()
    dead.cancel()
    burst(mq)
    others = completed, dead, work.after(60).enqueue(), chain(work.s(), work.s()).enqueue().job, work.handle(mint())
    assert completed.get(0) + [job.position() for job in others] == [None] * 6


def test_job_that_waits_for_its_retry_stays_first_in_an_ordered_lane(mq):
    work = mq.job(name="work", lane_by="account", lane_ordered=True, backoff=[3_600])(lambda account: 1 / 0)
    sent = [work.enqueue("ada") for _ in range(3)]
    burst(mq)
    assert (sent[0].info().failures, [job.position() for job in sent]) == (1, [0, 1, 2])


def test_user_who_may_only_read_gets_the_position_in_one_call(start_server):
    server = start_server()
    with server.client() as client, EchoMQ(server.url) as mq, EchoMQ(f"unix://ann:pw@{server.socket_path}") as reader:
        client.execute("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all", "-@write")
        last = mq.enqueue_many([mq.remote("work", queue="default").s()] * 5)[-1]
        (handle := reader.handle(last.id)).position()
        client.execute("CONFIG", "RESETSTAT")
        assert handle.position() == 4
        assert b"cmdstat_evalsha:calls=1," in client.execute("INFO", "commandstats")


def test_job_has_no_position_in_eager_mode():
    mq = EchoMQ()
    work = mq.job(name="work")(lambda: None)
    with mq.testing(eager=True):
        job = work.enqueue()
        assert (job.position(), asyncio.run(work.handle(job.id).aposition())) == (None, None)
