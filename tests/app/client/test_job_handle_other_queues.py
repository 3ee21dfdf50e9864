"""`function.handle(id)` finds that function's job in any queue, and `mq.find` takes a UUID."""

from collections.abc import Iterator
from uuid import uuid4

import pytest

from echomq import Cancellation, EchoMQ, State, jobs
from support.apps import burst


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
