"""A row that a sender has left goes only to its own server, and only by a process that may delete it."""

from __future__ import annotations

import socket
import sqlite3
from contextlib import ExitStack, closing

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from echomq import EchoMQ
from echomq.integrations import outbox_relay
from echomq.integrations.outbox_destination import Destination
from echomq.outbox import Outbox
from support.apps import burst

AWAY = "unix:///nowhere/server.sock"


class Site:
    """An app on a database that others share. It has the jobs with these names."""

    def __init__(self, mq, engine, names):
        self.mq, self.engine, self.outbox, self.ran = mq, engine, Outbox(mq, engine), []
        self.outbox.create_tables()
        for name in names:
            mq.job(name=name)(lambda name=name: self.ran.append(name))

    def commit(self, *calls, crashes=False):
        with Session(self.engine) as session, session.begin():
            jobs = [self.outbox.add(session, call) for call in calls]
            if crashes:
                session.info.clear()
        return jobs

    def leave(self, name, count=1, **options):
        return self.commit(*[self.mq.remote(name, **options).s()] * count, crashes=True)

    def rows(self):
        with self.engine.connect() as db:
            return db.exec_driver_sql("select count(*) from echomq_outbox").scalar()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:

        def make(url, *names):
            engine = sa.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sa.NullPool)
            sa.event.listen(engine, "connect", lambda db, _: db.execute("pragma synchronous=off"))
            return Site(stack.enter_context(closing(EchoMQ(url, patience=0))), engine, names)

        yield make


def test_another_app_leaves_the_rows_and_says_so_once(site, server, caplog):
    site(AWAY).leave("shop.mail", 2)
    billing = site(server.url, "billing.charge")
    billing.leave("billing.charge")
    burst(billing.mq)
    assert (billing.ran, billing.outbox.flush(), billing.rows()) == (["billing.charge"], 0, 2)
    assert caplog.text.count("rows of job 'shop.mail' stay in echomq_outbox: they were added for another server") == 1


@pytest.mark.parametrize("knows", ["job", "alias", "remote", "address"])
def test_rows_reach_an_app_that_has_their_job_or_their_address(site, server, knows):
    (job,) = site(server.url if knows == "address" else AWAY).leave("mail")
    moved = site(server.url, *["mail"] * (knows == "job"))
    if knows == "alias":
        moved.mq.job(name="post", aliases=["mail"])(lambda: None)
    elif knows == "remote":
        moved.mq.remote("mail")
    assert (moved.outbox.flush(), moved.mq.handle(job.id, queue="default").state()) == (1, "pending")


def test_ordered_rows_pass_any_number_of_another_apps_rows(site, server, monkeypatch):
    monkeypatch.setattr(outbox_relay, "BATCH_SIZE", 2)
    monkeypatch.setattr(outbox_relay, "_IDS_PER_SORT", 2)
    ordered, shop, billing = {"lane": "17", "lane_ordered": True}, site(AWAY), site(server.url)
    shop.leave("shop.book", 1, **ordered)
    (job,) = billing.commit(billing.mq.remote("billing.book", **ordered).s())
    assert (job.state(), billing.rows()) == ("pending", 1)
    shop.leave("shop.book", 8, **ordered)
    billing.leave("billing.book", 3, **ordered)
    assert (billing.outbox.flush(), billing.rows()) == (3, 9)


@pytest.mark.parametrize("mode", ["testing", "eager"])
def test_tests_and_other_processes_leave_each_others_rows(site, server, mode, caplog):
    shop = site(server.url, "real", "tested")
    shop.commit(shop.mq.jobs["real"].s(), crashes=True)
    with shop.mq.testing(server.url) if mode == "testing" else shop.mq.eager():
        shop.commit(shop.mq.jobs["tested"].s(), crashes=True)
        assert shop.outbox.flush() == 1
        shop.mq.drain_blocking()
        shop.commit(shop.mq.jobs["tested"].s(), crashes=True)
    assert (shop.ran, shop.rows()) == (["tested"], 2)
    burst(shop.mq)
    assert (shop.ran, shop.rows()) == (["tested", "real"], 1)
    assert caplog.text.count("a test sends only rows that a test has added") == 2


def test_a_test_leaves_the_rows_of_earlier_releases(site, server):
    shop = site(server.url)
    shop.leave("mail")
    with shop.engine.begin() as db:
        db.exec_driver_sql("update echomq_outbox set call = json_remove(call, '$.envelope.server')")
    with shop.mq.testing(server.url):
        assert shop.outbox.flush() == 0
    assert site(server.url).outbox.flush() == 1


def test_process_that_may_not_delete_sends_only_its_own_rows(site, server):
    def deny(action, *_):
        return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_DELETE else sqlite3.SQLITE_OK

    web, ordered = site(server.url), {"lane": "17", "lane_ordered": True}
    sa.event.listen(web.engine, "connect", lambda db, _: db.set_authorizer(deny))
    left = web.leave("mail") + web.leave("book", **ordered)
    with pytest.raises(sa.exc.DatabaseError, match="not authorized"):
        web.outbox.flush()
    own = web.commit(web.mq.remote("mail").s(), web.mq.remote("book", **ordered | {"lane": "18"}).s())
    behind = web.commit(web.mq.remote("book", **ordered).s())
    assert [job.state() for job in (*left, *own, *behind)] == ["absent", "absent", "pending", "pending", "absent"]
    assert site(server.url).outbox.flush() == 5


def mark(*url, **options):
    return Destination(EchoMQ(*url, **options), None).mark()


def test_mark_of_an_address_stays_the_same_in_every_release():
    assert mark("valkey://ada:secret@jobs.example:6380/2?replicas=1") == "0e41ae1d"
    assert mark("valkey+sentinel://one.example,two.example/jobs") == "0f6f59b4"


def test_mark_tells_servers_apart_that_have_one_address_on_their_own_hosts(monkeypatch, tmp_path):
    def marks():
        return [mark(url) for url in ("valkey://jobs.example", "valkey://localhost", AWAY)] + [mark(home=tmp_path)]

    here = marks()
    monkeypatch.setattr(socket, "gethostname", lambda: "another")
    assert [one == other for one, other in zip(here, marks(), strict=True)] == [True, False, False, False]


def test_mark_of_an_embedded_server_names_its_folder_before_it_connects(monkeypatch, tmp_path):
    monkeypatch.setenv("ECHOMQ_HOME", str(tmp_path / "one"))
    destination = Destination(mq := EchoMQ(), None)
    assert destination.mark() == mark(home=tmp_path / "one") != mark(home=tmp_path / "two")
    mq.backend.connections.server.source(quiet=True)  # as a connection does
    monkeypatch.setenv("ECHOMQ_HOME", str(tmp_path / "two"))
    assert destination.mark() == mark(home=tmp_path / "one")
