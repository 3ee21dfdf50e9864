"""A job is sent if and only if its transaction commits, and `once` is true for one committed transaction."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from echomq import EchoMQ, InvalidInputError, Job, State, Worker, chain, group, mint, previous
from echomq.errors import WireError
from echomq.integrations.outbox_relay import BATCH_SIZE
from echomq.outbox import Outbox, metadata
from echomq.wire import in_sync, replication
from echomq.worker.lifecycle import periodic_tasks
from support.apps import ahead, burst
from support.deployments.cluster import ClusterServers
from support.postgres import NOTE_SYNCS, Database, Postgres
from support.proxy import Proxy
from support.replica_scenes import frozen, wait_for_offsets
from support.servers import Server, wait_until
from support.subprocesses import python

ONE_CONNECTION = {"pool_size": 1, "max_overflow": 0, "pool_timeout": 20}


class Shop:
    """An app with one job, and its outbox."""

    def __init__(self, mq: EchoMQ, engine: Any) -> None:
        self.mq, self.engine, self.ran = mq, engine, []
        self.outbox = Outbox(mq, engine)

        @mq.job(name="mail", max_attempts=1)
        def mail(to: str) -> str:
            self.ran.append(to)
            return to

        self.mail = mail

    def commit(self, *calls: Any) -> list[Job[Any]]:
        with Session(self.engine) as session, session.begin():
            return [self.outbox.add(session, call) for call in calls]

    def leave_behind(self, *calls: Any) -> list[Job[Any]]:
        """Commit without sending, as a sender does that is killed just then."""
        with self.engine.begin() as connection, Session(connection) as session:
            jobs = [self.outbox.add(session, call) for call in calls]
            session.info.clear()
            session.commit()
        return jobs

    def sql(self, statement: str) -> list[Any]:
        with self.engine.begin() as connection:
            result = connection.exec_driver_sql(statement)
            return list(result.scalars()) if result.returns_rows else []

    def rows(self) -> set[str]:
        return set(self.sql("select id from echomq_outbox"))


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.extra)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/db" if request.param == "sqlite" else request.getfixturevalue("postgres").url


@contextmanager
def opened(mq: EchoMQ, url: str, **options: Any) -> Iterator[Shop]:
    engine = sa.create_engine(url, **(options if "poolclass" in options else ONE_CONNECTION | options))
    if engine.dialect.name == "sqlite":
        sa.event.listen(engine, "connect", lambda db, _: db.execute("pragma synchronous=off"))
    try:
        shop = Shop(mq, engine)
        shop.outbox.create_tables()
        yield shop
    finally:
        engine.dispose()


@pytest.fixture
def shop(mq: EchoMQ, url: str) -> Iterator[Shop]:
    with opened(mq, url) as shop:
        yield shop


@pytest.fixture
def lite(mq: EchoMQ, tmp_path: Path) -> Iterator[Shop]:
    """For what does not depend on the database."""
    with opened(mq, f"sqlite:///{tmp_path}/db") as shop:
        yield shop


@pytest.fixture
def engines() -> Iterator[Callable[..., sa.Engine]]:
    """Makes further engines."""
    made: list[sa.Engine] = []
    yield lambda url, **options: made.append(sa.create_engine(url, **options)) or made[-1]
    for engine in made:
        engine.dispose()


@asynccontextmanager
async def async_engine(url: str) -> AsyncGenerator[AsyncEngine]:
    url = url.replace("sqlite:", "sqlite+aiosqlite:")
    engine = create_async_engine(url, poolclass=sa.AsyncAdaptedQueuePool, **ONE_CONNECTION)
    try:
        yield engine
    finally:
        await engine.dispose()


# Sending


def test_jobs_are_sent_only_after_their_transaction_commits(shop: Shop, queue: str) -> None:
    with Session(shop.engine) as session:

        def add(to: str) -> Job[str]:
            return shop.outbox.add(session, shop.mail.s(to))

        add("rolled back")
        with session.begin_nested():
            add("released, then rolled back")
        session.rollback()
        first = add("first")
        savepoint = session.begin_nested()
        add("savepoint rolled back")
        savepoint.rollback()
        with session.begin_nested():
            add("released")
        assert (first.state(), ahead(shop.mq, queue)) == (State.ABSENT, (0, 0))
        session.commit()
        assert (first.state(), shop.rows()) == (State.PENDING, set())
        add("second transaction")
        session.commit()
        add("closed without a commit")
    burst(shop.mq, concurrency=1)
    assert shop.ran == ["first", "released", "second transaction"]
    assert first.get(0) == "first"


def test_row_stays_until_the_replica_has_its_job(sentinels, queue, tmp_path, monkeypatch):
    monkeypatch.setattr(in_sync, "_LEAVE_OUT_S", 600)
    monkeypatch.setattr(replication, "LEAST_PATIENCE_S", 0)
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    wait_for_offsets(sentinels.primary, 1)
    with EchoMQ(sentinels.url, default_queue=queue, patience=0) as mq, opened(mq, f"sqlite:///{tmp_path}/db") as shop:
        with frozen(*sentinels.replicas):
            (job,) = shop.commit(shop.mail.s("ann"))
        assert (job.state(), shop.rows()) == (State.PENDING, {job.id})


async def test_async_session_sends_only_committed_jobs(mq: EchoMQ, url: str) -> None:
    async with async_engine(url) as engine, mq:
        shop = Shop(mq, engine)
        outbox = shop.outbox
        await outbox.acreate_tables()
        async with AsyncSession(engine) as session:
            lost = await outbox.aadd(session, shop.mail.s("rolled back"))
            assert await outbox.aonce(session, "key")
            await session.rollback()
            job = await outbox.aadd(session, shop.mail.s("ada"))
            assert [await outbox.aonce(session, "key") for _ in range(2)] == [True, False]
            await session.commit()
            assert (await lost.astate(), await job.astate()) == (State.ABSENT, State.PENDING)
            assert mq.backend.connections._blocking is None  # nothing has blocked the loop
            for to in ("flushed", "swept"):
                await outbox.aadd(session, shop.mail.s(to))
                session.info.clear()
                await session.commit()
                if to == "flushed":
                    assert await outbox.aflush() == 1
        await Worker(mq, burst=True, concurrency=1).serve()
        assert shop.ran == ["ada", "flushed", "swept"]
        assert (await outbox.aflush(), await outbox.aforget(3_600), await outbox.aforget(0)) == (0, 0, 1)
        with pytest.raises(InvalidInputError, match=r"await aflush\(\) instead"):
            outbox.flush()


async def test_async_session_works_with_an_outbox_on_a_sync_engine(lite: Shop) -> None:
    async with async_engine(str(lite.engine.url)) as engine, lite.mq, AsyncSession(engine) as session:
        job = await lite.outbox.aadd(session, lite.mail.s("ada"))
        with pytest.raises(InvalidInputError, match=r"await aadd\(...\)"):
            lite.outbox.add(session, lite.mail.s("ada"))
        await session.commit()
        assert (await job.astate(), await lite.outbox.aflush()) == (State.PENDING, 0)


def test_add_works_with_a_scoped_session_and_during_an_orm_flush(lite: Shop) -> None:
    class Base(sa.orm.DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)

    Base.metadata.create_all(lite.engine)
    session, jobs = scoped_session(sessionmaker(lite.engine)), []
    sa.event.listen(Order, "after_insert", lambda *_: jobs.append(lite.outbox.add(session, lite.mail.s("ada"))))
    session.add(Order())
    session.commit()
    assert [job.state() for job in jobs] == [State.PENDING]


def test_a_session_within_a_connections_transaction_leaves_sending_to_workers(shop: Shop) -> None:
    def commit_inside(connection: sa.Connection) -> Job[str]:
        with Session(connection) as session, session.begin():
            return shop.outbox.add(session, shop.mail.s("ada"))

    with shop.engine.connect() as connection:
        assert commit_inside(connection).state() is State.PENDING
        connection.begin()
        assert commit_inside(connection).state() is State.ABSENT
        with shop.mq.testing():  # where that transaction is the test's own
            assert commit_inside(connection).state() is State.PENDING
        connection.rollback()
    assert shop.outbox.flush() == 0


def test_an_id_that_is_added_twice_makes_one_job(shop: Shop, queue: str) -> None:
    call = shop.mail.options(id=mint()).s("ada")
    assert len({job.id for job in shop.commit(call, call) + shop.commit(call)}) == 1
    assert (ahead(shop.mq, queue), shop.rows()) == ((1, 0), set())


def test_a_flow_is_added_once_however_often_its_row_is_sent(lite: Shop) -> None:
    then = lite.mail.s(previous())
    whole = chain(lite.mail.s("a"), group(then, chain(then, then)), lite.mail.options(result_ttl=0).s("last"))
    (job,) = lite.leave_behind(whole)
    lite.sql("create table backup as select * from echomq_outbox")
    for runs in (False, True, True):
        lite.sql("insert or ignore into echomq_outbox select * from backup")
        assert lite.outbox.flush() == 1
        if runs:
            burst(lite.mq)
    assert (job.get(10), lite.ran) == ("last", ["a"] * 4 + ["last"])


def test_deduplicated_job_stays_absent_and_its_row_is_deleted(lite: Shop) -> None:
    first, second = lite.commit(*[lite.mail.options(dedup="k").s("a")] * 2)
    assert (first.state(), second.state(), lite.rows()) == ("pending", "absent", set())


def test_invalid_calls_keys_and_sessions_raise_invalid_input_error(lite: Shop) -> None:
    other = EchoMQ("valkey://127.0.0.1").job(name="other")(lambda: None)
    wrong = {
        "flows that end with a single job, not Group": chain(
            lite.mail.s("a"), group(lite.mail.s("b"), lite.mail.s("c"))
        ),
        "calls such as": lite.mail,
        "a different EchoMQ": other.s(),
        "has a value only in a flow": lite.mail.s(previous()),
        "send jobs in any order": lite.mail.debounce("k", 1).s("a"),
    }
    with Session(lite.engine) as session, session.begin():
        for text, call in wrong.items():
            with pytest.raises(InvalidInputError, match=text):
                lite.outbox.add(session, call)
        for key in ("", "a\x00", "\ud800", "k" * 201, 17):
            with pytest.raises(InvalidInputError, match="the key passed to once"):
                lite.outbox.once(session, key)
        with pytest.raises(InvalidInputError, match="takes a Session as its first argument, not Engine"):
            lite.outbox.add(lite.engine, lite.mail.s("a"))
        with pytest.raises(InvalidInputError, match="takes an Engine"):
            Outbox(lite.mq, session)
    assert lite.rows() == set()


@pytest.mark.extra
async def test_only_a_delete_in_its_own_transaction_skips_the_sync(mq: EchoMQ, postgres: Database, server) -> None:
    with opened(mq, postgres.url) as shop:
        postgres.sql(NOTE_SYNCS)
        for _ in range(2):
            await asyncio.to_thread(shop.commit, shop.mail.s("ada"))
        async with async_engine(postgres.url) as engine, AsyncSession(engine) as session:
            for _ in range(2):
                await shop.outbox.aadd(session, shop.mail.s("ada"))
                await session.commit()
        with mq.testing(server.url), shop.engine.begin() as outer, Session(outer) as session, session.begin():
            shop.outbox.add(session, shop.mail.s("ada"))
        settings = shop.sql("select setting from syncs order by number")
    assert settings == ["INSERT on", "DELETE off"] * 4 + ["INSERT on", "DELETE on"]


# What a sender leaves behind


def test_a_commit_succeeds_without_the_server_and_a_burst_sends_the_job(
    start_server: Callable[..., Server], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server()
    with EchoMQ(server.url, patience=0) as mq, opened(mq, f"sqlite:///{tmp_path}/db") as shop:
        shop.commit(shop.mail.s("before"))
        server.kill9()
        jobs = shop.commit(shop.mail.s("ada")) + shop.commit(shop.mail.options(expires=600).s("bob"))
        assert shop.rows() == {job.id for job in jobs}
        assert caplog.text.count("workers will try again") == 1
        with pytest.raises(WireError):
            shop.outbox.flush()
        server.start()
        wait_until(lambda: burst(mq) or not shop.rows())
        assert [job.get(0) for job in jobs] == ["ada", "bob"]


def test_a_send_whose_reply_is_lost_is_repeated(server: Server, tmp_path: Path) -> None:
    with Proxy(server) as proxy, EchoMQ(proxy.url) as mq, opened(mq, f"sqlite:///{tmp_path}/db") as shop:
        shop.commit(shop.mail.s("first"))
        proxy.lose_next_reply()
        shop.commit(shop.mail.options(result_ttl=0).s("ada"))
        assert (ahead(mq, "default"), shop.rows()) == ((2, 0), set())


def test_row_sent_again_after_its_job_finished_creates_no_duplicate(lite: Shop) -> None:
    lite.leave_behind(lite.mail.options(result_ttl=0).s("ada"))
    lite.sql("create table backup as select * from echomq_outbox")
    burst(lite.mq)
    lite.sql("insert into echomq_outbox select * from backup")
    burst(lite.mq)
    assert (lite.ran, lite.rows()) == (["ada"], set())


@pytest.mark.leaves_unsound("a key of the wrong type makes the server refuse a queue's jobs")
def test_rows_that_cannot_be_sent_are_logged_once_and_block_no_other(
    shop: Shop, server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    with server.client() as client:
        client.execute("SET", "emq:{broken}:pending", "text")
    refused = shop.leave_behind(*[shop.mq.remote("far", queue="broken").s()] * (BATCH_SIZE + 1))
    shop.sql("insert into echomq_outbox values ('JOB00000000000', 'garbage', '2026-01-01')")
    shop.leave_behind(*[shop.mail.s("ada")] * (BATCH_SIZE + 1))
    assert [shop.outbox.flush(), shop.outbox.flush()] == [BATCH_SIZE + 1, 0]
    assert ahead(shop.mq, queue) == (BATCH_SIZE + 1, 0)
    logged = [record.args[0] for record in caplog.records if record.levelno == logging.ERROR]
    assert sorted(logged) == sorted(shop.rows()) == ["JOB00000000000", *(job.id for job in refused)]
    with server.client() as client:
        client.execute("DEL", "emq:{broken}:pending")
    assert shop.outbox.flush() == BATCH_SIZE + 1


async def test_a_running_worker_sends_again_after_a_restart_of_the_database(
    mq: EchoMQ, postgres: Database, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(periodic_tasks, "INTERVAL_S", 0.01)
    with opened(mq, postgres.url) as shop:
        worker = Worker(mq)
        serving = asyncio.ensure_future(worker.serve())
        try:
            await asyncio.to_thread(postgres.postgres.crash)
            await asyncio.to_thread(wait_until, lambda: "workers will try again" in caplog.text)
            await asyncio.to_thread(postgres.postgres.start)
            await asyncio.to_thread(shop.leave_behind, shop.mail.s("ada"))
            await asyncio.to_thread(wait_until, lambda: shop.ran == ["ada"] and not shop.rows())
        finally:
            worker.stop()
            await serving


# Binds


class Base(sa.orm.DeclarativeBase): ...


def warned(caplog: pytest.LogCaptureFixture, *words: str) -> bool:
    """Return whether the outbox has logged one warning with each of these words, and no other."""
    said = [record.getMessage() for record in caplog.records if record.name == "echomq.outbox"]
    return len(said) == len(words) and all(word in line for word, line in zip(words, said, strict=True))


def test_add_uses_the_session_bind_for_the_outbox_database(
    lite: Shop, engines: Callable[..., sa.Engine], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    other = engines(f"sqlite:///{tmp_path}/other")

    def check(session: Session, bind: sa.Engine | sa.Connection) -> None:
        with session, session.begin():
            job = lite.outbox.add(session, lite.mail.s("ada"))
            assert lite.outbox.once(session, job.id)
            db = session.connection(bind_arguments={"bind": bind})
            assert db.exec_driver_sql("select id from echomq_outbox join echomq_once on id = key").all() == [(job.id,)]
        assert job.state() is State.PENDING

    class Routing(Session):
        def get_bind(self, mapper: Any = None, clause: Any = None) -> sa.Engine:
            return lite.engine if self._flushing or isinstance(clause, sa.Update | sa.Delete) else other

    check(Routing(), lite.engine)
    for default in (None, other):
        for engine in (lite.engine, lite.engine.execution_options(logging_token="copy"), engines(lite.engine.url)):
            check(Session(default, binds={Shop: other, Base: engine}), engine)
        with lite.engine.connect() as connection:
            check(Session(default, binds={Base: connection}), connection)
    assert warned(caplog)


def test_several_binds_for_the_outbox_database_are_refused_until_one_is_chosen(lite: Shop, engines) -> None:
    second = engines(lite.engine.url)
    with Session(lite.engine, binds={Base: second}) as session, session.begin():
        for method, argument in ((lite.outbox.add, lite.mail.s("ada")), (lite.outbox.once, "paid")):
            with pytest.raises(InvalidInputError, match="several binds"):
                method(session, argument)
    with Session(lite.engine, binds={Base: second, metadata.tables["echomq_outbox"]: second}) as session:
        job = lite.outbox.add(session, lite.mail.s("ada"))
        assert lite.outbox.once(session, "paid")
        session.commit()
    assert job.state() is State.PENDING


def test_once_uses_the_default_database_of_the_session_unless_that_is_ambiguous(lite: Shop, engines, tmp_path) -> None:
    other, third = engines(f"sqlite:///{tmp_path}/other"), engines(f"sqlite:///{tmp_path}/third")
    metadata.create_all(other)
    with Session(other, binds={Base: lite.engine}) as session, pytest.raises(InvalidInputError, match="can't tell"):
        lite.outbox.once(session, "paid")
    chosen = [{Base: lite.engine, metadata.tables["echomq_outbox"]: engine} for engine in (other, lite.engine)]
    for binds, is_new in (({}, True), ({Base: third}, False), (chosen[0], False), (chosen[1], True)):
        with Session(other, binds=binds) as session, session.begin():
            assert lite.outbox.once(session, "paid") is is_new


def add_and_commit(outbox: Outbox, bind: sa.Engine, call: Any) -> Job[Any]:
    with Session(bind) as session, session.begin():
        return outbox.add(session, call)


def test_session_in_another_database_is_refused_except_in_a_test(shop: Shop, engines, server, tmp_path, request):
    is_sqlite = shop.engine.dialect.name == "sqlite"
    other = engines(
        f"sqlite:///{tmp_path}/other"
        if is_sqlite
        else request.getfixturevalue("postgres").postgres.create_database().url
    )
    metadata.create_all(other)
    for _ in range(2):
        with pytest.raises(InvalidInputError, match="another database"):
            add_and_commit(shop.outbox, other, shop.mail.s("ada"))
    with shop.mq.testing(server.url):
        assert add_and_commit(shop.outbox, other, shop.mail.s("ada")).state() is State.PENDING
    with shop.mq.eager():
        assert add_and_commit(shop.outbox, other, shop.mail.s("ada")).get(0) == "ada"


@pytest.mark.extra
def test_database_of_the_same_name_on_another_server_is_refused(mq, postgres: Database, engines) -> None:
    with Postgres() as second, opened(mq, Database(second, "postgres").url) as shop:
        other = engines(Database(postgres.postgres, "postgres").url)
        with pytest.raises(InvalidInputError, match="another database"):
            add_and_commit(shop.outbox, other, shop.mail.s("ada"))


def another_address(url: str, tmp_path: Path) -> str:
    """Return a URL that leads to the same database by another way, as a pooler's does."""
    if url.startswith("sqlite"):
        return url.replace(":///", ":///file:") + "?uri=true"
    start, _, folder = url.partition("?host=")
    (tmp_path / "link").symlink_to(folder)
    return f"{start}?host={tmp_path}/link"


