"""A group anywhere in a chain: its members all wait for the step before it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from echomq import (
    EchoMQ,
    InvalidInputError,
    JobFailed,
    State,
    admin,
    chain,
    chord,
    flow,
    flows,
    group,
    jobs,
    may_fail,
    mint,
    previous,
    results,
)
from echomq.protocol.keys import keys
from echomq.protocol.verbs.audit import audit
from echomq.protocol.verbs.flows import Node, finish_interrupted
from support.apps import burst, nodes_of
from support.servers import Server


@pytest.fixture(params=["one queue", "two queues"])
def shop(mq: EchoMQ, queue: str, request: pytest.FixtureRequest) -> Iterator[SimpleNamespace]:
    """`add` is in the app's default queue, `far` perhaps in another. Both fail while their `by` is in `broken`."""
    runs, broken = Counter(), set()

    def add(number: int | None, by: int) -> int:
        runs[by] += 1
        if by in broken:
            raise ValueError(by)
        return (number or 0) + by

    other = queue if request.param == "one queue" else f"{queue}-other"
    yield SimpleNamespace(
        add=mq.job(name="add", max_attempts=1)(add),
        far=mq.job(name="far", max_attempts=1, queue=other)(add),
        collect=mq.job(name="collect")(lambda numbers: numbers),
        total=mq.job(name="total")(lambda numbers: sum(numbers)),
        runs=runs,
        broken=broken,
    )
    assert [breach for each in {queue, other} for breach in mq.run(audit(each))] == []


def three(shop: SimpleNamespace) -> Any:
    return group(shop.add.s(previous(), 10), shop.far.s(previous(), 20), shop.add.s(previous(), 30))


def test_a_chain_fans_out_and_in_again(mq: EchoMQ, queue: str, shop: SimpleNamespace) -> None:
    sent = chain(shop.far.s(0, 1), three(shop), shop.collect.s(results())).enqueue()
    assert [job.state() for job in sent].count(State.AWAITING_CHILDREN) == 4
    assert not mq.run(audit(queue))
    burst(mq)
    assert (sent.get(10), shop.runs) == ([11, 21, 31], {1: 1, 10: 1, 20: 1, 30: 1})


async def test_chain_that_ends_with_a_group_returns_one_handle_per_member(
    mq: EchoMQ, shop: SimpleNamespace, working: Any
) -> None:
    handles = await chain(shop.add.s(0, 1), shop.far.s(previous(), 2), three(shop)).aenqueue()
    async with working():
        assert [await job.result(30) for job in handles] == [13, 23, 33]


def test_chain_that_ends_with_a_group_can_be_the_children_of_a_chord(mq: EchoMQ, shop: SimpleNamespace) -> None:
    sent = chord(chain(shop.add.s(0, 1), three(shop)), shop.total.s(results())).enqueue()
    burst(mq)
    assert sent.get(10) == 63


def test_dead_step_kills_all_later_steps_and_retrying_them_completes_the_chain(
    mq: EchoMQ, shop: SimpleNamespace
) -> None:
    shop.broken.add(1)
    middle = shop.total.options(queue=shop.far.queue).s(results())
    sent = chain(shop.add.s(0, 1), three(shop), middle, three(shop), shop.total.s(results())).enqueue()
    burst(mq)
    assert ({job.state() for job in sent}, shop.runs) == ({State.DEAD}, {1: 1})
    shop.broken.clear()
    for job in sent:
        mq.run(admin.reprocess_job(job.queue, job.id))
    burst(mq)
    assert sent.get(10) == 3 * 63 + 60


def test_failed_step_marked_may_fail_passes_none_to_every_group_member(mq: EchoMQ, shop: SimpleNamespace) -> None:
    shop.broken.add(2)
    handles = chain(shop.add.s(0, 1), may_fail(shop.far.s(previous(), 2)), three(shop)).enqueue()
    burst(mq)
    assert [job.get(10) for job in handles] == [10, 20, 30]


def test_retrying_a_dead_step_withdraws_its_undelivered_death_notices(mq: EchoMQ, shop: SimpleNamespace) -> None:
    first, _, _ = (sent := chain(shop.add.s(0, 1), three(shop), shop.total.s(results())).enqueue()).children
    step = first.children[0].job
    step.cancel()
    assert len(mq.run(flows.outbox(step.queue))) == 2
    for job in sent.job, first.job, step:
        mq.run(admin.reprocess_job(job.queue, job.id))
    burst(mq)
    assert sent.get(10) == 63


def test_obliterating_a_steps_queue_leaves_no_dependent_job_waiting(
    mq: EchoMQ, queue: str, shop: SimpleNamespace, server: Server
) -> None:
    _, far, _ = chain(shop.add.s(0, 1), three(shop)).enqueue()
    mq.queue(queue).pause()
    mq.run(admin.obliterate(queue))
    assert far.state() is (State.ABSENT if far.queue == queue else State.DEAD)
    with server.client() as raw:
        assert raw.execute("KEYS", f"emq:{{{queue}}}:job:*") == []


