"""A search of the Jobs page goes on by itself, and never says more than it knows."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Event
from typing import Any
from urllib.parse import parse_qs

import pytest

from echomq import EchoMQ
from echomq.app.inspect.failures import failures
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import Site
from support.apps import burst
from support.servers import Server, wait_until


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue, keep_info=True) as mq:
        yield mq


def get(site: Site, address: str) -> str:
    path, _, query = address.partition("?")
    return site.respond(Request("GET", f"/{path}", parse_qs(query), {}, "", True, "ada")).body.decode()


class Gate:
    """A mask that holds up a search at the value "gate"."""

    def __init__(self) -> None:
        self.reached, self.open, self.calls = Event(), Event(), 0

    def __call__(self, _name: str, value: Any) -> Any:
        self.calls += 1
        if value == "gate":
            self.reached.set()
            assert self.open.wait(60)
        return value


@pytest.fixture
def held(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Site, Gate]]:
    """A search for "needle" that stands in its third step. One match is behind it, and one ahead."""
    monkeypatch.setattr("echomq.dashboard.page_context._SEARCH_WAIT_S", 0.001)
    monkeypatch.setattr("echomq.dashboard.job_listing._STEP", 2)
    mq.enqueue_many(map(mq.job(name="send")(lambda to: to).s, ["needle-a", *"bcd", "gate", *"fgh", "needle-z"]))
    gate = Gate()
    site = Site(mq, mask=gate)
    get(site, SEARCH)
    assert gate.reached.wait(60)
    yield site, gate
    gate.open.set()


SEARCH = "jobs?state=pending&text=needle"


def test_running_search_shows_partial_results_and_progress(held: tuple[Site, Gate]) -> None:
    site, gate = held
    page = get(site, SEARCH)
    assert "Searched 4 of 9 jobs so far" in page
    assert ("needle-a" in page, "needle-z" in page, "<noscript><meta" in page) == (True, False, True)
    nothing_yet = get(site, "jobs?state=pending&text=nowhere")
    assert ("Searched" in nothing_yet, "No match" in nothing_yet, "Delete all" in nothing_yet) == (True, False, False)
    gate.open.set()
    wait_until(lambda: "Searched" not in get(site, SEARCH))
    assert "needle-z" in get(site, SEARCH)
    wait_until(lambda: "No match among 9 jobs" in get(site, "jobs?state=pending&text=nowhere"))


@pytest.mark.parametrize("why", ["unwatched", "changed"])
def test_unwatched_or_outdated_search_stops_and_restarts_on_the_next_request(
    held: tuple[Site, Gate], monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    site, gate = held
    with monkeypatch.context() as meanwhile:
        if why == "unwatched":
            meanwhile.setattr("echomq.dashboard.job_listing._IDLE_TIMEOUT_S", 0)
        else:
            site._readings.expire()
        before = gate.calls
        gate.open.set()
        wait_until(lambda: not site._readings.under_way)
        assert gate.calls == before + 1
    wait_until(lambda: "needle-z" in get(site, SEARCH))


def test_abandoned_searches_stop_sooner_when_many_are_running(
    held: tuple[Site, Gate], monkeypatch: pytest.MonkeyPatch
) -> None:
    site, gate = held
    monkeypatch.setattr("echomq.dashboard.job_listing._BUSY_TIMEOUT_S", 0)
    for n in range(5):
        get(site, f"jobs?state=pending&text=other{n}")
    gate.open.set()
    wait_until(lambda: not site._readings.under_way)
    assert gate.calls < 6 * 9


def test_search_that_finds_pending_jobs_still_offers_to_search_completed_jobs(mq: EchoMQ) -> None:
    charge = mq.job(name="charge")(lambda order_id: None)
    charge.enqueue(17)
    burst(mq)
    charge.enqueue(17)
    page = get(Site(mq), "jobs?text=order_id%3D17")
    assert ("1 job shown" in page, "Search the completed jobs" in page) == (True, True)


def test_search_ignores_masked_values_but_finds_unmasked_ones(mq: EchoMQ) -> None:
    charge = mq.job(name="charge")(lambda order_id, card: f"paid by {card}")
    charge.options(meta={"card": "4111-1"}).enqueue(17, "4111-1")
    burst(mq)
    masked = Site(mq, mask=lambda name, value: "****" if name in ("card", "result") else value)
    for text, with_mask in (("order_id%3D17", True), ("4111-", False), ("card%3D4111-1", False), ("paid by", False)):
        pages = (get(site, f"jobs?state=completed&text={text}") for site in (Site(mq), masked))
        assert ["1 job shown" in page for page in pages] == [True, with_mask], text
    assert "4111-" not in get(masked, "jobs?state=completed")
    assert "Search the completed jobs" in get(masked, "jobs?text=order_id%3D17")


def test_batch_item_is_masked_by_the_name_of_the_list_parameter(mq: EchoMQ) -> None:
    job = mq.batch(name="charge", queue="cards", size=5)(lambda cards, shop: None).enqueue("4111-1", "acme")
    page = get(Site(mq, mask=lambda name, value: "****" if name == "cards" else value), f"job?queue=cards&id={job.id}")
    assert ("4111" in page, "****" in page, "acme" in page) == (False, True, True)


def test_failures_page_offers_a_full_search_when_its_scan_was_partial(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.dashboard.shared_reads.SCAN", 2)
    mq.enqueue_many(map(mq.job(name="get", max_attempts=1)(lambda key: {}[key]).s, (1001, 1002, 1003)))
    burst(mq)
    assert "KeyError: 1003" in get(Site(mq), "failures?error=1003")
    page = get(Site(mq), "failures?error=1001")
    assert ("No failed job" in page, "Search all dead jobs" in page) == (False, True)


def test_failures_page_shows_the_newest_failures_until_all_are_read(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch
) -> None:
    mq.enqueue_many(map(mq.job(name="get", max_attempts=1)(lambda key: {}[key]).s, range(3)))
    burst(mq)
    go_on, site = Event(), Site(mq)

    def slow_failures(queues: Any, times: Any, scan: int, *more: Any) -> Any:
        assert scan == 1 or go_on.wait(60)
        return failures(queues, times, scan, *more)

    for name, value in (
        ("shared_reads._FIRST_SCAN", 1),
        ("shared_reads.failures", slow_failures),
        ("page_context._SEARCH_WAIT_S", 0.001),
    ):
        monkeypatch.setattr(f"echomq.dashboard.{name}", value)
    try:
        assert "So far, this covers the newest 1 dead jobs per queue" in get(site, "failures")
    finally:
        go_on.set()
    wait_until(lambda: "3 dead jobs and 0 retrying, in 1 group by name and error.<" in get(site, "failures"))