def test_another_address_of_the_same_database_is_accepted_and_checked_once(shop: Shop, url, engines, tmp_path, caplog):
    other, connects = engines(another_address(url, tmp_path)), []
    sa.event.listen(shop.engine, "do_connect", lambda *_: connects.append(1))
    with shop.engine.connect():  # its pool is exhausted
        assert [add_and_commit(shop.outbox, other, shop.mail.s("ada")).state() for _ in range(2)] == [State.PENDING] * 2
    assert (len(connects), warned(caplog)) == (1, True)


async def test_database_is_checked_also_through_an_async_engine(lite: Shop, engines, tmp_path, caplog) -> None:
    same, other = another_address(str(lite.engine.url), tmp_path), f"sqlite:///{tmp_path}/other"
    async with async_engine(str(lite.engine.url)) as engine, async_engine(other) as async_other:
        outbox = Outbox(lite.mq, engine)
        job = await asyncio.to_thread(add_and_commit, outbox, engines(same), lite.mail.s("ada"))
        assert await job.astate() is State.PENDING
        async with AsyncSession(async_other) as session:
            with pytest.raises(InvalidInputError, match="another database"):
                await outbox.aadd(session, lite.mail.s("ada"))
    assert warned(caplog)


def test_sender_that_cannot_reach_the_outbox_engine_is_accepted(lite: Shop, engines, tmp_path, caplog) -> None:
    outbox = Outbox(lite.mq, engines(f"sqlite:///{tmp_path}/only/for/workers"))
    assert [add_and_commit(outbox, lite.engine, lite.mail.s("ada")).state() for _ in range(2)] == [State.PENDING] * 2
    assert warned(caplog, "could not check")


