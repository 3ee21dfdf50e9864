"""`job.forget()` deletes what one completed job has stored, and leaves every other job as it is."""

import pytest

from echomq import EchoMQ, current_job, flow, may_fail, results
from echomq.errors import EagerError, NoResultError
from support.apps import burst


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as app:
        yield app


def keys_of(server, job):
    with server.client() as client:
        return client.execute("KEYS", f"emq:{{{job.queue}}}:*{job.id}*")


def count():
    yield from (1, 2)


def test_forget_deletes_the_result_stream_and_info_of_one_job_and_frees_its_own_id(mq, server, queue):
    work = mq.job(keep_info=True)(count)
    job, other = work.options(own_id="x").enqueue(), work.enqueue()
    burst(mq)
    assert keys_of(server, job)
    assert (job.forget(), job.forget()) == (True, False)
    assert (job.state(), mq.find("x", queue=queue), keys_of(server, job)) == ("absent", None, [])
    with pytest.raises(NoResultError):
        list(job.stream(0))
    assert [info.id for info in mq.inspect.jobs(queue, state="completed")] == [other.id]
    assert not work.options(own_id="x").enqueue().duplicate


def test_forget_leaves_jobs_that_have_not_completed(mq):
    work = mq.job(name="work")(lambda: work.handle(current_job().id).forget())
    jobs = [work.enqueue(), work.after(3_600).enqueue(), work.enqueue(), flow(work.s(), [work.s()]).enqueue().job]
    jobs[2].cancel()
    assert [job.forget() for job in jobs] == [False] * 4
    burst(mq)
    assert [job.state() for job in jobs] == ["completed", "scheduled", "dead", "completed"]
    assert jobs[0].get(0) is False


def check_flow(mq, queue):
    part = mq.job(name="part", queue=f"{queue}-parts")(lambda n: n)
    total = mq.job(name="total")(lambda numbers: sum(numbers))
    sent = flow(total.s(results()), [part.s(1), part.options(queue=queue).s(2), part.after(3_600).s(4)]).enqueue()
    burst(mq)
    children = [child.job for child in sent.children]
    assert [child.forget() for child in children] == [True, True, False]
    children[2].promote()
    burst(mq)
    assert (sent.job.get(0), sent.job.forget(), sent.job.state(), children[2].get(0)) == (7, True, "absent", 4)
    return sent.job


def test_waiting_parent_keeps_the_results_of_forgotten_children(mq, server, queue):
    assert keys_of(server, check_flow(mq, queue)) == []


def test_forgetting_a_parent_deletes_the_errors_of_children_that_may_fail(mq, server):
    divide = mq.job(name="divide", max_attempts=1)(lambda by: 1 / by)
    parent = flow(divide.s(1), [may_fail(divide.s(0))]).enqueue().job
    burst(mq)
    assert any(key.endswith(b":unsuccessful") for key in keys_of(server, parent))
    assert (parent.forget(), keys_of(server, parent)) == (True, [])


@pytest.mark.slow
def test_forget_works_across_the_primaries_of_a_cluster(cluster, queue):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        check_flow(mq, queue)


async def test_aforget_finds_the_queue_of_its_job(mq, server):
    work = mq.job(queue="other")(count)
    async with mq.testing(server.url):
        job = await work.aenqueue()
        await mq.drain()
        assert (await mq.handle(job.id).aforget(), await job.aforget()) == (True, False)


def test_forget_needs_a_server(mq):
    work = mq.job(count)
    with mq.eager(), pytest.raises(EagerError, match=r"forget.*mq.testing"):
        work.enqueue().forget()
