"""`own_id=` and `id=`: a second send under either changes nothing, and returns the first job."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, InvalidInputError, State, chain, current_job, group, mint
from echomq.identity.minter import Minter
from support.apps import burst
from support.servers import Server


@pytest.fixture
def ship(mq: EchoMQ) -> Any:
    def ship(order: int) -> list[Any]:
        if order < 0:
            raise ValueError(order)
        return [order, current_job().own_id]

    return mq.job(name="ship", max_attempts=1)(ship)


@pytest.fixture(params=["own_id", "id"])
def under(request: pytest.FixtureRequest) -> dict[str, str]:
    return {request.param: "order {17} ü" if request.param == "own_id" else mint()}


def own_keys(server: Server) -> dict[bytes, int]:
    with server.client() as raw:
        return {key: raw.execute("PTTL", key) for key in raw.execute("KEYS", "emq:*}:id:*")}


def test_concurrent_sends_with_the_same_id_create_one_job(mq: EchoMQ, ship: Any, under: dict[str, str]) -> None:
    call = ship.options(**under).s(17)

    async def awaited() -> list[Any]:
        return [*await asyncio.gather(call.aenqueue(), call.aenqueue()), *await mq.aenqueue_many([call, call])]

    ways = [lambda: [call.enqueue()], lambda: mq.enqueue_many([call] * 3), lambda: asyncio.run(awaited())]
    with ThreadPoolExecutor(6) as threads:
        sent = [job for jobs in threads.map(lambda way: way(), ways * 2) for job in jobs]
    assert {job.id for job in sent} == {under.get("id", sent[0].id)}
    assert [job.duplicate for job in sent].count(False) == 1


def test_id_stays_reserved_while_the_job_waits_or_has_a_result(mq: EchoMQ, ship: Any, under: dict[str, str]) -> None:
    first = ship.options(**under, lane="acme").after(milliseconds=1).enqueue(17)
    assert first.info().own_id == under.get("own_id")
    assert ship.options(**under).enqueue(18).duplicate
    first.promote()
    burst(mq)
    again = ship.options(**under).enqueue(19)
    assert (again.id, again.duplicate, again.get(10)) == (first.id, True, [17, under.get("own_id")])


def test_own_id_key_lasts_as_long_as_its_job_or_result(mq: EchoMQ, ship: Any, server: Server, queue: str) -> None:
    dead = ship.options(own_id="dead").enqueue(-1)
    ship.options(own_id="kept", result_ttl=600).enqueue(1)
    ship.options(own_id="not kept", result_ttl=0).enqueue(1)
    assert ship.options(own_id="removed").enqueue(1).remove()
    burst(mq)
    dead.retry()
    burst(mq)
    left = {key.rpartition(b":")[2]: ttl for key, ttl in own_keys(server).items()}
    assert (left.keys(), left[b"dead"], 0 < left[b"kept"] <= 600_000) == ({b"dead", b"kept"}, -1, True)
    assert (mq.find("not kept"), mq.find("removed"), mq.find("dead").state()) == (None, None, State.DEAD)
    assert not ship.options(own_id="not kept").enqueue(2).duplicate
    with server.client() as raw:
        assert raw.execute("KEYS", f"emq:{{{queue}}}:de:*") == []


def test_orphaned_own_id_key_is_ignored(mq: EchoMQ, ship: Any, server: Server) -> None:
    with server.client() as raw:
        raw.execute("SET", f"emq:{{{ship.queue}}}:id:order", mint())
    assert mq.find("order") is None
    assert ship.options(own_id="order").enqueue(1).id == mq.find("order").id


async def test_find_searches_all_queues_and_requires_a_queue_if_ambiguous(
    mq: EchoMQ, ship: Any, server: Server, queue: str
) -> None:
    far = await ship.options(own_id="order", queue=f"{queue}-other").aenqueue(1)
    async with EchoMQ(server.url) as stranger:
        found = await stranger.afind("order")
        assert (found.id, found.queue) == (far.id, far.queue)
    near = await ship.options(own_id="order").aenqueue(2)
    with pytest.raises(InvalidInputError, match=rf"several queues \({queue}, {queue}-other\): choose one with queue="):
        await mq.afind("order")
    assert (await mq.afind("order", queue=queue)).id == near.id


@pytest.mark.parametrize("mode", ["testing", "eager"])
def test_id_and_own_id_deduplicate_in_testing_and_eager_mode(
    mq: EchoMQ, ship: Any, server: Server, under: dict[str, str], mode: str
) -> None:
    with mq.testing(server.url) if mode == "testing" else mq.eager():
        first, again = ship.options(**under).enqueue(17), ship.options(**under).enqueue(18)
        assert (first.duplicate, again.duplicate, again.id) == (False, True, first.id)
        mq.assert_enqueued(ship.options(**under), 17)
        with pytest.raises(AssertionError, match="id is"):
            mq.assert_enqueued(ship.options(**dict.fromkeys(under, mint())), 17)
        if "own_id" in under:
            assert mq.find(under["own_id"]).id == first.id


@pytest.mark.parametrize(
    ("write", "said"),
    [
        (lambda job: job.options(id="order-17"), "not an id from mint.*own_id="),
        (lambda job: job.options(own_id=17), "own_id"),
        (lambda job: job.options(own_id=""), "own_id"),
        (lambda job: job.options(own_id="x" * 201), "200"),
        (lambda job: job.options(own_id="a\nb"), "printable"),
        (lambda job: job.options(own_id="a", dedup="k"), "cannot have a deduplication"),
        (lambda job: job.options(dedup=Dedup("k")).options(id=mint()), "cannot have a deduplication"),
        (lambda job: job.options(own_id="a").debounce("k", 1), "cannot have a deduplication"),
        (lambda job: chain(job.options(own_id="a").s(1), job.s(2)), "an own id, which only the last job"),
        (lambda job: chain(job.s(1), group(job.s(2), job.options(own_id="a").s(2))), "can have: remove own_id"),
        (lambda job: job.options(id=mint()).every(60, name="n"), "an id, which a schedule's runs cannot have"),
    ],
)
def test_invalid_id_or_own_id_usage_is_rejected(ship: Any, write: Callable[[Any], Any], said: str) -> None:
    with pytest.raises(InvalidInputError, match=said):
        write(ship)


def test_minters_with_the_same_random_node_generate_different_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.identity.minter._random_node", lambda: 7)
    assert len({Minter(clock_ms=lambda: 1_800_000_000_000).mint() for _ in range(20)}) > 1


@pytest.mark.parametrize("own_id", ["東京\u3000店", "می\u200cروم"])
def test_own_id_accepts_the_same_unicode_text_as_a_lane_name(mq: EchoMQ, ship: Any, own_id: str) -> None:
    job = ship.options(own_id=own_id, lane=own_id).enqueue(17)
    assert (mq.find(own_id).id, job.info().own_id) == (job.id, own_id)
