"""A flow's jobs keep their lanes, limits, times and keys, and a flow can stand wherever a call can."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from echomq import (
    EchoMQ,
    Failure,
    State,
    admin,
    audit,
    chain,
    chord,
    current_job,
    flow,
    flows,
    group,
    may_fail,
    mint,
    previous,
    results,
)
from echomq.app.client.flow_sending import flow_plan
from echomq.app.jobs.flow_tree import checked_tops
from echomq.errors import DisconnectedError, InvalidInputError, StateError
from echomq.protocol.keys import keys
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.flows import finish_interrupted
from support.apps import burst, envelope, nodes_of
from support.resuming import row
from support.servers import Server, wait_until


@pytest.fixture
def ran() -> list[str]:
    return []


@pytest.fixture
def say(mq: EchoMQ, ran: list[str]):
    @mq.job(name="say", max_attempts=1)
    def say(word: str, before: str | list[str | None] | None = None) -> str:
        ran.append(word)
        if word == "fail":
            raise OSError("it failed")
        return (
            word if before is None else f"{word}({before if isinstance(before, str) else ','.join(map(str, before))})"
        )

    return say


def test_parent_delay_and_expiry_start_when_its_last_child_ends(mq: EchoMQ, server: Server, say) -> None:
    last = chain(say.s("a"), say.options(expires=0.001).after(hours=1).s("b")).enqueue().job
    assert "it starts 1h after the last" in last.info().why
    with server.client() as client:
        sent_ms = client.now_ms()
        wait_until(lambda: client.now_ms() > sent_ms + 5)
    burst(mq)
    due_ms = round(last.info().due.timestamp() * 1_000)
    assert due_ms > sent_ms + 3_600_005
    assert envelope(mq, last)["expires_ms"] == due_ms + 1


def test_advancing_the_test_clock_makes_a_delayed_parent_due(mq: EchoMQ, server: Server, say, ran: list[str]) -> None:
    with mq.testing(server.url):
        later = say.options(expires=60).at(datetime.now(UTC) + timedelta(hours=2))
        chain(say.after(hours=1).s("a"), later.s("b")).enqueue()
        mq.assert_enqueued(later.s("b"))
        for expected in (["a"], ["a", "b"]):
            mq.clock.advance(hours=1)
            mq.drain_blocking()
            assert ran == expected


def test_a_lane_whose_only_job_is_a_waiting_parent_keeps_its_limit(mq: EchoMQ, queue: str, say) -> None:
    sync = mq.job(name="sync", lane="crm", lane_limit=1)(lambda: None)
    far = say.options(queue=f"{queue}-other").after(hours=1)
    last = chain(far.s("a"), sync.s()).enqueue().job
    sync.enqueue()
    burst(mq)
    assert not mq.run(audit.audit(queue, mend=True))
    assert [(lane.name, lane.limit) for lane in mq.inspect.lanes(queue)] == [("crm", 1)]
    assert last.remove()
    assert mq.inspect.lanes(queue) == []


@pytest.mark.table
@pytest.mark.parametrize("shape", ["small", "large", "across queues"])
@pytest.mark.parametrize("key", ["dedup", "throttle", "own_id", "id"])
def test_dedup_key_or_id_on_the_last_job_deduplicates_the_whole_flow(
    mq: EchoMQ, queue: str, say, ran, shape: str, key: str
) -> None:
    last = say.throttle("k", hours=1) if key == "throttle" else say.options(**{key: mint()})
    child = say.options(queue=f"{queue}-other" if shape == "across queues" else queue)
    whole = flow(last.s("last"), [child.s("child")] * (150 if shape == "large" else 2))
    first, second = whole.enqueue(), whole.enqueue()
    assert (second.job.id, second.job.duplicate, second.children) == (first.job.id, True, ())
    assert mq.enqueue_many([whole])[0].duplicate
    burst(mq)
    assert ran == ["child"] * len(first.children) + ["last"]


def test_debounce_with_a_flows_dedup_key_runs_after_the_flow_without_replacing_it(
    mq: EchoMQ, say, ran: list[str]
) -> None:
    last = chain(say.s("a"), say.options(dedup="k").after(hours=1).s("b")).enqueue().job
    follower = say.debounce("k", 0.001).enqueue("new")
    burst(mq)
    assert say.debounce("k", 0.001).enqueue("newer").id == follower.id != last.id
    assert last.promote()
    wait_until(lambda: burst(mq) or follower.state() is State.COMPLETED)
    assert ran == ["a", "b", "newer"]


@pytest.mark.parametrize("eager", [False, True])
def test_nested_chords_groups_and_chains_receive_the_previous_result(
    mq: EchoMQ, say, ran: list[str], eager: bool
) -> None:
    def after(word: str):
        return say.s(word, previous())

    with mq.eager() if eager else mq:
        inner = chord([after("b"), chain(after("c"), after("d"), after("e")), after("f")], say.s("g", results()))
        one = chain(say.s("a"), inner).enqueue()
        several = chain(say.s("h"), group(chain(after("i"), after("j")), chain(after("k"), after("l")))).enqueue()
        joined = chain(group(say.s("m"), say.s("n")), chain(say.s("o", results()), after("p"))).enqueue()
        if not eager:
            burst(mq)
        assert one.get(10) == "g(b(a),e(d(c(a))),f(a))"
        assert [each.get(10) for each in several] == ["j(i(h))", "l(k(h))"]
        assert joined.get(10) == "p(o(m,n))"
    assert sorted(ran) == list("abcdefghijklmnop")


@pytest.mark.table
@pytest.mark.parametrize("seed", range(6))
def test_randomly_nested_flow_runs_each_job_once_in_dependency_order(
    mq: EchoMQ, queue: str, say, ran, seed: int
) -> None:
    rng, order = random.Random(seed), list[tuple[set[str], set[str]]]()

    def call():
        word = mint()
        where = {"queue": rng.choice([queue, f"{queue}-other"]), "lane": rng.choice([None, "a", "b"])}
        return say.options(**where).s(word), {word}

    def part(depth: int):
        if depth == 0 or rng.random() < 0.2:
            return call()
        (first, early), (second, late) = part(depth - 1), part(depth - 1)
        if rng.random() < 0.5:
            order.append((early, late))
            return chain(first, second), early | late
        last, word = call()
        order.append((early | late, word))
        return chord([first, second], last), early | late | word

    whole, words = part(4)
    last = chain(whole).enqueue().job
    wait_until(lambda: burst(mq) or last.state() is State.COMPLETED)
    assert sorted(ran) == sorted(words)
    assert all(max(map(ran.index, early)) < min(map(ran.index, late)) for early, late in order)


def test_interrupted_flow_keeps_its_options_when_a_worker_finishes_adding_it(
    mq: EchoMQ, queue: str, server: Server, say
) -> None:
    far = say.options(queue=f"{queue}-other", lane="acme", priority=3)
    inner = chord(
        [say.s("b", previous()), chain(far.s("c", previous()), say.s("d", previous()))], say.s("e", results())
    )
    (root,) = nodes_of(chain(far.after(hours=1).s("a"), inner))
    plan, answer = flows.add(root), None
    while mq.handle(root.id, queue=queue).state() is State.ABSENT:
        answer = mq.run(plan.send(answer))
    with server.client() as raw:
        (digest,) = raw.execute("ZRANGE", keys(queue).flow_backups, 0, -1)
        raw.execute("ZADD", keys(queue).flow_backups, 0, digest)
    mq.run(finish_interrupted(queue))
    first = mq.handle(root.children[0].children[0].id, queue=f"{queue}-other")
    assert (first.state(), first.info().lane, first.info().priority) == (State.SCHEDULED, "acme", 3)
    first.promote()
    last = mq.handle(root.id, queue=queue)
    wait_until(lambda: burst(mq) or last.state() is State.COMPLETED)
    assert last.get(10) == "e(b(a),d(c(a)))"


def test_drain_of_scheduled_jobs_also_removes_the_parents_it_releases(mq: EchoMQ, queue: str, say) -> None:
    last = flow(say.after(hours=1).s("b"), [may_fail(say.s("a"))]).enqueue().job
    assert (mq.run(admin.drain(queue, scheduled=True)), last.state()) == (2, State.ABSENT)


def test_flow_with_an_explicit_id_is_fully_added_after_a_lost_reply(mq: EchoMQ, queue: str, say, ran) -> None:
    whole = chain(say.options(queue=f"{queue}-other").s("a"), say.options(id=mint()).s("b"))
    plan, answer = flow_plan(mq.backend, checked_tops([whole]), mint()), None
    last = mq.handle(whole.parent.options.id, queue=queue)
    while last.state() is State.ABSENT:
        answer = mq.run(plan.send(answer))

    def rest():
        step = partial(plan.throw, DisconnectedError("flow add: no reply", sent=True))
        try:
            while True:
                try:
                    step = partial(plan.send, (yield step()))
                except StateError as error:
                    step = partial(plan.throw, error)
        except StopIteration as end:
            return end.value

    assert mq.run(rest())[1].verdict is Admission.ADMITTED
    wait_until(lambda: burst(mq) or last.state() is State.COMPLETED)
    assert ran == ["a", "b"]


def test_empty_group_or_chord_is_allowed_only_at_the_start_of_a_chain(mq: EchoMQ, say) -> None:
    total = say.s("total", results())
    sent = [chord([], total).enqueue(), chain(group(), total).enqueue(), chain(say.s("one")).enqueue()]
    nested = chain(chord([], total), say.s("then", previous())).enqueue()
    assert group([]).enqueue() == []
    burst(mq)
    assert [each.get(10) for each in (*sent, nested)] == ["total()", "total()", "one", "then(total())"]
    for empty in (group(), chord([], total)):
        with pytest.raises(InvalidInputError, match="an empty group or chord can only be the first step of a chain"):
            chain(say.s("a"), empty)


def test_gathered_flows_match_results_after_reordering_and_a_manual_retry(mq: EchoMQ, say, ran) -> None:
    words, broken = ["a", "b", "c"], [True]

    @mq.job(name="flaky", max_attempts=1)
    def flaky(word: str) -> str:
        if word == "b" and broken:
            raise OSError("it failed")
        return word

    @mq.job(name="book")
    def book() -> dict[str, str]:
        words.reverse()
        calls = [chain(flaky.s(word), say.s("page", previous())) for word in words]
        return dict(zip(words, current_job().gather("pages", calls), strict=True))

    job = book.enqueue()
    burst(mq)
    assert job.state() is State.DEAD
    broken.clear()
    assert job.retry()
    burst(mq)
    assert job.get(10) == {word: f"page({word})" for word in "abc"}
    assert ran == ["page"] * 3


async def test_failed_child_in_eager_mode_kills_the_parent_unless_may_fail(mq: EchoMQ, say, ran: list[str]) -> None:
    heard = list[str]()

    @mq.job(name="alert")
    def alert(failure: Failure) -> None:
        heard.append(failure.error)

    async with mq.eager():
        sent = await chain(say.s("fail"), say.options(on_dead=alert).s("never")).aenqueue()
        assert (await sent.job.astate(), ran) == (State.DEAD, ["fail"])
        assert heard[0].startswith(f"child {sent.children[0].job.id} failed: OSError")
    async with mq.eager(raise_errors=True):
        spared = await chord([may_fail(say.s("fail")), say.s("a")], say.s("b", results())).aenqueue()
        assert await spared.result(0) == "b(None,a)"
        with pytest.raises(OSError, match="it failed"):
            await chain(say.s("fail"), say.s("never")).aenqueue()


def test_a_parent_that_is_sent_again_keeps_its_lane_but_not_its_delay(mq: EchoMQ, say) -> None:
    last = mq.job(name="last", lane="crm", lane_limit=2, keep_info=True)(lambda: None)
    job = chain(say.s("a"), last.after(hours=1).s()).enqueue().job
    burst(mq)
    job.promote()
    burst(mq)
    copy = job.send_again()
    assert (copy.state(), copy.info().lane, "in" in row(copy)) == (State.PENDING, "crm", False)
