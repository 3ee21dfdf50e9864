"""Rows of an ordered lane reach the server in order, whoever sends them and however the database sorts text.

Commits take along the rows that no worker sends.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from echomq import EchoMQ, InvalidInputError, chain, flow, previous
from echomq.errors import ServerFullError
from echomq.identity.minter import Minter, wall_clock_ms
from echomq.integrations import outbox_relay
from echomq.outbox import Outbox
from echomq.protocol.verbs import flows
from support.apps import burst, live_worker
from support.servers import wait_until

PAGE = 5


class Ledger:
    """A sender with an outbox, and an app for workers that has none, so that only the test sweeps."""

    def __init__(self, web: EchoMQ, mq: EchoMQ, engine: sa.Engine) -> None:
        self.web, self.mq, self.engine, self.ran = web, mq, engine, list[int]()
        self.outbox = Outbox(web, engine)
        self.outbox.create_tables()
        mq.job(name="book", lane="17", lane_ordered=True)(lambda number: self.ran.append(number) or number)
        mq.job(name="mail", queue="mail")(lambda: None)
        self.book, self.mail = web.remote("book", lane="17", lane_ordered=True), web.remote("mail", queue="mail")

    def commit(self, *calls: Any, crashes: bool = False) -> list[Any]:
        """Commit calls, or for each number a call of `book`."""
        with Session(self.engine) as session, session.begin():
            jobs = [self.outbox.add(session, self.book.s(each) if type(each) is int else each) for each in calls]
            if crashes:
                session.info.clear()
        return jobs

    def rows(self) -> int:
        with self.engine.connect() as db:
            return db.exec_driver_sql("select count(*) from echomq_outbox").scalar()

    def after_each_page(self, then: Any) -> None:
        delete = self.outbox._rows.delete
        self.outbox._rows.delete = lambda ids: (delete(ids), any(ids) and then())

    def drained(self) -> list[int]:
        burst(self.mq)
        return self.ran


def dictionary_order(first: str, second: str) -> int:
    one, other = ((each.lower(), each.swapcase()) for each in (first, second))
    return (one > other) - (one < other)


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.extra)])
def ledger(request, server, tmp_path, monkeypatch) -> Iterator[Ledger]:
    monkeypatch.setattr(outbox_relay, "BATCH_SIZE", PAGE)
    if request.param == "postgres":
        engine = sa.create_engine(request.getfixturevalue("postgres").url)
    else:
        engine = sa.create_engine(f"sqlite:///{tmp_path}/db", connect_args={"timeout": 60})
        sa.event.listen(engine, "connect", lambda db, _: db.create_collation("english", dictionary_order))
        sa.event.listen(engine, "connect", lambda db, _: db.execute("pragma synchronous=off"))
        with engine.begin() as db:
            db.exec_driver_sql("create table echomq_outbox (id text collate english primary key, call, added_at)")
    with EchoMQ(server.url) as web, EchoMQ(server.url) as mq:
        yield Ledger(web, mq, engine)
    engine.dispose()


def test_backlog_is_sent_oldest_first_under_an_english_collation(ledger: Ledger, monkeypatch) -> None:
    monkeypatch.setattr(outbox_relay, "_IDS_PER_SORT", 2 * PAGE, raising=False)
    ids = Minter(1, iter(range(1_790_000_400_000, 1_800_000_000_000, 25_000)).__next__)
    sent = ledger.commit(*(ledger.book.options(id=ids.mint()).s(number) for number in range(32)), crashes=True)
    assert ledger.outbox._rows.ids_after("", 99) != [job.id for job in sent]
    ledger.after_each_page(ledger.drained)
    assert (ledger.outbox.flush(), ledger.ran) == (32, list(range(32)))


def test_a_commit_first_sends_a_page_of_older_rows(ledger: Ledger) -> None:
    ledger.commit(*range(PAGE), crashes=True)
    ledger.commit(*range(PAGE, 3 * PAGE))
    assert (ledger.rows(), ledger.drained()) == (0, list(range(3 * PAGE)))


@pytest.mark.parametrize(("looked_at", "sent"), [(1_000, PAGE), (PAGE, 0)])
def test_commit_behind_a_long_backlog_leaves_only_ordered_rows_to_the_sweep(
    ledger: Ledger, looked_at, sent, monkeypatch
) -> None:
    monkeypatch.setattr(outbox_relay, "_IDS_PER_COMMIT", looked_at)
    ledger.commit(*range(PAGE + 1), crashes=True)
    ordered, unordered = ledger.commit(PAGE + 1, ledger.mail.s())
    assert (ordered.state(), unordered.state(), ledger.drained()) == ("absent", "pending", list(range(sent)))
    ledger.outbox.flush()
    assert ledger.drained() == list(range(PAGE + 2))


def test_sweep_does_not_skip_a_row_committed_while_it_runs(ledger: Ledger, monkeypatch) -> None:
    monkeypatch.setattr(outbox_relay, "_IDS_PER_SORT", PAGE, raising=False)
    late = [ledger.book.options(id=Minter(1, lambda: 1_790_000_400_000).mint()).s(PAGE), PAGE + 1]
    ledger.commit(*range(PAGE), crashes=True)
    ledger.after_each_page(lambda: (ledger.drained(), ledger.commit(*late, crashes=True), late.clear()))
    ledger.outbox.flush()
    assert ledger.ran == list(range(PAGE + 2))


@pytest.mark.leaves_unsound("a key of the wrong type makes the server reject a queue's jobs")
def test_rejected_rows_block_neither_a_sweep_nor_a_commit(ledger: Ledger, server, monkeypatch) -> None:
    monkeypatch.setattr(outbox_relay, "_IDS_PER_SORT", PAGE, raising=False)
    with server.client() as client:
        client.execute("SET", "emq:{broken}:pending", "text")
    rejected = ledger.web.remote("far", queue="broken").s()
    ledger.commit(rejected, 0, crashes=True)
    ledger.commit(1)
    assert ledger.drained() == [0, 1]
    ledger.commit(2, *[rejected] * 3 * PAGE, 3, crashes=True)
    assert ledger.outbox.flush() == 2
    ledger.commit(4)
    assert (ledger.drained(), ledger.rows()) == (list(range(5)), 3 * PAGE + 1)


def test_row_refused_by_a_full_server_blocks_later_rows_of_its_lane(ledger: Ledger, server) -> None:
    ledger.commit(0, 1, 2, crashes=True)
    send, limits = ledger.outbox._rows.send, iter([0, 1])
    with server.client() as client:

        def full_in_the_second_round_trip(*args: Any) -> None:
            client.execute("CONFIG", "SET", "maxmemory", next(limits, 0))
            try:
                send(*args)
            finally:
                client.execute("CONFIG", "SET", "maxmemory", 0)

        ledger.outbox._rows.send = full_in_the_second_round_trip
        with pytest.raises(ServerFullError):
            ledger.outbox.flush()
        assert (ledger.drained(), ledger.rows()) == ([0], 2)
        assert (ledger.outbox.flush(), ledger.drained()) == (2, [0, 1, 2])


def test_flows_stay_in_order_and_run_once_under_concurrent_sweeps(ledger: Ledger) -> None:
    ledger.commit(*(chain(ledger.book.s(n), ledger.mail.s()) if n % 3 else n for n in range(30)), crashes=True)
    with live_worker(ledger.mq), ThreadPoolExecutor() as threads:
        list(threads.map(lambda _: ledger.outbox.flush(), range(3)))
        wait_until(lambda: len(ledger.ran) >= 30)
    assert (ledger.drained(), ledger.rows()) == (list(range(30)), 0)


def test_concurrent_sweep_completes_a_cross_queue_flow_before_later_rows(ledger: Ledger, monkeypatch) -> None:
    ledger.commit(chain(ledger.book.options(result_ttl=0).s(0), ledger.mail.s()), 1, crashes=True)
    add_levels = flows._add_levels

    def stall_after_the_last_job(*args: Any) -> Any:
        monkeypatch.setattr(flows, "_add_levels", add_levels)
        ledger.outbox.flush()
        assert ledger.drained() == [0, 1]
        return add_levels(*args)

    monkeypatch.setattr(flows, "_add_levels", stall_after_the_last_job)
    assert (ledger.outbox.flush(), ledger.drained()) == (2, [0, 1])


def test_commit_without_ordered_rows_does_not_query_older_rows(ledger: Ledger, clock) -> None:
    ledger.commit(ledger.mail.s())  # the first commit looks for rows to take along
    ledger.commit(0, crashes=True)
    statements = []
    sa.event.listen(ledger.engine, "before_cursor_execute", lambda *given: statements.append(given[2].split()[0]))
    ledger.commit(ledger.mail.s())
    assert statements == ["INSERT", "SELECT", "DELETE"]


def test_commit_in_testing_mode_sends_no_older_rows(ledger: Ledger, server) -> None:
    ledger.commit(0, crashes=True)
    with ledger.web.testing(server.url):
        assert (ledger.commit(1)[0].state(), ledger.rows()) == ("pending", 1)


def test_in_eager_mode_a_commit_runs_an_ordered_flow_and_no_older_row(ledger: Ledger) -> None:
    ledger.commit(0, crashes=True)
    double = ledger.web.job(name="double", lane="17", lane_ordered=True)(lambda number: 2 * number)
    with ledger.web.eager():
        (job,) = ledger.commit(chain(double.s(3), double.s(previous())))
        assert (job.get(), ledger.rows()) == (12, 1)


@pytest.fixture
def clock(monkeypatch) -> SimpleNamespace:
    """The relay's clock, which moves only if the test sets `now`."""
    clock = SimpleNamespace(now=1_000.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(outbox_relay, "time", clock)
    return clock


def left_behind(ledger: Ledger, job: Any, count: int, age_s: int = 16) -> None:
    """Leave calls of `job` in the table, with ids of this age. `book` gets their numbers."""
    ids = Minter(1, lambda: wall_clock_ms() - age_s * 1_000)
    arguments = [(number,) if job is ledger.book else () for number in range(count)]
    ledger.commit(*(job.options(id=ids.mint()).s(*each) for each in arguments), crashes=True)


def rows_after_a_commit_at(ledger: Ledger, clock: SimpleNamespace, now: float) -> int:
    clock.now = now
    ledger.commit(ledger.mail.s())
    return ledger.rows()


def test_commits_take_old_rows_along_for_a_tenth_of_the_time(ledger: Ledger, clock, monkeypatch) -> None:
    def load_slowly(*args: Any) -> Any:
        clock.now += 0.25
        return load(*args)

    load = outbox_relay.Relay._load_left
    monkeypatch.setattr(outbox_relay.Relay, "_load_left", load_slowly)
    left_behind(ledger, ledger.mail, 2 * PAGE + 1)
    times = 1_000, 1_002.4, 1_002.5, 1_005
    assert [rows_after_a_commit_at(ledger, clock, now) for now in times] == [PAGE + 1, PAGE + 1, 1, 0]
    left_behind(ledger, ledger.mail, 1)
    assert [rows_after_a_commit_at(ledger, clock, now) for now in (1_009.9, 1_010)] == [1, 0]


def test_commits_leave_young_rows_and_get_past_those_that_stay(ledger: Ledger, clock) -> None:
    with ledger.engine.begin() as db:
        for number in range(PAGE):
            db.exec_driver_sql(f"insert into echomq_outbox values ('{number}', 'garbage', '2026-01-01')")
    left_behind(ledger, ledger.mail, 1)
    left_behind(ledger, ledger.mail, 1, age_s=-3_600)
    assert [rows_after_a_commit_at(ledger, clock, 1_000) for _ in range(3)] == [PAGE + 2, PAGE + 1, PAGE + 1]


def test_commits_take_an_ordered_backlog_along_in_order_despite_an_error(ledger: Ledger, clock, monkeypatch) -> None:
    def fail_once(*_: Any) -> None:
        monkeypatch.setattr(outbox_relay.Relay, "_send_left", send_left)
        raise ServerFullError("full", reply="OOM")

    send_left = outbox_relay.Relay._send_left
    left_behind(ledger, ledger.book, 3 * PAGE)
    ledger.commit(3 * PAGE, crashes=True)
    assert rows_after_a_commit_at(ledger, clock, 1_000) == 2 * PAGE + 1
    monkeypatch.setattr(outbox_relay.Relay, "_send_left", fail_once)
    for now, rows in ((1_000, 2 * PAGE + 1), (1_004, 2 * PAGE + 1), (1_005, PAGE + 1), (1_005, 1), (1_005, 0)):
        assert rows_after_a_commit_at(ledger, clock, now) == rows
        ledger.drained()
    assert ledger.ran == list(range(3 * PAGE + 1))


def test_commit_in_a_test_takes_nothing_along(ledger: Ledger, server) -> None:
    with ledger.web.testing(server.url):
        left_behind(ledger, ledger.mail, 1)
        ledger.commit(ledger.mail.s())
        assert ledger.rows() == 1


@pytest.fixture
def guarded(start_server, tmp_path) -> Iterator[tuple[Ledger, Any, dict[str, Any]]]:
    """A ledger whose sender has a user of its own, a client that can change that user, and the sender's login."""
    server, login = start_server(), {"password": ("web", "secret")}
    engine = sa.create_engine(f"sqlite:///{tmp_path}/db")
    with server.client() as admin, EchoMQ(server.url) as mq:
        admin.execute("ACL", "SETUSER", "web", "on", ">secret", "~*", "&*", "+@all")
        with EchoMQ(server.url, password=lambda: login["password"]) as web:
            yield Ledger(web, mq, engine), admin, login
    engine.dispose()


@pytest.mark.parametrize("as_flow", [False, True])
def test_reconnect_that_fails_on_a_setting_is_an_outage(guarded, caplog, as_flow) -> None:
    ledger, admin, login = guarded
    ledger.commit(0)
    login["password"] = None
    admin.execute("CLIENT", "KILL", "USER", "web")
    ledger.commit(chain(ledger.book.s(1), ledger.mail.s()) if as_flow else 1)
    with pytest.raises(InvalidInputError, match="the password function must return"):
        ledger.outbox.flush()
    assert "you delete it" not in caplog.text
    login["password"] = "web", "secret"
    ledger.commit(2)
    assert (ledger.drained(), ledger.rows()) == ([0, 1, 2], 0)


@pytest.mark.parametrize(("denied", "granted"), [("-@write", "+@all"), ("resetkeys", "~*")])
def test_commit_first_sends_the_refused_rows_of_its_own_lanes_only(guarded, denied, granted) -> None:
    ledger, admin, _ = guarded
    ledger.commit(0)
    admin.execute("ACL", "SETUSER", "web", denied)
    _, of_another_lane = ledger.commit(1, ledger.web.remote("mail", queue="mail", lane="18", lane_ordered=True).s())
    admin.execute("ACL", "SETUSER", "web", granted)
    ledger.commit(2)
    assert (ledger.drained(), of_another_lane.state()) == ([0, 1, 2], "absent")


def test_row_that_is_always_refused_does_not_block_its_lane(guarded) -> None:
    ledger, admin, _ = guarded
    admin.execute("ACL", "SETUSER", "web", "resetkeys", "~emq:{[^x]*", "~emq:[^{]*", "~{emq}:*")
    for call in (0, flow(ledger.mail.options(queue="x").s(), [ledger.book.s(-1)]), 1, 2):
        ledger.commit(call)
    assert (ledger.drained(), ledger.rows()) == ([0, 1, 2], 1)
