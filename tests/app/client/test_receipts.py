"""An outbox row or a forwarded callback runs once, whether it is sent twice or another job has taken its id."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from echomq import EchoMQ, Success, admin, chain, jobs, mint
from echomq.app.client import send_order, stored_call
from echomq.app.client.sending import send_batches
from echomq.app.jobs.flow_tree import as_one
from echomq.app.payload.encoding import decode
from echomq.errors import ServerError
from echomq.identity.minter import Minter, wall_clock_ms
from echomq.outbox import Outbox
from echomq.protocol.keys import keys
from echomq.protocol.verbs.audit import audit
from echomq.protocol.verbs.callbacks import Callback
from echomq.worker.execution.callback_jobs import CallbackFactory
from support.apps import burst
from support.colliding_proxy import OTHER_STATES, take_id

HOUR_MS = 3_600_000


@pytest.fixture
def ran():
    return []


@pytest.fixture
def note(mq, ran):
    return mq.job(name="note")(lambda text: ran.append(text) or text)


@pytest.fixture(params=["job", "flow", "flow across queues"])
def call(request, mq, note, queue):
    """A call or a flow that notes "it"."""
    first = mq.job(name="first", queue=f"{queue}-other" if "across" in request.param else queue)(lambda: None)
    return note.s("it") if request.param == "job" else chain(first.s(), note.s("it"))


@pytest.fixture
def client(server):
    with server.client() as client:
        yield client


@pytest.fixture
def database(mq, tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/db")
    outbox = Outbox(mq, engine)
    outbox.create_tables()
    with Session(engine) as session:
        yield SimpleNamespace(add=lambda call: outbox.add(session, call), commit=session.commit)
    engine.dispose()


def row_of(mq, call, age_ms=0):
    planned = as_one("outbox", call, mq)
    row = json.loads(stored_call.store_call(planned.job, planned.payload)[1])
    return row | {"added_ms": row["added_ms"] - age_ms}


def send(mq, row):
    """Send a row as the relay does, and return the server's answer."""
    job, payload = stored_call.load_call(json.dumps(row, separators=(",", ":")))
    batches = []
    send_batches(mq, [([job], [payload])], batches.append)
    return batches[0][2][0]


def receipts(client):
    return client.execute("KEYS", "emq:*:receipt:*")


@pytest.mark.table
@pytest.mark.parametrize("state", [None, *OTHER_STATES])
def test_row_runs_once_however_often_it_is_sent(mq, server, client, queue, call, ran, state):
    row = row_of(mq, call)
    if state:
        take_id(server, queue, row["options"]["id"], state)
    ids = {send(mq, row).id, send(mq, row).id}
    burst(mq)
    ids.add(send(mq, row).id)
    burst(mq)
    assert (ran, len(ids), row["options"]["id"] in ids) == (["it"], 1, state is None)
    (receipt,) = receipts(client)
    assert round(client.execute("TTL", receipt) / 600) == (144 if state else 1)


def test_old_row_whose_receipt_has_expired_is_not_sent_again(mq, client, call, ran):
    send(mq, row := row_of(mq, call, HOUR_MS))
    client.execute("DEL", *receipts(client))
    for _ in ("its job waits", "its job has completed"):
        send(mq, row)
        burst(mq)
    assert ran == ["it"]


def test_old_row_gets_another_id_if_a_waiting_job_has_its_id(mq, server, queue, call, ran):
    row = row_of(mq, call, HOUR_MS)
    take_id(server, queue, row["options"]["id"], "waiting")
    for _ in range(2):
        send(mq, row)
        burst(mq)
    assert ran == ["it"]


def test_row_that_an_older_version_sent_without_a_receipt_is_recognized_while_its_job_exists(mq, client, call, ran):
    send(mq, row := row_of(mq, call))
    client.execute("DEL", *receipts(client))
    send(mq, row)
    burst(mq)
    assert ran == ["it"]


def test_row_that_an_older_version_stored_is_recognized_by_its_id(mq, client, call, ran):
    row = row_of(mq, call)
    del row["envelope"]["receipt"]
    for _ in range(2):
        send(mq, row)
        burst(mq)
    assert (ran, receipts(client)) == (["it"], [])


def test_row_with_a_chosen_id_that_is_taken_stays_a_duplicate(mq, server, client, queue, note, ran):
    take_id(server, queue, chosen := mint(), "completed")
    assert send(mq, row_of(mq, note.options(id=chosen).s("it"))).id == chosen
    burst(mq)
    assert (ran, receipts(client)) == ([], [])


def test_receipt_lasts_longer_if_the_senders_clock_is_ahead(mq, client, note):
    send(mq, row_of(mq, note.s("it"), -HOUR_MS))
    assert client.execute("PTTL", *receipts(client)) > HOUR_MS


def test_refused_row_leaves_no_receipt_and_runs_later(mq, client, queue, call, ran):
    client.execute("SET", keys(queue).pending, "of the wrong type")
    row = row_of(mq, call)
    assert isinstance(send(mq, row), ServerError)
    client.execute("DEL", keys(queue).pending)
    send(mq, row)
    burst(mq)
    assert ran == ["it"]


