"""Beside uncommitted writes of an injected SQLAlchemy session, a save counts only with the commit."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from echomq import Depends, EchoMQ, State, Worker, current_job
from support.apps import burst
from support.postgres import Database
from support.resuming import row, stop_now


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    n: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[sa.Engine]:
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def db(engine: sa.Engine):
    """A dependency that commits after the job."""

    def session() -> Iterator[Session]:
        with Session(engine) as made, made.begin():
            yield made

    return Depends(session)


@pytest.fixture
def open_db(engine: sa.Engine):
    """One that leaves that to the job, and has begun a transaction."""

    def session() -> Iterator[Session]:
        with Session(engine) as made:
            made.execute(sa.select(1))
            yield made

    return Depends(session)


def items(engine: sa.Engine) -> list[int]:
    with engine.connect() as connection:
        return list(connection.scalars(sa.select(Item.n).order_by(Item.n)))


def position(job) -> bytes:
    return row(job).get("m:cursor:items", b"").partition(b" ")[2]


WRITES = {
    "add": lambda session, n: session.add(Item(n=n)),
    "flush": lambda session, n: [session.add(Item(n=n)), session.flush()],
    "execute": lambda session, n: session.execute(sa.insert(Item).values(n=n)),
    "text": lambda session, n: session.execute(sa.text("-- one\n insert into items values (:n)"), {"n": n}),
    "connection": lambda session, n: session.connection().exec_driver_sql(f"INSERT INTO items VALUES ({n})"),
}


@pytest.mark.table
@pytest.mark.parametrize("how", WRITES)
def test_error_after_an_uncommitted_cursor_save_loses_no_row(mq: EchoMQ, engine, open_db, how: str) -> None:
    @mq.job(name="load", backoff=0)
    def load(session: Session = open_db) -> None:
        done = current_job().cursor("items", 0)
        while done.value < 5:
            WRITES[how](session, done.value + 1)
            done.save(done.value + 1)
            assert (done.value, current_job().attempt) != (4, 1)
            if done.value in (2, 5):
                session.commit()

    job = load.enqueue()
    burst(mq)
    assert (job.state(), items(engine)) == (State.COMPLETED, [1, 2, 3, 4, 5])


def test_stopping_worker_hands_the_job_back_only_outside_a_transaction(mq: EchoMQ, engine, open_db) -> None:
    @mq.job(name="load")
    def load(session: Session = open_db) -> None:
        job = current_job()
        done = job.cursor("items", 0)
        for n in range(1, 6):
            session.add(Item(n=n))
            if n == 1:
                stop_now(mq, worker)
            job.step(str(n), int)
            if n == 3:
                session.commit()
            done.save(n)

    job, worker = load.enqueue(), Worker(mq)
    worker.run()
    assert (job.state(), position(job), items(engine)) == (State.PENDING, b"3", [1, 2, 3])


def test_stopping_worker_lets_a_job_finish_a_nested_dependencys_transaction(mq: EchoMQ, engine, db) -> None:
    def repository(session: Session = db) -> object:
        return lambda n: session.add(Item(n=n))

    @mq.job(name="load")
    def load(add=Depends(repository)) -> None:
        done = current_job().cursor("items", 0)
        stop_now(mq, worker)
        for n in range(1, 4):
            add(n)
            done.save(n)

    job, worker = load.enqueue(), Worker(mq)
    worker.run()
    assert (job.state(), items(engine)) == (State.COMPLETED, [1, 2, 3])


@pytest.mark.parametrize("autocommit", [False, True])
def test_cursor_save_is_immediate_if_the_session_has_nothing_to_commit(mq: EchoMQ, engine, autocommit: bool) -> None:
    sessions = scoped_session(
        sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT") if autocommit else engine)
    )

    def scoped() -> Iterator[scoped_session[Session]]:
        yield sessions
        sessions.remove()

    @mq.job(name="load")
    def load(session=Depends(scoped)) -> list[str]:
        done, seen = current_job().cursor("items", 0), list[str]()
        for n, statement in enumerate(("WITH a AS (SELECT 1) SELECT * FROM a", "INSERT INTO items VALUES (1)")):
            session.execute(sa.text(statement))
            done.save(n)
            seen.append(position(job).decode())
        return seen

    job = load.enqueue()
    burst(mq)
    assert job.get(0) == (["0", "1"] if autocommit else ["0", "0"])


def test_cursor_save_in_a_savepoint_rolls_back_with_it_or_waits_for_the_commit(mq: EchoMQ, open_db) -> None:
    seen = list[tuple[int, bytes]]()

    @mq.job(name="load")
    def load(session: Session = open_db) -> None:
        done = current_job().cursor("items", 0)
        session.add(Item(n=0))
        for n in (1, 2):
            with suppress(OSError), session.begin_nested():
                session.add(Item(n=n))
                done.save(n)
                if n == 2:
                    raise OSError
            seen.append((done.value, position(job)))
        session.commit()
        session.add(Item(n=3))
        done.save(3)
        session.rollback()
        seen.append((done.value, position(job)))

    job = load.enqueue()
    burst(mq)
    assert seen == [(1, b""), (1, b""), (1, b"1")]


def test_failed_commit_reverts_the_cursor_save(mq: EchoMQ, postgres: Database) -> None:
    engine = sa.create_engine(postgres.url, poolclass=sa.NullPool)

    def session() -> Iterator[Session]:
        with Session(engine) as made:
            made.execute(sa.text("CREATE TABLE late (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)"))
            made.commit()
            yield made

    @mq.job(name="load")
    def load(db: Session = Depends(session)) -> tuple[int, str]:
        done = current_job().cursor("items", 0)
        for n in (1, 2):
            db.execute(sa.text("WITH new AS (INSERT INTO late VALUES (7) RETURNING n) SELECT n FROM new"))
            done.save(n)
            try:
                db.commit()
            except sa.exc.IntegrityError:
                db.rollback()
        return done.value, position(job).decode()

    job = load.enqueue()
    burst(mq)
    assert job.get(0) == (1, "1")


def test_cursor_save_waits_for_both_sessions_to_commit(mq: EchoMQ, engine, open_db) -> None:
    def other() -> Iterator[Session]:
        with Session(engine) as session:
            yield session

    @mq.job(name="load")
    def load(first: Session = open_db, second: Session = Depends(other)) -> list[str]:
        first.add(Item(n=1))
        second.add(Item(n=2))
        current_job().cursor("items", 0).save(2)
        return [session.commit() or position(job).decode() for session in (first, second)]

    job = load.enqueue()
    burst(mq)
    assert job.get(0) == ["", "2"]


def test_cursor_save_waits_for_the_commit_of_an_async_session(mq: EchoMQ, engine) -> None:
    began = list[int]()

    async def session() -> AsyncIterator[AsyncSession]:
        awaited = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
        async with AsyncSession(awaited) as made:
            yield made

    @mq.job(name="load", backoff=0)
    async def load(db: AsyncSession = Depends(session)) -> None:
        done = await current_job().acursor("items", 0)
        began.append(done.value)
        for n in range(done.value + 1, 4):
            await db.execute(sa.insert(Item).values(n=n))
            await done.asave(n)
            assert (n, current_job().attempt) != (2, 1)
            await db.commit()

    load.enqueue()
    burst(mq)
    assert (began, items(engine)) == ([0, 1], [1, 2, 3])


def test_a_cancelled_job_rolls_back_at_its_next_save(mq: EchoMQ, engine, db, monkeypatch) -> None:
    monkeypatch.setattr("echomq.app.jobs.resuming.memo._MAX_STANDING_AGE_S", 0)

    @mq.job(name="load")
    def load(session: Session = db) -> None:
        done = current_job().cursor("items", 0)
        for n in (1, 2):
            session.add(Item(n=n))
            done.save(n)
            job.cancel()

    job = load.enqueue()
    burst(mq)
    assert (job.state(), position(job), items(engine)) == (State.DEAD, b"", [])
