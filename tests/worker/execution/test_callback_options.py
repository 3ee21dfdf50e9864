"""A callback is a job with options, and every death reaches `on_dead`."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from echomq import EchoMQ, Every, Failure, State, Success, Worker, chain, current_job, jobs, mint
from echomq.errors import InvalidInputError, JobDefinitionError
from support.apps import burst, envelope, state_is
from support.servers import Server, wait_until


@pytest.fixture
def heard() -> list[tuple[str, str, Success | Failure]]:
    return []


@pytest.fixture
def note(mq: EchoMQ, heard):
    @mq.job(name="note")
    def note(record: Success | Failure) -> None:
        heard.append((current_job().id, current_job().queue, record))

    return note


def test_declared_schedule_callback_keeps_its_lane_and_lane_limit(mq: EchoMQ, queue: str) -> None:
    upload = mq.job(name="upload", lane="s3", lane_limit=1)(lambda success: None)
    mq.job(name="report", schedule=Every(hours=1, on_success=upload.after(hours=1)))(lambda: None)
    burst(mq)
    mq.schedule("report").run_now()
    burst(mq)
    assert {(job.name, job.lane) for job in mq.inspect.jobs(queue, state="scheduled")} == {("upload", "s3")}
    assert [lane.limit for lane in mq.inspect.lanes(queue)] == [1]


def test_worker_refuses_to_start_if_a_schedule_callback_has_lane_by(mq: EchoMQ) -> None:
    mq.job(name="report", schedule=Every(hours=1, on_dead="upload"))(lambda: None)
    mq.job(name="upload", lane_by="shop")(lambda failure, shop="a": None)
    with pytest.raises(JobDefinitionError, match="on_dead names job 'upload', which has lane_by"):
        burst(mq)


def test_throttled_on_dead_runs_once_for_failed_and_cancelled_jobs(mq: EchoMQ, note, heard) -> None:
    work = mq.job(name="work", max_attempts=1, on_dead=note.throttle("pager", hours=1))(lambda: 1 / 0)
    work.enqueue()
    work.after(hours=1).enqueue().cancel()
    work.enqueue()
    burst(mq)
    assert len(heard) == 1


def test_callback_is_forwarded_to_another_queue_once_with_the_same_id(mq: EchoMQ, queue: str, note, heard) -> None:
    other = f"{queue}-other"
    work = mq.job(name="work", on_success=note.options(queue=other, lane="acme", expires=3_600))(lambda: 7)
    work.enqueue()
    wait_until(lambda: burst(mq, queues=[queue]) or mq.inspect.jobs(other).count())
    (waiting,) = mq.inspect.jobs(other)
    sent = envelope(mq, mq.handle(waiting.id, queue=other))
    assert (waiting.lane, "expires_ms" in sent, "forward" in sent) == ("acme", True, False)
    # As if the worker that sent it on had died before it completed the first.
    again = b'{"v":1,"job":"note","args":[{}],"forward":{"queue":"%b"}}' % other.encode()
    mq.run(jobs.enqueue(queue, waiting.id, again))
    burst(mq, queues=[queue])
    burst(mq)
    assert [(job_id, where, record.result) for job_id, where, record in heard] == [(waiting.id, other, 7)]


async def test_callback_is_not_made_dead_if_the_reconnect_to_forward_it_raises_invalid_input(server, queue):
    passwords, other = ["any"], f"{queue}-other"
    payload = b'{"v":1,"job":"note","forward":{"queue":"%b"}}' % other.encode()
    async with EchoMQ(server.url, default_queue=queue, queues=[other], password=lambda: passwords[-1]) as mq:

        @mq.job
        async def lose_the_connection():
            passwords.append(None)  # a reconnect now raises `InvalidInputError`
            conn = await mq.aconnection()
            with server.client() as client:
                client.execute("CLIENT", "KILL", "ID", await conn.execute("CLIENT", "ID"))
            with suppress(InvalidInputError):
                await conn.run(jobs.pending_size(queue))

        await lose_the_connection.aenqueue()
        await mq.arun(jobs.enqueue(queue, job_id := mint(), payload))
        serving = asyncio.create_task((worker := Worker(mq, queues=[queue], concurrency=1)).serve())
        async with EchoMQ(server.url) as observer:
            await state_is(observer.handle(job_id, queue=queue), State.SCHEDULED)
            passwords.append("any")
            await state_is(observer.handle(job_id, queue=other), State.PENDING)
        worker.stop()
        await serving


def test_callback_with_invalid_options_is_dead_instead_of_being_forwarded(mq: EchoMQ, queue: str, note) -> None:
    payload = b'{"v":1,"job":"note","forward":{"queue":"%b","when":{"delay_ms":-1}}}' % queue.encode()
    mq.run(jobs.enqueue(queue, job_id := mint(), payload))
    burst(mq)
    assert "delay_ms" in mq.handle(job_id, queue=queue).info().error


def test_remote_callback_is_enqueued_in_its_own_queue_and_lane(mq: EchoMQ, queue: str) -> None:
    far = mq.remote("far", queue=f"{queue}-far", lane="api", lane_limit=1)
    mq.job(name="work", on_success=far.options(queue=f"{queue}-far"))(lambda: None).enqueue()
    burst(mq)
    assert [(job.name, job.lane) for job in mq.inspect.jobs(f"{queue}-far")] == [("far", "api")]


@pytest.mark.parametrize("death", ["expired", "child", "unknown"])
def test_workers_default_on_dead_callback_runs_even_if_the_sender_declares_none(
    server: Server, queue: str, death: str
) -> None:
    heard = list[Failure]()
    with EchoMQ(server.url, default_queue=queue) as web, EchoMQ(server.url, default_queue=queue, on_dead="alert") as mq:

        @mq.job(name="alert")
        def alert(failure: Failure) -> None:
            heard.append(failure)

        mq.job(name="work")(lambda number: None)
        work = web.remote("gone" if death == "unknown" else "work")
        if death == "child":
            sent = chain(work.s(1), work.s(17)).enqueue()
            job = sent.job
            sent.children[0].job.remove()
        else:
            job = work.options(expires=0.001 if death == "expired" else None).enqueue(17)
        with server.client() as client:
            sent_ms = client.now_ms()
            wait_until(lambda: client.now_ms() > sent_ms + 2)
        burst(mq, unknown_patience=0)
        assert [(each.id, each.args, each.dead) for each in heard] == [(job.id, [17], True)]
        assert job.state() is State.DEAD