def test_commit_gives_the_handle_the_new_id_and_logs_both(mq, server, queue, call, database, caplog):
    job = database.add(call)
    take_id(server, queue, taken := job.id, "completed")
    database.commit()
    burst(mq)
    assert job.get(0) == "it"
    assert f"job 'note' was sent as {job.id}, because another job had taken its id {taken}" in caplog.text


def test_row_whose_key_is_held_keeps_its_handle_and_logs_no_new_id(note, database, caplog):
    holder = note.options(dedup="key").enqueue("first")
    job = database.add(note.options(dedup="key").s("second"))
    database.commit()
    assert job.id != holder.id
    assert "taken" not in caplog.text


@pytest.mark.parametrize("in_flow", [False, True])
def test_row_with_a_taken_id_keeps_its_place_in_an_ordered_lane(mq, server, queue, database, ran, monkeypatch, in_flow):
    now_ms = wall_clock_ms() - 1_000
    minter, other = (Minter(5, lambda: now_ms) for _ in range(2))
    monkeypatch.setattr(stored_call, "mint", minter.mint)
    monkeypatch.setattr(send_order, "minter", minter)
    for job_id in other.mint_many(2):
        take_id(server, queue, job_id, "completed")
    book = mq.job(name="book", lane="17", lane_ordered=True)(lambda number: ran.append(number))
    database.add(chain(book.s(1), mq.job(name="last")(lambda: None).s()) if in_flow else book.s(1))
    database.add(book.s(2))
    database.commit()
    burst(mq)
    assert ran == [1, 2]


@pytest.mark.repeated
def test_row_with_a_taken_id_runs_once_on_a_cluster(cluster, queue, ran):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        note = mq.job(name="note")(lambda text: ran.append(text))
        row = row_of(mq, note.s("it"))
        note.options(id=row["options"]["id"]).enqueue("other")
        for _ in range(2):
            send(mq, row)
            burst(mq)
    assert sorted(ran) == ["it", "other"]


def test_audit_checks_receipts_and_obliterate_deletes_them(mq, client, queue, note):
    send(mq, row_of(mq, note.s("it")))
    assert mq.run(audit(queue)) == ()
    client.execute("RPUSH", wrong := receipts(client)[0].decode() + "0", "x")
    assert [breach.what for breach in mq.run(audit(queue))] == [f"wrong type: {wrong} is a list, not a string"]
    mq.queue(queue).pause()
    mq.run(admin.obliterate(queue))
    assert receipts(client) == []


# Callbacks


@pytest.fixture
def forwarded(mq, queue, ran):
    """A callback for another queue that keeps no result, in its first claim. `send()` forwards it, without settling."""

    @mq.job(name="thank", queue=f"{queue}-other", result_ttl=0)
    def thank(success: Success) -> None:
        ran.append("thanks")

    pauses = mq.job(name="first")(lambda: mq.queue(queue).pause() and None)
    pauses.options(on_success=thank.options(queue=thank.queue)).enqueue()
    burst(mq)
    mq.queue(queue).resume()
    claimed = mq.run(jobs.claim(queue, lease_ms=HOUR_MS))
    factory = CallbackFactory(mq, lambda _: 0, forwards=True)
    return SimpleNamespace(
        id=claimed.id,
        queue=thank.queue,
        send=lambda: asyncio.run(factory.forward(claimed, decode(claimed.payload))),
        release=lambda: mq.run(jobs.release(queue, claimed.id, claimed.attempts)),
    )


@pytest.mark.table
@pytest.mark.parametrize("state", [None, *OTHER_STATES])
def test_callback_without_a_result_runs_once_if_it_is_forwarded_again_after_its_end(mq, server, forwarded, ran, state):
    if state:
        take_id(server, forwarded.queue, forwarded.id, state)
    forwarded.send()
    burst(mq, queues=[forwarded.queue])
    assert ran == ["thanks"]
    forwarded.release()
    burst(mq)
    assert ran == ["thanks"]


@pytest.mark.parametrize(("state", "runs"), [("completed", []), ("waiting", ["thanks"])])
def test_later_claim_takes_only_a_result_for_a_callback_that_an_older_worker_forwarded(
    mq, server, forwarded, ran, state, runs
):
    take_id(server, forwarded.queue, forwarded.id, state)
    forwarded.release()
    burst(mq)
    assert ran == runs


@pytest.mark.parametrize(("options", "expected"), [({"minted": "1"}, [b"JOB0NgWEfAEK01"]), ({}, [])])
def test_only_a_minted_callback_gets_the_next_free_id(mq, server, client, queue, options, expected):
    for taken in ("JOB0NgWEfAEJzy", "JOB0NgWEfAEJzz", "JOB0NgWEfAEK00"):
        take_id(server, queue, taken, "completed")
    mq.run(jobs.enqueue(queue, job_id := mint(), b"first"))
    mq.run(jobs.claim(queue, lease_ms=HOUR_MS))
    mq.run(jobs.complete(queue, job_id, 1, then=Callback("JOB0NgWEfAEJzy", b"callback", options)))
    assert client.execute("ZRANGE", keys(queue).pending, 0, -1) == expected
