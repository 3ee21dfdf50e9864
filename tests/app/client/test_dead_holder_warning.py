"""A send whose own id belongs to a dead or cancelled job is a duplicate as before, and logs a warning."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from echomq import Discard, EchoMQ, flow, jobs, mint
from echomq.app.client import dead_holder_warning
from echomq.protocol.views import handle_view

WAYS: dict[str, Callable[[EchoMQ, Any, Any], Any]] = {
    "enqueue": lambda mq, call, other: call.enqueue(),
    "aenqueue": lambda mq, call, other: mq.wait_for(call.aenqueue()),
    "enqueue_many": lambda mq, call, other: mq.enqueue_many([other, call])[1],
    "aenqueue_many": lambda mq, call, other: mq.wait_for(mq.aenqueue_many([other, call]))[1],
    "flow": lambda mq, call, other: flow(call, [other]).enqueue().job,
    "awaited flow": lambda mq, call, other: mq.wait_for(flow(call, [other]).aenqueue()).job,
    "flow in enqueue_many": lambda mq, call, other: mq.enqueue_many([flow(call, [other])])[0],
}


@pytest.fixture
def remind(mq: EchoMQ) -> Any:
    @mq.job(name="remind")
    def remind(dies: bool = False) -> None:
        if dies:
            raise Discard("no address")

    return remind


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [message for message in caplog.messages if "dead or cancelled" in message]


@pytest.mark.parametrize("way", WAYS)
def test_duplicate_warns_once_and_only_if_the_holder_is_dead(
    mq: EchoMQ, remind: Any, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    call = remind.options(own_id="booking-17").s()
    holder = call.enqueue()
    assert (WAYS[way](mq, call, remind.s()).duplicate, warnings(caplog)) == (True, [])
    holder.cancel()
    for _ in range(2):
        again = WAYS[way](mq, call, remind.s())
        assert (again.id, again.duplicate) == (holder.id, True)
    (warning,) = warnings(caplog)
    assert all(word in warning for word in ("'remind'", "'booking-17'", holder.id, "remove()", "reschedule()"))


@pytest.mark.parametrize("way", WAYS)
def test_failed_read_of_the_holder_does_not_fail_the_send(
    mq: EchoMQ, remind: Any, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    def refused(queue: str, job_id: str) -> Any:
        return replace(handle_view.is_dead_or_cancelled(queue, job_id), command="LRANGE")

    monkeypatch.setattr(dead_holder_warning, "is_dead_or_cancelled", refused)
    call = remind.options(own_id="booking-17").s()
    holder = call.enqueue()
    assert WAYS[way](mq, call, remind.s()).id == holder.id


def test_running_holder_that_was_asked_to_stop_counts_as_cancelled(
    mq: EchoMQ, queue: str, remind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    holder = remind.options(own_id="booking-17").enqueue()
    mq.run(jobs.claim(queue))
    holder.cancel()
    remind.options(own_id="booking-17").enqueue()
    assert len(warnings(caplog)) == 1


def test_repeated_send_of_the_dead_job_itself_does_not_warn(remind: Any, caplog: pytest.LogCaptureFixture) -> None:
    call = remind.options(own_id="booking-17", id=mint()).s()
    call.enqueue().cancel()
    assert (call.enqueue().duplicate, warnings(caplog)) == (True, [])


def test_dead_holder_warns_in_eager_mode(mq: EchoMQ, remind: Any, caplog: pytest.LogCaptureFixture) -> None:
    with mq.eager():
        for own_id, dies, expected in (("completed", False, 0), ("dead", True, 1)):
            assert [remind.options(own_id=own_id).enqueue(dies).duplicate for _ in range(2)] == [False, True]
            assert len(warnings(caplog)) == expected


@pytest.mark.slow
def test_dead_holder_warns_when_the_outbox_sends(mq: EchoMQ, remind: Any, caplog: pytest.LogCaptureFixture) -> None:
    from sqlalchemy import create_engine
    from sqlalchemy.orm import sessionmaker

    from echomq.outbox import Outbox

    engine = create_engine("sqlite://")
    outbox = Outbox(mq, engine)
    outbox.create_tables()
    call = remind.options(own_id="booking-17").s()
    call.enqueue().cancel()
    with sessionmaker(engine).begin() as session:
        outbox.add(session, call)
    engine.dispose()
    assert len(warnings(caplog)) == 1
