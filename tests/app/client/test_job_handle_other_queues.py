"""`function.handle(id)` finds that function's job in any queue, and `mq.find` takes a UUID."""

import asyncio
from collections.abc import Iterator
from uuid import uuid4

import pytest

from echomq import Cancellation, EchoMQ, Job, State, current_job, flow, jobs, mint
from echomq.app.client import job_handle
from echomq.errors import DisconnectedError, ResultTimeoutError
from support.apps import burst
from support.resuming import after


def double(number: int) -> int:
    return 2 * number


@pytest.mark.parametrize("name", ["charge", "old_charge"])
async def test_handle_finds_a_job_of_the_function_or_an_alias_in_a_queue_that_the_app_does_not_know(
    mq, server, queue, name
):
    charge = mq.job(name="charge", aliases=["old_charge"])(double)
    async with EchoMQ(server.url) as earlier:
        sent = await earlier.remote(name, queue=f"{queue}-former").after(hours=1).aenqueue(1)
    handle = charge.handle(sent.id)
    assert (await handle.astate(), handle.queue) == (State.SCHEDULED, sent.queue)
    assert await charge.handle(sent.id).acancel() is Cancellation.DEAD
    assert await charge.options(queue=queue).handle(sent.id).astate() is State.ABSENT


@pytest.mark.parametrize("state", ["pending", "completed"])
def test_handle_leaves_another_functions_job_in_another_queue_alone(mq, queue, state):
    charge, refund = mq.job(name="charge")(double), mq.job(name="refund", keep_info=True)(double)
    sent = refund.options(queue=f"{queue}-other").enqueue(1)
    if state == "completed":
        burst(mq)
    assert (charge.handle(sent.id).cancel(), charge.handle(sent.id).state()) == (Cancellation.GONE, State.ABSENT)
    assert sent.state() == state


def test_handle_prefers_the_functions_own_queue(mq, queue):
    charge = mq.job(name="charge")(double)
    other = charge.options(queue=f"{queue}-other").enqueue(1)
    mq.run(jobs.enqueue(queue, other.id, charge.payload((2,), {})))
    assert (charge.handle(other.id).cancel(), other.state()) == (Cancellation.DEAD, State.PENDING)


def test_handle_reads_the_typed_result_and_stream_of_a_job_that_completed_in_another_queue(mq, queue):
    @mq.job(name="letters")
    def letters() -> Iterator[bytes]:
        yield b"a"

    sent = letters.options(queue=f"{queue}-other").enqueue()
    burst(mq)
    assert letters.handle(sent.id).get(40) == list(letters.handle(sent.id).stream(40)) == [b"a"]


def test_uuid_is_the_same_own_id_as_its_text(mq):
    charge, own_id = mq.job(name="charge")(double), uuid4()
    sent = charge.options(own_id=own_id).enqueue(1)
    assert mq.find(own_id).id == mq.find(str(own_id)).id == mq.wait_for(mq.afind(own_id)).id == sent.id
    assert charge.options(own_id=str(own_id)).enqueue(1).duplicate
    assert sent.info().own_id == str(own_id)


def test_handle_of_a_gone_job_neither_scans_nor_writes(mq, server):
    charge = mq.job(name="charge")(double)
    charge.enqueue(1)
    with server.client() as client:
        client.execute("CONFIG", "RESETSTAT")
        assert charge.handle(mint()).state() is State.ABSENT
        commands = client.execute("INFO", "commandstats")
    assert [name for name in (b"cmdstat_scan", b"cmdstat_hset") if name in commands] == []


def test_step_can_return_a_functions_handle(mq, queue):
    charge = mq.job(name="charge")(double)
    sent = charge.options(queue=f"{queue}-other").after(days=9).enqueue(1)

    def cancel() -> Job[int]:
        (handle := charge.handle(sent.id)).cancel()
        return handle

    @mq.job(name="work")
    def work() -> str:
        handle = current_job().step("cancel", cancel)
        current_job().sleep("pause", minutes=1)
        return handle.state()

    job = work.enqueue()
    burst(mq)
    after(mq, hours=1)
    assert job.get(0) == "dead"


def test_very_short_wait_returns_a_stored_result(mq, monkeypatch):
    monkeypatch.setattr(job_handle, "_LEAST_SEARCH_S", 30)
    charge = mq.job(name="charge")(double)
    sent = charge.enqueue(2)
    burst(mq)
    for handle in (charge.handle, mq.handle):
        assert asyncio.run(handle(sent.id).result(0.001)) == handle(sent.id).get(0.001) == 4


def test_inspect_flow_follows_a_functions_handle_to_another_queue(mq, queue):
    charge = mq.job(name="charge")(double)
    sent = flow(charge.options(queue=f"{queue}-other").s(1), [charge.s(2)]).enqueue().job
    assert len(mq.inspect.flow(charge.handle(sent.id))) == len(mq.inspect.flow(sent)) == 2


@pytest.mark.slow
def test_wait_for_a_gone_job_ends_at_its_timeout_while_another_primary_is_down(start_cluster):
    servers = start_cluster()
    home = servers.primary_of("emq")
    down = next(node for node in servers.primaries if node is not home)
    for node in servers.primaries:
        node.execute("CONFIG", "SET", "cluster-node-timeout", 600_000)
    with EchoMQ(servers.url_of_all, patience=0, queues=[servers.queue_on(down)]) as mq:
        charge = mq.job(name="charge", queue=servers.queue_on(home))(double)
        waiting, gone = charge.handle(charge.enqueue(1).id), charge.handle(mint())
        down.kill9()
        assert (waiting.state(), waiting.position()) == (State.PENDING, 0)
        for wait in (gone.get, lambda s: asyncio.run(gone.result(s)), lambda s: list(gone.stream(s))):
            with pytest.raises(ResultTimeoutError):
                wait(0.3)
        with pytest.raises(DisconnectedError):
            gone.get(0)
