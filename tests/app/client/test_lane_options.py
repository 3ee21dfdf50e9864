"""`lane_by`, `lane_limit` and `lane_rate`: which lane a send gets, what limits it brings, and where it is refused."""

from __future__ import annotations

import enum
import math
import re
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import pytest

from echomq import (
    Depends,
    EchoMQ,
    Every,
    Failure,
    InvalidInputError,
    Snooze,
    State,
    current_job,
    jobs,
)
from echomq.app.client.sending import send
from echomq.app.client.stored_call import load_call, store_call
from echomq.app.jobs.job_function import send_of
from echomq.errors import JobDefinitionError
from support.apps import burst
from support.servers import Server


class Plan(enum.Enum):
    PAID = "paid"
    THIRD = 3
    PAIR = (1, 2)


def limits(mq: EchoMQ) -> dict[str | None, tuple[object, ...]]:
    return {each.name: (each.limit, each.rate, each.limit_from, each.rate_from) for each in mq.inspect.lanes()}


OF_CODE = (2, "10/1s", "code", "code")


@pytest.fixture
def sync(mq: EchoMQ):
    @mq.job(name="sync", lane_by="shop", lane_limit=2, lane_rate="10/s")
    def sync(page: int = 0, shop: Any = "default") -> None: ...

    return sync


def test_lane_by_reads_a_positional_keyword_or_default_argument(sync) -> None:
    assert [sync.s(1, "a").options.lane, sync.s(shop="b").options.lane, sync.s().options.lane] == ["a", "b", "default"]


def test_lane_by_reads_the_positional_only_argument_not_a_kwarg_of_the_same_name(mq: EchoMQ) -> None:
    @mq.job(name="update", lane_by="shop")
    def update(shop: str, /, **fields: str) -> None: ...

    assert update.s("acme", shop="renamed").options.lane == "acme"


def test_lane_by_accepts_integers_uuids_and_enums(mq: EchoMQ) -> None:
    @mq.job(name="typed", lane="crm", lane_by="key")
    def typed(key: int | UUID) -> None: ...

    @mq.job(name="by plan", lane_by="plan")
    def by_plan(plan: Plan) -> None: ...

    assert [typed.s(key).options.lane for key in (17, UUID(int=1))] == ["crm:17", f"crm:{UUID(int=1)}"]
    assert [by_plan.s(plan).options.lane for plan in Plan] == ["paid", "3", "PAIR"]


@pytest.mark.parametrize("value", [None, True, 1.5, ["a"], "", "a\nb", "x" * 5_000])
def test_invalid_lane_by_value_is_rejected_at_enqueue(mq: EchoMQ, sync, value: object) -> None:
    with pytest.raises(InvalidInputError, match=r"argument 'shop' of job 'sync', which names its lane|at most 4,096"):
        sync.enqueue(1, value)
    assert mq.inspect.lanes() == []


async def test_every_send_method_applies_lane_limit_and_lane_rate(mq: EchoMQ, sync) -> None:
    await sync.aenqueue(shop="awaited")
    await sync.s(shop="bound").aenqueue()
    await sync.after(hours=1).aenqueue(shop="later")
    await sync.debounce("k", seconds=60).aenqueue(shop="debounced")
    await sync.options(own_id="o").aenqueue(shop="own")
    await sync.options(lane="chosen").aenqueue(shop=None)
    await mq.aenqueue_many([sync.s(shop="bulk"), sync.after(hours=1).s(shop="bulk later")])
    names = ("awaited", "bound", "later", "debounced", "own", "chosen", "bulk", "bulk later")
    assert {each.name: (each.limit, each.rate) for each in await mq.inspect.alanes()} == dict.fromkeys(
        names, OF_CODE[:2]
    )


def test_a_stored_call_keeps_its_lane_and_limits(mq: EchoMQ, sync) -> None:
    call = sync.s(shop="acme")
    send(mq, *load_call(store_call(send_of(call.job, call.options, call.queue), call.encoded)[1]))
    assert limits(mq) == {"acme": OF_CODE}


def test_latest_send_with_lane_limit_or_lane_rate_overwrites_both(mq: EchoMQ, server: Server, queue: str, sync) -> None:
    sync.enqueue(shop="acme")
    for words, then in (
        ({}, OF_CODE),
        ({"lane_rate": "1/90s"}, (None, "1/90s", None, "code")),
        ({"lane_limit": math.inf}, (None, None, None, None)),
    ):
        with EchoMQ(server.url, default_queue=queue) as newer:
            newer.job(name="sync", lane="acme", **words)(lambda: None).enqueue()
        assert limits(mq) == {"acme": then}


