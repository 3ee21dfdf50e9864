"""What the table's cells don't show: the values that each shape of a flow gives, and when its times begin."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from echomq import EchoMQ, InvalidInputError, State, chain, chord, current_job, group, mint, previous, results
from echomq.integrations.sqlalchemy_outbox import Outbox
from support.apps import burst, envelope
from support.servers import Server, wait_until


@pytest.fixture
def do(mq: EchoMQ) -> SimpleNamespace:
    @mq.job
    def say(value: Any) -> Any:
        return value

    @mq.job
    def gathers(shape: str) -> list[Any]:
        return current_job().gather("all", [SHAPES[shape][0](say), say.s("beside")] if shape else [])

    return SimpleNamespace(say=say, gathers=gathers)


@pytest.fixture
def add_to_outbox(mq: EchoMQ) -> Iterator[Callable[[Any], Any]]:
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    outbox = Outbox(mq, engine)
    outbox.create_tables()

    def add(what: Any) -> Any:
        with Session(engine) as session, session.begin():
            return outbox.add(session, what)

    yield add
    engine.dispose()


SHAPES: dict[str, tuple[Callable[[Any], Any], object]] = {
    "empty chord": (lambda say: chord([], say.s(results())), []),
    "chain of one": (lambda say: chain(say.s(1)), 1),
    "chain": (lambda say: chain(say.s(1), say.s(previous())), 1),
    "chord later in a chain": (
        lambda say: chain(say.s(1), chord([say.s(previous()), say.s(2)], say.s(results()))),
        [1, 2],
    ),
    "chain later in a chain": (lambda say: chain(say.s(1), chain(say.s(previous()), say.s(previous()))), 1),
    "chain in a later group": (
        lambda say: chain(say.s(1), group(chain(say.s(previous()), say.s(previous())), say.s(2)), say.s(results())),
        [1, 2],
    ),
}


@pytest.mark.table
@pytest.mark.parametrize("shape", SHAPES)
def test_each_flow_shape_returns_its_last_result_with_every_send_method(
    mq: EchoMQ, do: Any, add_to_outbox: Callable[[Any], Any], shape: str
) -> None:
    build, expected = SHAPES[shape]
    made = build(do.say)
    sent = [made.enqueue(), *mq.enqueue_many([made, do.say.s(0), made]), add_to_outbox(made), do.gathers.enqueue(shape)]
    burst(mq)
    assert [each.get(0) for each in sent] == [expected, expected, 0, expected, expected, [expected, "beside"]]
    with mq.eager():
        assert made.enqueue().get() == expected


def test_empty_group_and_empty_gather_return_empty_lists(mq: EchoMQ, do: Any) -> None:
    assert group([]).enqueue() == []
    job = do.gathers.enqueue("")
    burst(mq)
    assert job.get(0) == []


def test_empty_group_or_chord_after_a_chain_step_is_rejected(do: Any) -> None:
    for empty in (group([]), chord([], do.say.s(results()))):
        with pytest.raises(InvalidInputError):
            chain(do.say.s(1), empty, do.say.s(previous()))


@pytest.mark.table
@pytest.mark.parametrize("option", ["dedup", "own_id", "id"])
def test_flow_with_a_duplicate_key_or_id_adds_no_jobs(mq: EchoMQ, do: Any, server: Server, option: str) -> None:
    keyed = do.say.options(**{option: mint()})
    with mq.testing(server.url):
        first, second = (chain(do.say.s(value), keyed.s(previous())).enqueue() for value in (1, 2))
        assert (first.job.duplicate, first.job.state()) == (False, State.AWAITING_CHILDREN)
        assert (second.job.id, second.job.duplicate, second.children) == (first.job.id, True, ())
        assert mq.drain_blocking().completed == 2
        assert second.get(0) == 1


def test_the_delay_of_a_parent_begins_when_its_child_ends(mq: EchoMQ, do: Any, server: Server) -> None:
    with mq.testing(server.url):
        sent = chain(do.say.after(hours=2).s(1), do.say.after(hours=1).s(2)).enqueue()
        mq.clock.advance(hours=3)
        assert (mq.drain_blocking().completed, sent.job.state()) == (1, State.SCHEDULED)
        mq.clock.advance(hours=1)
        assert mq.drain_blocking().completed == 1


def test_the_expiry_of_a_parent_begins_when_its_child_ends(mq: EchoMQ, do: Any, server: Server) -> None:
    last = do.say.options(expires=3_600, lane="held")
    mq.lane("held").pause()
    sent = chain(do.say.s(1), last.s(2)).enqueue()
    with server.client() as raw:
        later_ms = raw.now_ms() + 50
        wait_until(lambda: raw.now_ms() >= later_ms)
    burst(mq)
    assert envelope(mq, sent.job)["expires_ms"] >= later_ms + 3_600_000


def test_an_expired_job_runs_when_it_is_retried(mq: EchoMQ, do: Any) -> None:
    job = do.say.at(datetime.now(UTC) - timedelta(hours=1)).options(expires=60).enqueue(1)
    burst(mq)
    assert job.retry()
    burst(mq)
    assert job.get(0) == 1