# Schemas


@pytest.fixture
def tenants(mq: EchoMQ, url: str, tmp_path: Path) -> Iterator[Shop]:
    """A shop whose database has the empty schemas `acme` and `jobs`."""
    with opened(mq, url) as shop:
        for name in ("acme", "jobs"):
            shop.sql(f"attach '{tmp_path}/{name}' as {name}" if "sqlite" in url else f"create schema {name}")
        yield shop


def in_schema(name: str) -> dict[str, Any]:
    return {"schema_translate_map": {None: name}}


@pytest.mark.parametrize("home", [None, "jobs"])
def test_tenant_schema_map_applies_to_once_keys_but_not_to_outbox_rows(
    tenants: Shop, home: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    engine, acme = tenants.engine, tenants.engine.execution_options(**in_schema("acme"))
    outbox = Outbox(tenants.mq, engine.execution_options(**in_schema(home)) if home else engine)
    outbox.create_tables()
    metadata.create_all(acme)
    tenants.sql("insert into acme.echomq_once values ('paid', '2026-01-01')")
    for bind, options in ((acme, None), (engine, in_schema("acme")), (engine, None)):
        for dies in (False, True):
            with Session(bind) as session, session.begin():
                session.connection(execution_options=options)
                job = outbox.add(session, tenants.mail.options(id=mint() if dies else None).s("ada"))
                assert (bind is engine and not options) or not outbox.once(session, "paid")
                if dies:
                    session.info.clear()
            assert (outbox.flush(), job.state()) == (dies, State.PENDING)
    assert warned(caplog)


def test_table_that_is_only_in_the_tenant_schema_is_refused_until_workers_have_one(tenants: Shop) -> None:
    acme = tenants.engine.execution_options(**in_schema("acme"))
    metadata.create_all(acme)
    metadata.drop_all(tenants.engine.execution_options(**in_schema(tenants.engine.dialect.default_schema_name)))
    if tenants.engine.dialect.name == "sqlite":  # which looks for a table in all attached files
        metadata.drop_all(acme)
    with pytest.raises(InvalidInputError, match="create_tables"):
        add_and_commit(tenants.outbox, acme, tenants.mail.s("ada"))
    tenants.outbox.create_tables()
    assert add_and_commit(tenants.outbox, acme, tenants.mail.s("ada")).state() is State.PENDING


@pytest.mark.parametrize("command", ["set local", "set"])
def test_search_path_that_shadows_the_outbox_table_is_refused(mq: EchoMQ, postgres: Database, command: str) -> None:
    def add(outbox: Outbox) -> State | str:
        with Session(shop.engine) as session, session.begin():
            session.execute(sa.text(f"{command} search_path = acme, public"))
            try:
                job = outbox.add(session, shop.mail.s("ada"))
            except InvalidInputError as error:
                return str(error)  # and commit, which must leave no row
        return job.state()

    with opened(mq, postgres.url) as shop:
        shop.sql("create schema acme")
        assert add(shop.outbox) is State.PENDING
        shop.sql("create table acme.echomq_outbox (like public.echomq_outbox)")
        assert add(Outbox(mq, shop.engine.execution_options(**in_schema("public")))) is State.PENDING
        assert "search_path" in add(shop.outbox)
        shop.sql("drop table public.echomq_outbox")
        assert "search_path" in add(shop.outbox)
        assert shop.sql("select id from acme.echomq_outbox") == []


def test_table_further_down_the_search_path_of_workers_is_accepted(mq: EchoMQ, postgres: Database, engines, caplog):
    with opened(mq, postgres.url) as shop:
        shop.sql("create schema app")
        outbox = Outbox(mq, engines(postgres.url, connect_args={"options": "-c search_path=app,public"}))
        assert add_and_commit(outbox, shop.engine, shop.mail.s("ada")).state() is State.PENDING
    assert warned(caplog)


# Transactions that are not what they seem


def test_autocommit_session_is_refused_however_it_is_configured(shop: Shop, url: str, engines) -> None:
    in_driver = [{"isolation_level": None}] if "sqlite" in url else []
    in_driver += [{"autocommit": True}]
    for engine in (
        engines(url, isolation_level="AUTOCOMMIT"),
        shop.engine.execution_options(isolation_level="AUTOCOMMIT"),
        *(engines(url, connect_args=arguments) for arguments in in_driver),
    ):
        outbox = Outbox(shop.mq, engine)
        with Session(shop.engine) as session, session.begin():  # the outbox's own engine may have it
            outbox.add(session, shop.mail.s("ada"))
            session.info.clear()
        assert outbox.flush() == 1
        for method, argument in ((outbox.add, shop.mail.s("ada")), (outbox.once, "paid")):
            with Session(engine) as session, pytest.raises(InvalidInputError, match="AUTOCOMMIT"):
                method(session, argument)
        assert (shop.rows(), shop.sql("select key from echomq_once")) == (set(), [])


async def test_async_autocommit_session_is_refused(shop: Shop, url: str) -> None:
    async with async_engine(url) as engine, AsyncSession(engine.execution_options(isolation_level="AUTOCOMMIT")) as db:
        for method, argument in ((shop.outbox.aadd, shop.mail.s("ada")), (shop.outbox.aonce, "paid")):
            with pytest.raises(InvalidInputError, match="AUTOCOMMIT"):
                await method(db, argument)
    assert (shop.rows(), shop.sql("select key from echomq_once")) == (set(), [])


@pytest.mark.parametrize("method", ["add", "once"])
@pytest.mark.parametrize("begins", [True, False])
def test_sqlite_savepoint_without_an_explicit_begin_logs_a_warning(
    lite: Shop, method: str, begins: bool, caplog: pytest.LogCaptureFixture
) -> None:
    if begins:  # as in the manual
        sa.event.listen(lite.engine, "begin", lambda db: db.exec_driver_sql("BEGIN IMMEDIATE"))
    with Session(lite.engine) as session, session.begin_nested():
        getattr(lite.outbox, method)(session, lite.mail.s("ada") if method == "add" else "paid")
    kept = len(lite.sql("select key from echomq_once")) + ahead(lite.mq, lite.mail.s("").queue)[0]
    assert (kept, warned(caplog)) == (0, True) if begins else warned(caplog, "savepoint")


@pytest.mark.parametrize("pool", [sa.QueuePool, sa.StaticPool])
def test_a_commit_that_fails_sends_nothing(mq: EchoMQ, tmp_path: Path, pool: type[sa.Pool]) -> None:
    with (
        opened(mq, f"sqlite:///{tmp_path}/db", poolclass=pool, connect_args={"timeout": 0}) as shop,
        closing(sqlite3.connect(tmp_path / "db")) as reader,
        Session(shop.engine) as session,
    ):
        reader.executescript("begin; select * from echomq_outbox")
        job = shop.outbox.add(session, shop.mail.s("ada"))
        with pytest.raises(sa.exc.OperationalError, match="locked"):
            session.commit()
        reader.rollback()
        session.close()
        assert (shop.outbox.flush(), job.state()) == (0, State.ABSENT)


@pytest.mark.parametrize("pool", [sa.StaticPool, sa.SingletonThreadPool])
def test_flush_skips_a_shared_connection_with_an_open_transaction(
    mq: EchoMQ, pool: type[sa.Pool], caplog: pytest.LogCaptureFixture
) -> None:
    with opened(mq, "sqlite://", poolclass=pool) as shop, Session(shop.engine) as session:
        for end, state in ((session.rollback, State.ABSENT), (session.commit, State.PENDING)):
            job = shop.outbox.add(session, shop.mail.s("ada"))
            assert shop.outbox.flush() == 0
            end()
            assert job.state() is state
        shop.leave_behind(shop.mail.s("bob"))
        assert (shop.outbox.flush(), warned(caplog, pool.__name__)) == (1, True)


def test_flush_does_not_read_uncommitted_rows(mq: EchoMQ, tmp_path: Path) -> None:
    url = f"sqlite:///file:{tmp_path}/db?cache=shared&uri=true"
    with opened(mq, url, pool_size=2, isolation_level="READ UNCOMMITTED") as shop, Session(shop.engine) as session:
        job = shop.outbox.add(session, shop.mail.s("ada"))
        with pytest.raises(sa.exc.OperationalError, match="locked"):
            shop.outbox.flush()
        assert (job.state(), shop.rows()) == (State.ABSENT, {job.id})  # the engine has kept its level


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_flush_tolerates_a_concurrent_delete_at_strict_isolation_levels(
    mq: EchoMQ, postgres: Database, level: str
) -> None:
    with opened(mq, postgres.url, pool_size=2, isolation_level=level) as shop, ThreadPoolExecutor() as threads:
        shop.leave_behind(shop.mail.s("ada"))
        with shop.engine.begin() as another:
            another.exec_driver_sql("delete from echomq_outbox")
            flushed = threads.submit(shop.outbox.flush)
            wait_until(lambda: postgres.sql("select 1 from pg_locks where not granted"))
        assert flushed.result() == 1
        assert [shop.sql("show transaction_isolation") for _ in range(2)] == [[level.lower()]] * 2


# In tests


def test_in_eager_mode_the_commit_runs_the_job_and_raises_its_error(lite: Shop) -> None:
    broken = lite.mq.job(name="broken", max_attempts=1)(lambda: 1 / 0)
    with lite.mq.eager(raise_errors=True):
        (job,) = lite.commit(lite.mail.options(timeout=5, expires=60).after(hours=1).s("ada"))
        assert job.get(0) == "ada"
        lite.mq.assert_enqueued(lite.mail.options(timeout=5, expires=60).after(hours=1).s("ada"))
        with pytest.raises(ZeroDivisionError):
            lite.commit(broken.s())
    assert lite.rows() == set()


def test_testing_mode_sends_outbox_jobs_only_to_the_test_queues(lite: Shop, server: Server, queue: str) -> None:
    lite.leave_behind(lite.mail.s("before"))
    with lite.mq.testing(server.url):
        lite.commit(lite.mail.s("ada"))
        assert lite.mq.drain_blocking().completed == 1
        lite.leave_behind(lite.mail.s("bob"))
        assert lite.outbox.flush() == 1
        assert lite.mq.drain_blocking().completed == 1
    assert (lite.ran, ahead(lite.mq, queue), len(lite.rows())) == (["ada", "bob"], (0, 0), 1)


# Once


def test_outbox_once_returns_false_for_a_committed_key_until_it_is_forgotten(shop: Shop) -> None:
    key = "paid:'ü' %s :a " + "😀" * 185
    with Session(shop.engine) as session:
        assert shop.outbox.once(session, key)
        session.rollback()
        assert [shop.outbox.once(session, each) for each in (key, key, key.upper())] == [True, False, True]
        session.commit()
        assert [shop.outbox.forget(older_than) for older_than in (3_600, float("inf"))] == [0, 0]
        assert not shop.outbox.once(session, key)
        session.commit()
        assert shop.outbox.forget(0) == 2
        assert shop.outbox.once(session, key)


@pytest.mark.parametrize("commits", [True, False])
def test_outbox_once_waits_for_a_concurrent_transaction_with_the_same_key(
    mq: EchoMQ, postgres: Database, commits: bool
) -> None:
    with opened(mq, postgres.url, pool_size=2) as shop, ThreadPoolExecutor() as threads:  # noqa: SIM117
        with Session(shop.engine) as second, Session(shop.engine) as first:
            assert shop.outbox.once(first, "paid")
            answer = threads.submit(shop.outbox.once, second, "paid")
            wait_until(lambda: postgres.sql("select 1 from pg_locks where not granted"))
            first.commit() if commits else first.rollback()
            assert answer.result() is not commits


# Setting up


def test_create_tables_is_safe_to_call_concurrently(mq: EchoMQ, url: str) -> None:
    engine = sa.create_engine(url)
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(Outbox.create_tables, [Outbox(mq, engine)] * 4))
    found = sa.MetaData()
    found.reflect(engine)
    engine.dispose()
    assert found.tables.keys() == metadata.tables.keys() == {"echomq_outbox", "echomq_once"}
    assert [index.name for index in found.tables["echomq_once"].indexes] == ["ix_echomq_once_added_at"]