async def test_operator_limit_and_rate_each_override_the_code_independently(mq: EchoMQ, sync) -> None:
    async def seen() -> tuple[object, ...]:
        await sync.aenqueue(shop="acme")
        (each,) = await mq.inspect.alanes()
        return each.limit, each.rate, each.limit_from, each.rate_from

    lane = mq.lane("acme")
    await lane.arate("1/1500ms")
    assert await seen() == (2, "1/1500ms", "code", "operator")
    await lane.alimit(2)
    await lane.arate(None)
    assert await seen() == (2, "10/1s", "operator", "code")
    await lane.alimit(math.inf)
    await lane.arate(math.inf)
    assert await seen() == (None, None, "operator", "operator")
    await lane.alimit(None)
    await lane.arate("none")
    assert await seen() == OF_CODE


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ({"lane_limit": 2}, "require a lane, but the job has none"),
        ({"lane_rate": "1/s"}, "require a lane, but the job has none"),
        (
            {"lane_by": "shpo"},
            "lane_by='shpo' must name a parameter that is passed when job 'bad' is sent; nearest: 'shop'",
        ),
        ({"lane_by": "rest"}, "must name a parameter"),
        ({"lane_by": "given"}, "must name a parameter"),
        ({"lane_by": len}, "lane_by (a parameter name) must be str"),
        ({"lane": "a", "lane_limit": 0}, "lane_limit must be from 1"),
        ({"lane": "a", "lane_limit": 1.5}, "lane_limit must be an integer"),
        ({"lane": "a", "lane_rate": 10}, "lane_rate must be a string such as '10/s'"),
        ({"lane": "a", "lane_rate": "fast"}, "lane_rate 'fast' is not a rate"),
        ({"lane": "a", "lane_rate": "100001/1d"}, "allows more than 100,000 starts"),
        ({"lane_by": "shop", "schedule": Every(hours=1, args=[None])}, "which names its lane, is None"),
    ],
)
def test_invalid_lane_options_are_rejected_at_job_definition(mq: EchoMQ, words: dict[str, Any], error: str) -> None:
    def bad(shop: str | None = "", *rest: int, given: int = Depends(int)) -> None: ...

    with pytest.raises(InvalidInputError, match=re.escape(error)):
        mq.job(name="bad", **words)(bad)


@pytest.mark.usefixtures("sync")
def test_jobs_that_share_lanes_must_declare_the_same_limits(mq: EchoMQ, queue: str) -> None:
    def other(order: int) -> None: ...

    both = "'sync' (lane_limit=2, lane_rate='10/1s') and 'other' (lane_limit=3) share lanes"
    with pytest.raises(JobDefinitionError, match=re.escape(both) + ".*a different lane="):
        mq.job(name="other", lane_by="order", lane_limit=3)(other)
    with pytest.raises(JobDefinitionError, match=re.escape(both)):
        mq.remote("other", lane_by="order", lane_limit=3)
    mq.job(name="same", lane_by="order", lane_limit=2, lane_rate="10/1000ms")(other)
    mq.job(name="silent", lane_by="order")(other)
    mq.job(name="apart", lane="orders", lane_by="order", lane_limit=3)(other)
    mq.job(name="one lane", lane="orders", lane_limit=4)(other)
    mq.job(name="elsewhere", queue=f"{queue}-other", lane_by="order", lane_limit=3)(other)


def test_remote_job_applies_its_declared_lane_limits(mq: EchoMQ) -> None:
    untyped = mq.remote("sync", lane_by="shop", lane_limit=2, lane_rate="10/s")
    untyped.enqueue(1, shop="untyped")
    with pytest.raises(InvalidInputError, match="which names its lane, is missing: pass it as a keyword argument"):
        untyped.enqueue("acme")
    with pytest.raises(JobDefinitionError, match="lane_by='shop' must name a parameter"):
        untyped(lambda page: None)
    untyped(lambda shop: None).enqueue("typed")
    assert limits(mq) == {"untyped": OF_CODE, "typed": OF_CODE}


def test_a_schedule_stores_its_lane_and_limits(mq: EchoMQ, server: Server) -> None:
    @mq.job(name="poll", lane_by="shop", lane_rate="1/1d", schedule=Every(hours=1, args=["declared"]))
    async def poll(shop: str) -> None: ...

    with mq.testing(server.url):
        poll.every(hours=1, name="by hand").register("registered")
        for ran in (2, 0):
            assert mq.drain_blocking(schedules=True).completed == ran
            mq.clock.advance(hours=1)
        assert limits(mq) == dict.fromkeys(("declared", "registered"), (None, "1/1d", None, "code"))


def test_schedule_queues_only_one_run_while_its_lane_is_paused(mq: EchoMQ, server: Server, sync) -> None:
    with mq.testing(server.url):
        sync.every(hours=1, name="hourly").register(shop="acme")
        mq.lane("acme").pause(days=1)
        for _ in range(3):
            mq.clock.advance(hours=1)
            mq.drain_blocking()
        assert mq.lane("acme").depth() == 1


