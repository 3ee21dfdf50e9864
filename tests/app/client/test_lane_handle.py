"""Pausing, limiting and inspecting a lane by name."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from uuid import UUID

import pytest

from echomq import EchoMQ, InvalidInputError, Lane, lanes
from echomq.errors import QueueNameError
from support.consumer_scene import until
from support.servers import Server


@pytest.fixture
def send(mq: EchoMQ):
    @mq.job(name="send")
    def send(n: int) -> None: ...

    return send


def test_lane_handle_exposes_its_id_name_and_queue(mq: EchoMQ, queue: str) -> None:
    lane = mq.lane("acme")
    assert isinstance(lane, Lane)
    assert (lane.id, lane.name, lane.queue) == (lanes.lane_id("acme"), "acme", queue)
    assert mq.lane("acme", queue="mail").queue == "mail"
    assert repr(mq.lane("acme", queue="mail")) == "<lane acme of mail>"


def test_a_paused_lane_keeps_its_jobs(mq: EchoMQ, queue: str, send) -> None:
    lane = mq.lane("acme")
    for n in range(3):
        send.options(lane="acme").enqueue(n)
    lane.pause()
    assert mq.run(lanes.claim(queue)) is None
    assert lane.depth() == 3
    lane.resume()
    claimed = mq.run(lanes.claim(queue))
    assert claimed is not None
    assert claimed.group == lane.id
    assert lane.depth() == 2


def test_lane_limit_caps_claims_until_it_is_removed(mq: EchoMQ, queue: str, send) -> None:
    lane = mq.lane("acme")
    lane.limit(2)
    for n in range(5):
        send.options(lane="acme").enqueue(n)
    taken = [mq.run(lanes.claim(queue)) for _ in range(4)]
    assert [job is not None for job in taken] == [True, True, False, False]
    lane.limit(None)
    assert mq.run(lanes.claim(queue)) is not None


def test_lane_weight_sets_the_number_of_jobs_per_weighted_claim(mq: EchoMQ, queue: str, send) -> None:
    mq.lane("acme").weight(3)
    for n in range(5):
        send.options(lane="acme").enqueue(n)
    assert len(mq.run(lanes.claim_weighted(queue)).jobs) == 3


async def test_async_lane_methods_pause_resume_limit_and_weight_the_lane(mq: EchoMQ, queue: str, send) -> None:
    lane = mq.lane("acme")
    await asyncio.gather(*(send.options(lane="acme").aenqueue(n) for n in range(3)))
    await lane.apause()
    assert await mq.arun(lanes.claim(queue)) is None
    await lane.aresume()
    await lane.alimit(1)
    await lane.aweight(2)
    assert len((await mq.arun(lanes.claim_weighted(queue))).jobs) == 1
    assert await mq.arun(lanes.claim(queue)) is None
    assert await lane.adepth() == 2
    await mq.aclose()


def test_worker_runs_jobs_with_and_without_lanes_and_respects_the_lane_limit(
    mq: EchoMQ, server: Server, working
) -> None:
    running, most, seen = 0, 0, list[str]()

    @mq.job(name="work")
    async def work(lane: str) -> None:
        nonlocal running, most
        if lane == "acme":
            running += 1
            most = max(most, running)
            await asyncio.sleep(0)
            running -= 1
        seen.append(lane)

    mq.lane("acme").limit(1)
    for lane in ("acme", "other", ""):
        for _ in range(4):
            work.options(lane=lane or None).enqueue(lane)

    async def serve() -> None:
        async with working():
            await until(lambda: len(seen) == 12)

    asyncio.run(serve())
    assert (sorted(seen), most) == (sorted(["acme", "other", ""] * 4), 1)


@pytest.mark.parametrize("name", ["", "a\nb", 5.0, True, None])
def test_invalid_lane_name_is_rejected(mq: EchoMQ, name) -> None:
    with pytest.raises(InvalidInputError, match="lane"):
        mq.lane(name)


def test_invalid_limit_weight_or_queue_name_is_rejected(mq: EchoMQ) -> None:
    mq.job(name="work")(print)
    lane = mq.lane("acme")
    for wrong in (0, -1, 1.5, "2", True):
        with pytest.raises(InvalidInputError, match="limit must be"):
            lane.limit(wrong)
        with pytest.raises(InvalidInputError, match="weight must be"):
            lane.weight(wrong)
    with pytest.raises(QueueNameError):
        mq.lane("acme", queue="a b")


@pytest.mark.usefixtures("send")
def test_a_bad_rate_or_pause_is_refused_and_changes_nothing(mq: EchoMQ) -> None:
    lane = mq.lane("acme")
    for change, words in (
        (lambda: lane.rate(10), "rate must be a string such as '10/s'"),
        (lambda: lane.rate("0/s"), "is not a rate"),
        (lambda: lane.rate("100001/1h"), "more than 100,000 starts"),
        (lambda: lane.pause("30s"), "pause must be a timedelta or a number of seconds"),
        (lambda: lane.pause(30, seconds=30), "not both"),
        (lambda: lane.pause(secs=30), "secs"),
    ):
        with pytest.raises(TypeError if words == "secs" else InvalidInputError, match=words):
            change()
    assert mq.inspect.lanes() == []


@pytest.mark.parametrize("customer", [0, 17, UUID(int=17), HTTPStatus.OK])
def test_lane_is_named_by_the_value_that_lane_by_took(mq: EchoMQ, customer) -> None:
    def work(customer): ...

    work.__annotations__ = {"customer": type(customer)}
    job = mq.job(name="work", lane_by="customer")(work).enqueue(customer)
    assert mq.lane(customer).name == job.info().lane
