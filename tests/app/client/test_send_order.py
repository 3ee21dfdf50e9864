"""Calls and flows that are sent together keep their order in an ordered lane, while a worker takes what has arrived."""

from __future__ import annotations

from typing import Any

import pytest

from echomq import EchoMQ, chain, current_job, group
from echomq.app.client import sending
from echomq.app.client.send_order import sections
from echomq.app.inspect.operator_actions import actions
from echomq.app.jobs.flow_tree import as_one
from echomq.errors import EnqueueManyError
from support.apps import burst, live_worker
from support.pages import show
from support.servers import wait_until


class Ledger:
    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self.ran, self.fails = mq, list[int](), False

        async def book(number: int) -> None:
            assert not self.fails
            self.ran.append(number)

        options = {"lane": "17", "lane_ordered": True, "keep_info": True, "max_attempts": 1}
        self.book, self.refund = (mq.job(name=name, **options)(book) for name in ("book", "refund"))
        self.mail = mq.job(name="mail")(lambda: None)

    def mixed(self, count: int) -> list[Any]:
        """Single calls, flows within the queue and flows across queues."""
        near, far = self.mail.s(), self.mail.options(queue=f"{self.mq.default_queue}-other").s()
        tails = [(), (near,), (), (far,), (near,), (far, near), ()]
        return [chain(self.book.s(number), *tails[number % len(tails)]) for number in range(count)]


TOGETHER = {
    "enqueue_many": lambda mq, calls: mq.enqueue_many(calls),
    "aenqueue_many": lambda mq, calls: mq.wait_for(mq.aenqueue_many(calls)),
    "group": lambda mq, calls: group(calls).enqueue(),
    "awaited group": lambda mq, calls: mq.wait_for(group(calls).aenqueue()),
    "gather": lambda mq, calls: mq.job(name="gathers")(lambda: current_job().gather("all", calls)).enqueue(),
}


@pytest.mark.table
@pytest.mark.parametrize("is_paused", [False, True], ids=["as they arrive", "from a backlog"])
@pytest.mark.parametrize("way", TOGETHER)
def test_calls_and_flows_run_in_the_order_given(mq: EchoMQ, way: str, is_paused: bool, monkeypatch) -> None:
    monkeypatch.setattr(sending, "BATCH_SIZE", 9)
    monkeypatch.setattr(sending, "PART_SIZE", 4)
    ledger, lane = Ledger(mq), mq.lane("17")
    if is_paused:
        lane.pause()
    with live_worker(mq):
        TOGETHER[way](mq, ledger.mixed(30))
        wait_until(lambda: not is_paused or lane.depth() == 30)
        lane.resume()
        wait_until(lambda: len(ledger.ran) == 30)
    assert ledger.ran == list(range(30))


@pytest.mark.repeated
@pytest.mark.parametrize("way", TOGETHER)
def test_calls_and_flows_run_in_the_order_given_on_a_cluster(cluster, queue: str, way: str) -> None:
    with EchoMQ(cluster.url, default_queue=queue, queues=[f"{queue}-other"]) as mq:
        ledger = Ledger(mq)
        with live_worker(mq):
            TOGETHER[way](mq, ledger.mixed(30))
            wait_until(lambda: len(ledger.ran) == 30)
    assert ledger.ran == list(range(30))


@pytest.mark.leaves_unsound("a key of the wrong type makes the server reject a queue's jobs")
@pytest.mark.parametrize("way", ["group", "awaited group"])
def test_a_group_sends_the_members_after_a_rejected_one(mq: EchoMQ, server, way: str) -> None:
    ledger = Ledger(mq)
    with server.client() as client:
        client.execute("SET", "emq:{broken}:pending", "text")
    with pytest.raises(EnqueueManyError) as caught:
        TOGETHER[way](mq, [mq.remote("far", queue="broken").s(), *ledger.mixed(7)])
    burst(mq)
    assert (list(caught.value.errors), ledger.ran) == ([0], list(range(7)))


def test_flows_of_different_lanes_still_share_their_round_trips(mq: EchoMQ) -> None:
    ledger = Ledger(mq)
    flows = [chain(ledger.book.options(lane=lane).s(0), ledger.mail.s()) for lane in "abcbd"]
    assert list(sections([as_one("", each, mq).job for each in flows])) == [slice(0, 3), slice(3, 5)]


def test_enqueue_many_sends_every_chain_of_one_job(mq: EchoMQ) -> None:
    mail = Ledger(mq).mail
    assert len(mq.enqueue_many(chain(mail.s()) for _ in range(250))) == 250
    assert mq.queue(mq.default_queue).info().pending == 250


def send_again_knowing_one_function(mq: EchoMQ) -> None:
    found = [actions.FoundJob(job.queue, job.id, job.state) for job in mq.inspect.jobs(state="completed")]
    mq.run(actions.apply("resend", found, mq.scope(), functions={"book": mq.jobs["book"]}))


@pytest.mark.table
@pytest.mark.parametrize(
    "send_again",
    [
        lambda mq: mq.inspect.jobs(state="completed").send_again(),
        lambda mq: show(mq, "jobs?state=completed").press("Send all again").press("Send 12 jobs again"),
        send_again_knowing_one_function,
    ],
    ids=["a search", "the dashboard", "an app that knows one function"],
)
def test_send_again_keeps_the_order_of_the_original_jobs(mq: EchoMQ, send_again) -> None:
    ledger = Ledger(mq)
    mq.enqueue_many((ledger.book if number % 2 else ledger.refund).s(number) for number in range(12))
    burst(mq)
    send_again(mq)
    burst(mq)
    assert ledger.ran == list(range(12)) * 2


@pytest.mark.repeated
def test_dead_jobs_are_retried_oldest_first_however_they_were_listed(mq: EchoMQ) -> None:
    ledger = Ledger(mq)
    ledger.fails = True
    sent = mq.enqueue_many(ledger.book.s(number) for number in range(120))
    burst(mq)
    ledger.fails = False
    with live_worker(mq):
        mq.run(actions.apply("retry", [actions.FoundJob(job.queue, job.id, "dead") for job in sent[::-1]], mq.scope()))
        wait_until(lambda: len(ledger.ran) == 120)
    assert ledger.ran == list(range(120))