def test_callback_with_lane_by_is_refused_wherever_its_code_is_known(mq: EchoMQ, server: Server) -> None:
    @mq.job(name="alert", lane_by="team", lane_rate="1/1m")
    def alert(failure: Failure, team: str = "ops") -> None: ...

    @mq.job(name="fails", max_attempts=1)
    def fails() -> None:
        raise OSError

    refusal = "names job 'alert', which has lane_by, but a callback's only argument is a Success or Failure"
    with pytest.raises(JobDefinitionError, match=refusal):
        mq.job(name="direct", on_dead=alert)(lambda: None)
    with pytest.raises(JobDefinitionError, match=refusal):
        Every(hours=1, on_dead=alert)
    for given in (alert, "alert"):
        with pytest.raises(JobDefinitionError, match=refusal):
            fails.options(on_dead=given)
    with EchoMQ(server.url, default_queue=mq.default_queue) as sender:
        sender.remote("alert", lane_by="team", lane_rate="1/1m")
        with pytest.raises(JobDefinitionError, match=refusal):
            sender.remote("fails").options(on_dead="alert")
    mq.job(name="by name", on_dead="alert")(lambda: None)
    with pytest.raises(JobDefinitionError, match=refusal):
        burst(mq)


def test_why_field_reports_until_when_a_lane_is_rate_limited_or_paused(mq: EchoMQ, queue: str) -> None:
    locate = mq.job(name="locate", lane="geo", lane_rate="1/1h")(lambda: None)
    _, waits = locate.enqueue(), locate.enqueue()
    opens = datetime.fromtimestamp((mq.run(jobs.claim_many(queue, 2)).now_ms + 3_600_001) / 1_000, UTC)
    spent = rf"lane geo has spent its rate of 1 in 1h, until {opens:%Y-%m-%d %H:%M:%S}"
    (lane,) = mq.inspect.lanes()
    assert (lane.opens, lane.claimable, lane.paused) == (opens, 0, False)
    assert re.match(spent, lane.why or "")
    assert re.search(spent, waits.info().why or "")
    info = mq.queue(mq.default_queue).info()
    assert (info.held, info.problems) == (1, ())
    assert f"lane geo has spent its rate, until {opens:%Y-%m-%d %H:%M:%S}" in (info.why or "")
    mq.lane("geo").pause(timedelta(days=1))
    (lane,) = mq.inspect.lanes()
    assert lane.paused
    assert lane.opens is not None
    for why in (lane.why, waits.info().why, mq.queue(mq.default_queue).info().why):
        assert f"lane geo is paused until {lane.opens:%Y-%m-%d %H:%M:%S}" in (why or "")
    mq.lane("geo").pause()
    assert [(each.opens, each.why) for each in mq.inspect.lanes()] == [(None, "lane geo is paused")]


@pytest.mark.slow
def test_many_rate_limited_lanes_are_counted_from_a_sample(mq: EchoMQ, queue: str) -> None:
    sync = mq.job(name="sync", lane_by="shop", lane_rate="1/1h")(lambda shop: None)
    mq.enqueue_many(sync.s(shop) for shop in range(1_100) for _ in range(2))
    mq.run(jobs.complete_many(queue, [(job.id, 1) for job in mq.run(jobs.claim_many(queue, 2_000)).jobs]))
    info = mq.queue(mq.default_queue).info()
    assert (info.lanes_estimated, info.pending, info.held) == (True, 1_100, 1_100)
    assert "1,100 lanes have spent their rates" in (info.why or "")


@pytest.mark.parametrize("is_async", [False, True])
def test_job_that_pauses_its_lane_and_snoozes_runs_first_after_the_pause(
    mq: EchoMQ, server: Server, is_async: bool
) -> None:
    ran: list[tuple[str, int]] = []

    def plain(shop: str, page: int) -> None:
        ran.append((shop, page))
        if len(ran) == 1:
            current_job().pause_lane(minutes=5)
            raise Snooze(0)

    async def coroutine(shop: str, page: int) -> None:
        ran.append((shop, page))
        if len(ran) == 1:
            await current_job().apause_lane(300)
            raise Snooze(0)

    pull = mq.job(name="pull", lane_by="shop")(coroutine if is_async else plain)
    with mq.testing(server.url):
        mq.enqueue_many([pull.s("a", 1), pull.s("a", 2), pull.s("b", 1)])
        mq.drain_blocking(concurrency=1)
        assert ran == [("a", 1), ("b", 1)]
        mq.clock.advance(minutes=5)
        mq.drain_blocking(concurrency=1)
        assert (ran[2:], mq.inspect.lanes()) == ([("a", 1), ("a", 2)], [])


def test_eager_mode_ignores_lane_rate_and_pause_but_rejects_pause_lane_outside_a_lane(mq: EchoMQ) -> None:
    def pull() -> None:
        current_job().pause_lane(hours=1)

    laned, flat = mq.job(name="laned", lane="a", lane_rate="1/1h")(pull), mq.job(name="flat")(pull)
    with mq.eager(raise_errors=True):
        assert [laned.enqueue().state() for _ in range(2)] == [State.COMPLETED] * 2
        with pytest.raises(InvalidInputError, match="cannot pause the lane of job 'flat', because it has none"):
            flat.enqueue()
