"""`job.reschedule()` moves a delayed or retrying job with its expiry, and leaves every other job as it is."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

from echomq import (
    Dedup,
    EchoMQ,
    Hours,
    InvalidInputError,
    Job,
    Signal,
    Snooze,
    State,
    Worker,
    current_job,
    flow,
    jobs,
    mint,
)
from echomq.protocol.keys import keys
from echomq.protocol.verbs.lapses import end_delay
from echomq.protocol.views import handle_view
from support.servers import Server

HOUR = timedelta(hours=1)
NOON = datetime(2040, 1, 1, 12, tzinfo=UTC)


def work(mq: EchoMQ) -> None:
    Worker(mq, burst=True).run()


def expiry_of(job: Job[Any]) -> datetime:
    payload = job.mq.run(handle_view.payload(job.queue, job.id))
    return datetime.fromtimestamp(json.loads(payload)["expires_ms"] / 1_000, UTC)


def stored(server: Server, job: Job[Any]) -> object:
    with server.client() as raw:
        names = keys(job.queue)
        return raw.execute("HGETALL", names.job(job.id)), raw.execute("ZSCORE", names.schedule, job.id)


def test_later_time_postpones_the_expiry_and_earlier_time_leaves_it(mq: EchoMQ) -> None:
    job = mq.job(name="remind", expires=HOUR)(lambda: None).at(NOON).enqueue()
    sizes = set()
    for due, expiry in ((NOON + 5 * HOUR, NOON + 6 * HOUR), (NOON - HOUR, NOON + 6 * HOUR), (NOON, NOON + 7 * HOUR)):
        assert job.reschedule(due) is True
        assert (job.info().due, expiry_of(job)) == (due, expiry)
        sizes.add(len(mq.run(handle_view.payload(job.queue, job.id))))
    assert len(sizes) == 1


async def test_idle_worker_starts_a_job_that_is_moved_to_the_past_and_the_job_knows_its_new_time(
    mq: EchoMQ, working: Any
) -> None:
    @mq.job(name="remind", lane="acme")
    async def remind() -> datetime | None:
        return current_job().due

    job = await remind.options(own_id="booking").at(NOON).aenqueue()
    async with working():
        await (await remind.aenqueue()).result(30)
        before = datetime.now(UTC) - timedelta(seconds=1)
        assert await mq.handle(job.id).areschedule(datetime(1960, 1, 1, tzinfo=UTC))
        assert before < await job.result(30) <= datetime.now(UTC)
    assert await job.areschedule(HOUR) is False


@pytest.mark.table
@pytest.mark.parametrize("kind", ["retrying", "snoozed"])
def test_moved_job_keeps_its_steps_and_runs_at_the_new_time(mq: EchoMQ, server: Server, kind: str) -> None:
    runs, steps = [], []

    @mq.job(name="charge", max_attempts=2, backoff=HOUR)
    def charge() -> None:
        current_job().step("reserve", lambda: steps.append(1))
        runs.append(1)
        if len(runs) == 1:
            raise OSError("down") if kind == "retrying" else Snooze(HOUR)

    with mq.testing(server.url):
        job = charge.enqueue()
        mq.drain_blocking()
        assert job.reschedule(3 * HOUR)
        for expected in (1, 2):
            mq.clock.advance(2 * HOUR)
            mq.drain_blocking()
            assert (len(runs), len(steps)) == (expected, 1)


def test_job_that_is_not_delayed_or_retrying_is_not_changed(mq: EchoMQ, server: Server, queue: str) -> None:
    @mq.job(name="plain")
    def plain() -> None: ...

    @mq.job(name="ordered", lane="acme", lane_ordered=True, backoff=HOUR)
    def ordered() -> None:
        raise OSError("down")

    @mq.job(name="waits")
    def waits(kind: str) -> None:
        if kind == "sleep":
            current_job().sleep("nap", hours=1)
        elif kind == "signal":
            current_job().receive(Signal("paid", bool), timeout=HOUR)
        else:
            current_job().gather("all", [plain.after(HOUR).s()])

    others = [plain.enqueue(), ordered.enqueue(), *map(waits.enqueue, ("sleep", "signal", "gather"))]
    work(mq)
    keyed = plain.options(dedup=Dedup("key", replace=True))
    others.append(keyed.enqueue())
    assert mq.run(jobs.claim(queue)).id == others[-1].id
    others += [keyed.enqueue(), plain.enqueue(), flow(plain.s(), [plain.s()]).enqueue().job]
    others.append(plain.after(HOUR).enqueue())
    others[-1].cancel()
    states = "completed pending scheduled scheduled scheduled active scheduled pending awaiting_children dead"
    assert [job.state().value for job in others] == states.split()
    for job in (*others, mq.handle(mint())):
        before = stored(server, job)
        assert (job.reschedule(5 * HOUR), stored(server, job)) == (False, before)


def test_moved_jobs_keep_their_keys_and_their_parents(mq: EchoMQ, server: Server) -> None:
    ran = []
    note = mq.job(name="note")(lambda text: ran.append(text))
    with mq.testing(server.url):
        keyed, debounced = note.options(dedup="a").after(HOUR), note.debounce("b", HOUR, max_wait=HOUR)
        (child,) = flow(note.s("parent"), [note.after(HOUR).s("child")]).enqueue().children
        for job in (keyed.enqueue("keyed"), debounced.enqueue("debounced"), child.job):
            assert job.reschedule(3 * HOUR)
        mq.clock.advance(2 * HOUR)
        mq.drain_blocking()
        assert (ran, keyed.enqueue("again").duplicate) == ([], True)
        mq.clock.advance(2 * HOUR)
        mq.drain_blocking()
    assert sorted(ran) == ["child", "debounced", "keyed", "parent"]


def test_follower_that_was_sent_before_the_move_does_not_undo_it(mq: EchoMQ, queue: str) -> None:
    keyed = mq.job(name="sync")(lambda text: None).options(dedup=Dedup("key", replace=True))
    job = keyed.enqueue("old")
    claimed = mq.run(jobs.claim(queue))
    follower = keyed.enqueue("new")
    mq.run(jobs.delay(queue, job.id, claimed.attempts, delay_ms=60_000))
    assert job.reschedule(NOON)
    follower.promote()
    mq.run(jobs.promote(queue))
    assert (job.info().due, job.info().args) == (NOON, ("new",))


def test_worker_that_delayed_a_stalled_job_does_not_undo_the_move(mq: EchoMQ, server: Server, queue: str) -> None:
    job = mq.job(name="crash")(lambda: None).enqueue()
    claimed = mq.run(jobs.claim(queue))
    with server.client() as raw:
        raw.execute("HSET", keys(queue).job(job.id), "stalled", 1)
    mq.run(jobs.delay(queue, job.id, claimed.attempts, delay_ms=60_000))
    assert job.reschedule(NOON)
    mq.run(end_delay(queue, claimed))
    assert (job.state(), job.info().due) == (State.SCHEDULED, NOON)


def test_move_does_not_open_a_jobs_hours(mq: EchoMQ) -> None:
    opens = datetime.now(UTC) + 6 * HOUR
    hours = Hours(f"{opens:%H}:00-{opens:%H}:30", tz="UTC")
    job = mq.job(name="night", during=hours)(lambda: None).enqueue()
    work(mq)
    assert "hours" in job.info().why
    assert job.reschedule(HOUR)
    assert "hours" not in job.info().why
    assert job.reschedule(timedelta(0))
    work(mq)
    assert abs(job.info().due - hours.next_open()) < timedelta(seconds=1)


@pytest.mark.parametrize(
    "payload", [b"", b"\xff}", b'{"id":1,"at_ms":5}', b'{"v":1,"job":"a","args":[],"slot_ms":5}', b'{"v":1,"job":"a","']
)
def test_payload_that_is_no_envelope_or_has_a_slot_is_not_changed(mq: EchoMQ, queue: str, payload: bytes) -> None:
    mq.run(jobs.enqueue_in(queue, job_id := mint(), payload, delay_ms=60_000))
    assert mq.handle(job_id).reschedule(datetime.max.replace(tzinfo=UTC))
    assert mq.run(handle_view.payload(queue, job_id)) == payload


@pytest.mark.parametrize(
    ("when", "message"),
    [
        (NOON.replace(tzinfo=None), "is naive"),
        (date(2040, 1, 1), "add a time and a time zone"),
        ("tomorrow", "fromisoformat"),
        (60, "an aware datetime or a timedelta, not int"),
        (None, "not NoneType"),
        (timedelta.max, "the maximum is"),
    ],
)
def test_invalid_time_is_refused(mq: EchoMQ, when: Any, message: str) -> None:
    job = mq.job(name="remind")(lambda: None).at(NOON).enqueue()
    with pytest.raises(InvalidInputError, match=f"^reschedule .*{message}"):
        job.reschedule(when)
    assert job.info().due == NOON


@pytest.mark.slow
def test_jobs_are_moved_on_a_cluster_with_replicas(cluster: Any, queue: str) -> None:
    with EchoMQ(cluster.url, default_queue=queue, queues=[f"{queue}-{n}" for n in range(5)], replicas=1) as mq:
        remind = mq.job(name="remind", lane="acme")(lambda: None)
        sent = [remind.options(queue=f"{queue}-{n}").at(NOON).enqueue() for n in range(5)]
        assert all(mq.handle(job.id).reschedule(-HOUR) for job in sent)
        work(mq)
        assert {job.state() for job in sent} == {State.COMPLETED}
