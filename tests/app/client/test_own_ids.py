"""When a job gives up its own id: after a cancel, its expiry or `replace`, but not to another function's send."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import UTC, datetime

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from echomq import Discard, EchoMQ, JobCancelled, Snooze, State, chain, current_job, jobs, mint
from echomq.errors import EchoMQError, InvalidInputError, NoResultError, ServerError, StateError
from echomq.outbox import Outbox
from echomq.protocol.keys import keys
from echomq.protocol.verbs import flows
from support.apps import burst
from support.ways_to_send import WAYS

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


@pytest.fixture
def ran():
    return []


@pytest.fixture
def remind(mq, ran):
    @mq.job(name="remind")
    def remind(word: str = "", dies: bool = False) -> None:
        if dies:
            raise Discard("no address")
        ran.extend(word.split())

    return remind


@pytest.fixture
def booked(remind):
    return remind.options(own_id="booking-17")


@pytest.mark.parametrize("way", WAYS)
def test_cancelled_job_gives_up_its_own_id_and_cannot_be_retried(mq, remind, booked, ran, way):
    old = booked.enqueue("old")
    assert WAYS[way](mq, booked.s("duplicate"), remind.s()).id == old.id
    old.cancel()
    new = WAYS[way](mq, booked.s("new"), remind.s())
    assert (new.duplicate, mq.find("booking-17").id) == (False, new.id)
    burst(mq)
    with pytest.raises(StateError, match=f"{new.id} has taken its own id"):
        old.retry()
    old.remove()
    assert (ran, mq.find("booking-17").id) == (["new"], new.id)


def test_cancelled_job_can_be_retried_while_no_job_has_taken_its_own_id(mq, booked, ran):
    old = booked.enqueue("old")
    old.cancel()
    assert (old.retry(), booked.enqueue("duplicate").id) == (True, old.id)
    burst(mq)
    assert ran == ["old"]


@pytest.mark.parametrize("is_dead", [False, True])
def test_expired_job_gives_up_its_own_id(mq, booked, ran, is_dead):
    old = booked.options(expires=1).at(LONG_AGO).enqueue("old")
    if is_dead:
        burst(mq)
    assert not booked.enqueue("new").duplicate
    burst(mq)
    assert (ran, old.info().error[:9]) == (["new"], "expired: ")


def test_expired_job_that_has_lost_its_own_id_is_not_revived_by_rescheduling(mq, booked, ran):
    old = booked.options(expires=1).at(LONG_AGO).enqueue("old")
    booked.enqueue("new")
    assert old.reschedule(datetime.now(UTC))
    burst(mq)
    assert (ran, old.state()) == (["new"], State.DEAD)


def test_running_job_gives_up_its_own_id_once_it_is_asked_to_stop(mq, queue, booked):
    old = booked.enqueue()
    mq.run(jobs.claim(queue))
    assert booked.enqueue().duplicate
    old.cancel()
    assert not booked.enqueue().duplicate


@pytest.mark.parametrize("eager", [False, True])
def test_failed_job_keeps_its_own_id_until_it_is_cancelled(mq, booked, eager):
    with mq.eager() if eager else nullcontext():
        failed = booked.enqueue(dies=True)
        mq.drain_blocking() if eager else burst(mq)
        assert booked.enqueue().id == failed.id
        failed.cancel("booked anew")
        with pytest.raises(JobCancelled, match="booked anew, after discarded: no address"):
            failed.get(0)
        assert not booked.enqueue().duplicate


@pytest.mark.parametrize("cancelled", ["first", "all"])
def test_no_job_of_a_replaced_flow_can_be_retried(mq, remind, booked, ran, cancelled):
    old = chain(remind.s("first"), remind.s("second"), booked.s("third")).enqueue()
    (second,) = old.children
    (first,) = second.children
    for part in [first] if cancelled == "first" else [old, second, first]:
        part.job.cancel()
    assert not booked.enqueue("new").duplicate
    for part in (first, second, old):
        with pytest.raises(StateError, match="has taken its own id"):
            part.job.retry()
    mq.inspect.jobs(state="dead", error="cancelled").retry()
    burst(mq)
    assert ran == ["new"]


def test_repeated_send_of_a_cancelled_job_under_its_minted_id_adds_nothing(booked):
    call = booked.options(id=mint()).s()
    call.enqueue().cancel()
    assert call.enqueue().duplicate


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("holder", ["waiting", "completed", "eager"])
def test_send_under_the_own_id_of_another_functions_job_raises(mq, remind, booked, way, holder):
    invoice = mq.job(name="invoice")(lambda: None)
    with mq.eager() if holder == "eager" else nullcontext():
        job = booked.enqueue()
        if holder == "completed":
            burst(mq)
        with pytest.raises(EchoMQError, match=f"own_id 'booking-17' belongs to {job.id}, a job of 'remind'"):
            WAYS[way](mq, invoice.options(own_id="booking-17").s(), remind.s())


def test_another_function_can_take_the_own_id_of_a_cancelled_job(mq, booked):
    invoice = mq.job(name="invoice")(lambda: None).options(own_id="booking-17")
    booked.enqueue().cancel()
    invoice.enqueue()
    with pytest.raises(InvalidInputError, match="a job of 'invoice'"):
        booked.enqueue()


@pytest.mark.parametrize("name", ["notify", "src.remind"])
def test_alias_or_src_in_front_is_the_same_function(server, queue, booked, name):
    with EchoMQ(server.url, default_queue=queue) as renamed:
        notify = renamed.job(name=name, aliases=["remind"] if name == "notify" else [])(lambda: None)
        assert booked.enqueue().id == notify.options(own_id="booking-17").enqueue().id


# With `replace`

ALONE = [way for way in WAYS if "flow" not in way]
REPLACED = {
    "pending": lambda booked: booked.enqueue("old"),
    "delayed": lambda booked: booked.after(hours=1).enqueue("old"),
    "in a lane": lambda booked: booked.options(lane="ada").enqueue("old"),
    "a flow's last job": lambda booked: chain(booked.job.s(), booked.s("old")).enqueue().job,
}


@pytest.mark.parametrize("way", ALONE)
@pytest.mark.parametrize("holder", REPLACED)
def test_replace_cancels_a_waiting_job(mq, remind, booked, ran, way, holder):
    old = REPLACED[holder](booked)
    new = WAYS[way](mq, booked.options(replace=True, lane="ada").s("new"), remind.s())
    assert (new.duplicate, mq.find("booking-17").id) == (False, new.id)
    burst(mq)
    assert (ran, old.info().error) == (["new"], f"cancelled: replaced by {new.id}")
    with pytest.raises(StateError, match=f"{new.id} has taken its own id"):
        old.retry()


@pytest.mark.parametrize("eager", [False, True])
@pytest.mark.parametrize("dies", [False, True])
def test_replace_leaves_a_job_that_has_ended_as_it_is(mq, booked, ran, dies, eager):
    with mq.eager() if eager else nullcontext():
        old = booked.enqueue(dies=dies)
        mq.drain_blocking() if eager else burst(mq)
        before = old.info()
        new = booked.options(replace=True).enqueue("new")
        mq.drain_blocking() if eager else burst(mq)
        assert (ran, mq.find("booking-17").id) == (["new"], new.id)
        assert (old.state(), old.info().error) == (before.state, before.error)
    if dies and not eager:
        with pytest.raises(StateError, match=f"{new.id} has taken its own id"):
            old.retry()


def test_replace_asks_a_running_job_to_stop(mq, queue, booked):
    old = booked.enqueue()
    claimed = mq.run(jobs.claim(queue))
    new = booked.options(replace=True).enqueue()
    assert (
        mq.connection().execute("HGET", keys(queue).job(old.id), "cancel")
        == b"cancelled: replaced by " + new.id.encode()
    )
    mq.run(jobs.complete(queue, old.id, claimed.token))
    assert (mq.find("booking-17").id, new.state()) == (new.id, State.PENDING)


def test_replace_cancels_a_job_that_waits_to_resume(mq):
    nap = mq.job(name="nap")(lambda: current_job().sleep("night", 3_600)).options(own_id="nap", replace=True)
    old = nap.enqueue()
    burst(mq)
    assert old.state() is State.SCHEDULED
    new = nap.enqueue()
    assert (old.info().error, new.state()) == (f"cancelled: replaced by {new.id}", State.PENDING)


def test_replace_cancels_a_snoozed_job_in_eager_mode(mq):
    @mq.job
    def poll() -> None:
        raise Snooze(60)

    with mq.eager():
        old, new = (poll.options(own_id="poll", replace=True).enqueue() for _ in range(2))
        assert (old.info().error, new.state()) == (f"cancelled: replaced by {new.id}", State.SCHEDULED)


def test_replace_keeps_the_rule_and_the_order_of_a_lane(mq, ran):
    book = mq.job(name="book", lane="ada", lane_ordered=True)(lambda word: ran.append(word))
    moved = book.options(own_id="booking-17", replace=True)
    moved.enqueue("old"), moved.enqueue("older"), book.enqueue("other"), moved.enqueue("new")
    assert [lane.limit for lane in mq.inspect.lanes(mq.default_queue)] == [1]
    burst(mq)
    assert ran == ["other", "new"]


def test_racing_replaces_are_all_accepted_and_leave_one_job(mq, booked, ran):
    with ThreadPoolExecutor(4) as threads:
        sent = list(threads.map(booked.options(replace=True).enqueue, map(str, range(100))))
    burst(mq)
    assert ([job.duplicate for job in sent], len(ran)) == ([False] * 100, 1)


def test_last_replace_of_a_bulk_send_wins(mq, booked, ran):
    mq.enqueue_many(booked.options(replace=True).s(word) for word in "abc")
    burst(mq)
    assert ran == ["c"]


def test_repeated_replace_under_a_minted_id_is_a_duplicate(booked):
    call = booked.options(id=mint(), replace=True).s()
    first = call.enqueue()
    assert (call.enqueue().duplicate, first.state()) == (True, State.PENDING)


@pytest.mark.parametrize("eager", [False, True])
def test_replace_takes_the_id_from_an_alias_but_not_from_another_function(mq, booked, eager):
    invoice = mq.job(name="invoice")(lambda: None)
    notify = mq.job(name="notify", aliases=["alert"])(lambda: None)
    with mq.eager() if eager else nullcontext():
        old = booked.enqueue()
        with pytest.raises(InvalidInputError, match="a job of 'remind'"):
            invoice.options(own_id="booking-17", replace=True).enqueue()
        assert (mq.find("booking-17").id, old.state()) == (old.id, State.COMPLETED if eager else State.PENDING)
        mq.remote("alert", queue=mq.default_queue).options(own_id="renamed").enqueue()
        assert not notify.options(own_id="renamed", replace=True).enqueue().duplicate


def test_replace_under_an_old_name_never_passes_as_a_duplicate(mq):
    mq.job(name="notify", aliases=["alert"])(lambda: None).options(own_id="renamed").enqueue()
    with pytest.raises(InvalidInputError, match="a job of 'notify'"):
        mq.remote("alert", queue=mq.default_queue).options(own_id="renamed", replace=True).enqueue()


@pytest.mark.leaves_unsound("a lane's key has the wrong type")
def test_replace_that_fails_cancels_nothing(mq, queue, booked):
    old = booked.enqueue()
    mq.connection().execute("SET", keys(queue).lane(mq.lane("ada").id), "text")
    with pytest.raises(ServerError, match="WRONGTYPE"):
        booked.options(replace=True, lane="ada").enqueue()
    assert (mq.find("booking-17").id, old.state()) == (old.id, State.PENDING)


def test_replace_may_come_before_the_own_id_but_needs_one(mq, remind, booked):
    old, replacing = booked.enqueue(), remind.options(replace=True)
    for send in (replacing.enqueue, replacing.s, replacing.options(dedup="key").enqueue):
        with pytest.raises(InvalidInputError, match="replace=True needs own_id"):
            send()
    assert replacing.options(own_id="booking-17", replace=False).enqueue().id == old.id
    assert not replacing.options(own_id="booking-17").enqueue().duplicate
    chain(remind.options(replace=False).s(), remind.s()).enqueue()


@pytest.mark.parametrize("eager", [False, True])
def test_assertion_compares_replace(mq, server, remind, eager):
    with mq.eager() if eager else mq.testing(server.url):
        remind.options(own_id="moved", replace=True).enqueue(), remind.options(own_id="kept").enqueue()
        mq.assert_enqueued(remind.options(own_id="moved", replace=True).s())
        mq.assert_not_enqueued(remind.options(own_id="kept", replace=True).s())


# Through the outbox


@pytest.fixture
def outbox(mq, tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path / 'db'}")
    outbox = Outbox(mq, engine)
    outbox.create_tables()
    yield outbox, engine
    engine.dispose()


def committed(outbox, engine, call):
    """Send a call through the outbox, and return its row."""
    with Session(engine) as session, session.begin():
        outbox.add(session, call)
        session.flush()
        return dict(session.execute(text("select * from echomq_outbox")).mappings().one())


@pytest.mark.parametrize("option", ["own_id", "dedup"])
@pytest.mark.parametrize("shape", ["job", "duplicate", "duplicate flow"])
def test_outbox_row_that_is_sent_again_revives_nothing(mq, queue, remind, outbox, ran, option, shape):
    call = remind.options(**{option: "booking-17"}).s("old")
    holder = None if shape == "job" else call.enqueue()
    row = committed(*outbox, chain(remind.s("child"), call) if shape == "duplicate flow" else call)
    (holder or mq.handle(row["id"])).cancel()
    with outbox[1].begin() as connection:
        connection.execute(text("insert into echomq_outbox values (:id, :call, :added_at)"), row)
    assert outbox[0].flush() == 1
    burst(mq)
    assert ran == []
    (receipt,) = mq.connection().execute("KEYS", keys(queue).base + "receipt:*")
    assert (mq.connection().execute("TTL", receipt) > 3_600) == (option == "own_id" and shape != "job")


SHAPES = {
    "job": lambda call, other: call,
    "flow": lambda call, other: chain(other.s(), call),
    "flow across queues": lambda call, other: chain(other.options(queue=f"{other.queue}-other").s(), call),
    "large flow": lambda call, other: chain(other.s(" " * flows._BYTES_PER_CALL), call),
}


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("has_given_id", [False, True])
def test_outbox_frees_an_own_id_with_its_result_but_remembers_the_row(
    mq, queue, remind, booked, outbox, ran, shape, has_given_id
):
    call = booked.options(result_ttl=0, id=mint() if has_given_id else None).s("first")
    row = committed(*outbox, SHAPES[shape](call, remind))
    burst(mq)
    assert (ran, mq.find("booking-17")) == (["first"], None)
    with outbox[1].begin() as connection:
        connection.execute(text("insert into echomq_outbox values (:id, :call, :added_at)"), row)
    assert outbox[0].flush() == 1
    committed(*outbox, booked.s("second"))
    burst(mq)
    assert ran == ["first", "second"]
    receipts = mq.connection().execute("KEYS", keys(queue).base + "receipt:*")
    assert [3_000 < mq.connection().execute("TTL", receipt) <= 3_600 for receipt in receipts] == [True, True]


@pytest.mark.parametrize("first", ["cancelled", "completed"])
def test_outbox_row_with_a_given_id_is_a_duplicate_of_any_job_with_that_id(mq, remind, booked, outbox, ran, first):
    job = remind.options(id=mint()).enqueue()
    job.cancel() if first == "cancelled" else burst(mq)
    with Session(outbox[1]) as session, session.begin():
        again = outbox[0].add(session, booked.options(id=job.id).s("again"))
    burst(mq)
    assert (again.id, ran) == (job.id, [])


def test_new_row_under_the_given_id_of_a_dropped_duplicate_is_sent(mq, booked, outbox, ran):
    holder, given = booked.enqueue("holder"), booked.options(id=mint())
    committed(*outbox, given.s("duplicate"))
    holder.cancel()
    committed(*outbox, given.s("new"))
    burst(mq)
    assert ran == ["new"]


def test_handle_from_the_outbox_knows_whether_a_result_is_kept(mq, remind, booked, outbox):
    with Session(outbox[1]) as session, session.begin():
        kept, dropped = (outbox[0].add(session, job.options(result_ttl=0).s()) for job in (remind, booked))
        outbox[0].add(session, chain(remind.options(result_ttl=0).s(), booked.options(own_id="flow").s()))
        flow_row = session.scalar(text("select call from echomq_outbox order by id desc"))
    assert '"result_ttl_ms":3600000' not in flow_row  # a child has no stored id, so its result would prove nothing
    with pytest.raises(NoResultError, match="result_ttl"):
        dropped.get(0)
    burst(mq)
    assert kept.get(0) is None


def test_outbox_row_with_another_functions_own_id_stays_until_the_id_is_free(mq, booked, outbox, ran, caplog):
    holder = mq.job(name="invoice")(lambda: None).options(own_id="booking-17").enqueue()
    committed(*outbox, booked.s("kept"))
    assert (outbox[0].flush(), "a job of 'invoice'" in caplog.text) == (0, True)
    holder.cancel()
    assert outbox[0].flush() == 1
    burst(mq)
    assert ran == ["kept"]


@pytest.mark.leaves_unsound("two jobs are each other's parents")
@pytest.mark.deadline(30)
def test_retry_ends_although_corrupt_links_make_a_cycle(mq, queue, remind):
    first, second = remind.enqueue(), remind.enqueue()
    first.cancel(), second.cancel()
    for job, parent in ((first, second), (second, first)):
        mq.connection().execute("HSET", keys(queue).job(job.id), "parent", parent.id)
    assert first.retry()
