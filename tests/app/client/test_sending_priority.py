"""`priority=`: among the jobs of one lane a larger one goes first, however a job comes to be pending."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import msgspec
import pytest

from echomq import Dedup, EchoMQ, InvalidInputError, audit, flow, jobs, mint
from echomq.app.errors import JobDefinitionError
from echomq.identity.id_format import unix_ms
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.flows import Node
from echomq.protocol.views import lane_view, queue_view
from support.servers import Server


@pytest.fixture
def step(mq: EchoMQ) -> Any:
    def step(tag: str = "") -> None:
        pass

    return mq.job(name="step", priority=5)(step)


@pytest.fixture(params=[None, "acme"])
def lane(request: pytest.FixtureRequest) -> str | None:
    return request.param


def claimed(mq: EchoMQ, queue: str) -> list[str]:
    assert not list(mq.run(audit.audit(queue)))
    return [job.id for job in mq.run(jobs.claim_many(queue, 1_000)).jobs]


@pytest.mark.parametrize("bad", [101, -101, 1.5, "9", True])
def test_invalid_priority_is_rejected_by_options_and_the_decorator(mq: EchoMQ, step: Any, bad: Any) -> None:
    with pytest.raises(InvalidInputError, match="priority must be"):
        step.options(priority=bad)
    with pytest.raises((InvalidInputError, JobDefinitionError), match="priority must be"):
        mq.job(name="other", priority=bad)(lambda: None)


@pytest.mark.parametrize("in_bulk", [False, True])
def test_jobs_are_claimed_by_highest_priority_then_oldest_first(
    mq: EchoMQ, queue: str, step: Any, lane: str | None, in_bulk: bool
) -> None:
    calls = [step.options(priority=each, lane=lane).s() for each in (0, -100, None, 100, 5, 0)]
    sent = mq.enqueue_many(calls) if in_bulk else [call.enqueue() for call in calls]
    assert [job.info().priority for job in sent] == [0, -100, 5, 100, 5, 0]
    order = [sent[at].id for at in (3, 2, 4, 0, 5, 1)]
    assert [job.id for job in mq.inspect.jobs(queue)] == order[::-1]
    assert mq.run(jobs.browse(queue)) == (() if lane else tuple(order[::-1]))
    assert claimed(mq, queue) == order


def test_lanes_take_turns_whatever_their_priorities(mq: EchoMQ, queue: str, step: Any) -> None:
    sent = [step.options(lane=lane, priority=n).enqueue().id for lane, n in (("a", 1), ("a", 100), ("b", -9))]
    assert claimed(mq, queue) == [sent[1], sent[2], sent[0]]


@pytest.mark.parametrize("way", ["retry", "snooze", "stall", "release", "revival"])
def test_requeued_job_keeps_its_priority(
    mq: EchoMQ, server: Server, queue: str, step: Any, lane: str | None, way: str
) -> None:
    less, more = (step.options(lane=lane, priority=each).enqueue() for each in (8, 9))
    job = mq.run(jobs.claim(queue))
    assert job is not None
    if way == "stall":
        with server.client() as raw:
            raw.execute("ZADD", f"emq:{{{queue}}}:active", 1, job.id)
        mq.run(jobs.sweep(queue, max_stalled=5))
    elif way == "release":
        mq.run(jobs.release(queue, job.id, job.token))
    elif way == "snooze":
        mq.run(jobs.delay(queue, job.id, job.token, delay_ms=0))
    else:
        mq.run(jobs.retry(queue, job.id, job.token, delay_ms=0, max_attempts=1 if way == "revival" else 9, error="no"))
    if way == "revival":
        more.retry()
    mq.run(jobs.promote(queue))
    assert claimed(mq, queue) == [more.id, less.id]


def test_dedup_replace_keeps_the_original_priority(mq: EchoMQ, queue: str, step: Any) -> None:
    less, key = step.enqueue(), Dedup("k", replace=True)
    more = step.options(priority=9, dedup=key).after(hours=1).enqueue()
    assert step.options(priority=-9, dedup=key).enqueue("new").id == more.id
    assert claimed(mq, queue) == [more.id, less.id]


def test_schedule_run_has_the_priority_of_its_schedule(mq: EchoMQ, queue: str, step: Any) -> None:
    less = step.enqueue()
    schedule = step.options(priority=9).every(hours=1, name="hourly")
    schedule.register()
    more = schedule.run_now()
    assert claimed(mq, queue) == [more.id, less.id]


@pytest.mark.parametrize("leaves", [3, 600])
def test_jobs_in_a_flow_keep_their_priority(mq: EchoMQ, queue: str, step: Any, leaves: int) -> None:
    middle = step.options(priority=2).enqueue()
    sent = flow(
        step.options(priority=7).s(), [step.options(priority=n % 2 * 4 - 1).s() for n in range(leaves)]
    ).enqueue()
    ids = [child.job.id for child in sent.children]
    assert claimed(mq, queue) == [*ids[1::2], middle.id, *ids[::2]]
    less = step.enqueue()
    mq.run(jobs.complete_many(queue, [(each, 1) for each in ids]))
    assert claimed(mq, queue) == [sent.job.id, less.id]


def test_priority_order_holds_when_a_claim_releases_a_parent(mq: EchoMQ, server: Server, queue: str, step: Any) -> None:
    less, more = (step.options(priority=each).enqueue() for each in (1, 3))
    child = Node(queue, mint(), b"p", on_death=flows.OnDeath.IGNORE, priority=9)
    parent = Node(queue, mint(), b"p", (child,), priority=2)
    mq.run(flows.add(parent))
    with server.client() as raw:  # so the child dies in the claim, and releases its parent
        raw.execute("HSET", f"emq:{{{queue}}}:job:{child.id}", "cancel", "cancelled")
    assert [job.id for job in mq.run(jobs.claim_many(queue, 3)).jobs] == [more.id, parent.id, less.id]


def test_flow_backup_keeps_priorities_in_a_backward_compatible_format() -> None:
    root = Node("a", mint(), b"p", (Node("b", mint(), b"p", priority=-3), Node("b", mint(), b"p")), priority=9)
    part = flows._packed([(root, None), *((child, root) for child in root.children)])
    assert {len(entry) for entry in msgspec.msgpack.decode(part)} == {5}
    assert flows._unpacked([part]) == [root]


def test_oldest_pending_job_is_found_behind_higher_priority_jobs(
    mq: EchoMQ, queue: str, step: Any, lane: str | None
) -> None:
    oldest = "JOB0000000001A"
    step.options(priority=1, lane=lane, id=oldest).enqueue()
    mq.enqueue_many(step.options(priority=each, lane=lane).s() for each in [100] * 60 + [-4])
    if lane:
        (seen,) = mq.run(lane_view.lanes(queue, [mq.lane(lane).id]))
        assert (seen.oldest, seen.oldest_due_ms) == (oldest, unix_ms(oldest))
    else:
        assert mq.run(queue_view.queue(queue)).oldest_pending == oldest
    assert (mq.queue(queue).info().oldest_age or timedelta()) > timedelta(days=1)


def test_audit_finds_a_pending_score_that_does_not_match_the_priority(
    mq: EchoMQ, server: Server, queue: str, step: Any
) -> None:
    job = step.enqueue()
    with server.client() as raw:
        raw.execute("ZADD", f"emq:{{{queue}}}:pending", 0, job.id)
    assert "scores 0 in pending, not -5" in str(list(mq.run(audit.audit(queue))))
    job.remove()


@pytest.mark.parametrize("mode", ["testing", "eager"])
def test_assert_enqueued_checks_the_priority(mq: EchoMQ, step: Any, mode: str) -> None:
    with getattr(mq, mode)():
        assert step.options(priority=50).enqueue("a").info().priority == 50
        step.options(priority=0).enqueue("b")
        mq.assert_enqueued(step.options(priority=50), "a")
        mq.assert_enqueued(step.options(priority=0), "b")
        with pytest.raises(AssertionError, match="its priority is 50, not 4"):
            mq.assert_enqueued(step.options(priority=4), "a")