@pytest.mark.slow
def test_long_chain_followed_by_a_wide_group_completes(mq: EchoMQ, shop: SimpleNamespace) -> None:
    wide = group(shop.far.s(previous(), by) for by in range(1, 121))
    sent = chain(shop.add.s(0, 0), *[shop.add.s(previous(), 1) for _ in range(97)], wide, shop.total.s(results()))
    last = sent.enqueue()
    burst(mq)
    assert last.get(10) == 120 * 97 + sum(range(1, 121))


@pytest.mark.parametrize("calls", range(3))
def test_worker_finishes_adding_a_flow_after_its_sender_dies(
    mq: EchoMQ, queue: str, server: Server, calls: int
) -> None:
    step = mq.job(name="step")(lambda number: number + 1)
    far = step.options(queue=f"{queue}-other")
    nodes = nodes_of(*chain(far.s(1), group(step.s(previous()), far.s(previous()))).members)
    plan, answer = flows.add_bulk(nodes), None
    while mq.handle(nodes[0].id, queue=queue).state() is State.ABSENT or (calls := calls - 1) >= 0:
        answer = mq.run(plan.send(answer))
    with server.client() as raw:
        (digest,) = raw.execute("ZRANGE", keys(queue).flow_backups, 0, -1)
        raw.execute("ZADD", keys(queue).flow_backups, 0, digest)
    mq.run(finish_interrupted(queue))
    burst(mq)
    assert [mq.handle(node.id, queue=node.queue).get(10) for node in nodes] == [3, 3]


@pytest.mark.slow
def test_result_that_exceeds_64_mib_for_all_members_kills_only_those_that_take_it(
    mq: EchoMQ, shop: SimpleNamespace
) -> None:
    download = mq.job(name="download")(lambda: "x" * 1_000_000)
    measure = mq.job(name="measure")(lambda text: len(text))
    takers = measure.s(previous()), measure.options(queue=shop.far.queue).s(previous())
    sent = chain(download.s(), group(*takers, *(shop.far.s(n, 1) for n in range(66)))).enqueue()
    burst(mq)
    why = "could not be kept, because it is 1000002 bytes for each of 68 jobs, and at most 64 MiB are allowed in all"
    for taker in sent[:2]:
        with pytest.raises(JobFailed, match=why):
            taker.get(10)
    assert [member.get(10) for member in sent[2:]] == list(range(1, 67))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("payload", "size", "is_copied"),
    [
        (b'{"v":1,"job":"download"}', 2**20, True),
        (b'{"v":1,"job":"download"}', 2**20 + 1, False),
        (b"no envelope", 2**20 + 1, True),
    ],
)
def test_only_the_result_of_a_job_with_an_envelope_is_replaced_beyond_64_mib(
    mq: EchoMQ, queue: str, payload: bytes, size: int, is_copied: bool
) -> None:
    mq.job(name="download")(lambda: None)
    first, child, result = mint(), mint(), b'"%b"' % (b"x" * (size - 2))
    others = [Node(queue, mint(), b"p", shares_child=True) for _ in range(63)]
    mq.run(flows.add_bulk([Node(queue, first, b"p", (Node(queue, child, payload),)), *others]))
    (claimed,) = mq.run(jobs.claim_many(queue, 1)).jobs
    mq.run(jobs.complete(queue, child, claimed.token, result=result, result_ttl_ms=60_000))
    mq.run(flows.deliver(mq.run(flows.outbox(queue))[0]))
    (copy,) = {mq.run(flows.children_values(queue, parent))[child] for parent in (first, others[0].id)}
    assert (copy == result, copy.startswith(b"!")) == (is_copied, not is_copied)
    assert len(mq.handle(child).get(10)) == size - 2, "the child keeps its own result"


@pytest.mark.slow
def test_eager_mode_also_limits_the_copies_of_a_result(mq: EchoMQ) -> None:
    download, take = mq.job(name="download")(lambda: "x" * 1_000_000), mq.job(name="take")(lambda value: None)
    with mq.eager(), pytest.raises(JobFailed, match="1000002 bytes for each of 68 jobs"):
        chain(download.s(), group(take.s(previous()), *[take.s(1)] * 67)).enqueue()[0].get(10)


def test_oversized_too_deep_or_ambiguous_chain_is_rejected(mq: EchoMQ) -> None:
    step = mq.job(name="step")(lambda number=0: number)
    with pytest.raises(
        InvalidInputError, match="a group of 1,001 jobs follows another step in a chain, but at most 1,000"
    ):
        chain(step.s(), group([step.s()] * 1_001))
    with pytest.raises(InvalidInputError, match="is 101 levels deep; at most 100"):
        chain(*[step.s()] * 101)
    with pytest.raises(InvalidInputError, match="a group cannot follow a group"):
        chain(group(step.s(), step.s()), flow(step.s(), [step.s(), step.s()]))
    with pytest.raises(InvalidInputError, match="one preceding job, but there are 2"):
        chain(step.s(), group(step.s(), step.s()), step.s(previous()))