@pytest.mark.slow
def test_import_without_sqlalchemy_says_what_to_install_and_loads_no_runtime() -> None:
    program = """
import sys
sys.modules["sqlalchemy"] = None
try:
    import echomq.outbox
except ImportError as error:
    print(error)
import echomq.integrations.outbox_relay
print("echomq.runtime" in sys.modules)
"""
    assert python("-c", program).stdout.endswith("pip install 'sqlalchemy[asyncio]'\nFalse\n")


class Reversed:
    name = "reversed"
    encode = decode = staticmethod(lambda data: data[::-1])


@pytest.mark.repeated
def test_on_a_cluster_with_a_prefix_and_a_codec_a_row_sent_twice_runs_once(
    cluster: ClusterServers, tmp_path: Path
) -> None:
    queues = [f"mail{number}" for number in range(8)]
    with (
        EchoMQ(cluster.url, prefix="shop", codec=Reversed(), queues=queues) as mq,
        opened(mq, f"sqlite:///{tmp_path}/db") as shop,
    ):
        jobs = shop.leave_behind(*(shop.mail.options(queue=each).s(f"to {each}") for each in queues))
        assert shop.sql("select id from echomq_outbox where call like '%to mail%'") == []
        shop.sql("create table backup as select * from echomq_outbox")
        assert shop.outbox.flush() == len(queues)
        for _ in ("while they wait", "after their end"):
            shop.sql("insert into echomq_outbox select * from backup")
            burst(mq)
        assert [job.get(0) for job in jobs] == sorted(shop.ran) == [f"to {each}" for each in queues]
        assert shop.rows() == set()
