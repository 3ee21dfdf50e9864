"""A step that writes in a SQLAlchemy transaction and leaves it open makes the job dead."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from echomq import Depends, EchoMQ, State, Worker, current_job
from echomq.app.jobs.resuming.step_writes import WRITE
from support.apps import burst

LEFT_OPEN = "discarded: step 'work' writes in a transaction that it leaves open"


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str | None]
    receipt: Mapped[str | None]
    lines: Mapped[list[Line]] = relationship()


class Line(Base):
    __tablename__ = "lines"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int | None] = mapped_column(sa.ForeignKey("orders.id"))


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=[pytest.mark.slow, pytest.mark.extra])])
def engine(request, tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db"
    if request.param == "postgres":
        url = sa.make_url(request.getfixturevalue("postgres").url).set(drivername="postgresql+psycopg")
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all([Order(id=1), Line(id=1)])
    yield engine
    engine.dispose()


def dependency(engine):
    """One that never commits, so that the cases don't affect each other."""

    def session():
        with Session(engine) as made:
            yield made

    return Depends(session)


def set_state(session, order):
    order.state = "paying"


def in_savepoint(session, write, *, is_kept):
    savepoint = session.begin_nested()
    write()
    session.flush()
    (savepoint.commit if is_kept else savepoint.rollback)()


def write_in_a_failing_step(session, order):
    with suppress(ZeroDivisionError):
        current_job().step("inner", lambda: [session.execute(sa.update(Order).values(receipt="r")), 1 / 0])


BEFORE = {
    "nothing": lambda session, order: None,
    "an added row": lambda session, order: session.add(Order(id=9)),
    "a changed row": set_state,
    "a flushed change": lambda session, order: [set_state(session, order), session.flush()],
}
WRITES = {
    "adds": lambda session, order: session.add(Order(id=2)),
    "adds an empty row": lambda session, order: session.add(Line()),
    "adds and flushes": lambda session, order: [session.add(Order(id=2)), session.flush()],
    "changes a field": lambda session, order: setattr(order, "receipt", "r"),
    "changes the same field": lambda session, order: setattr(order, "state", "paid"),
    "changes a collection": lambda session, order: order.lines.append(session.get(Line, 1)),
    "deletes": lambda session, order: session.delete(session.get(Line, 1)),
    "executes": lambda session, order: session.execute(sa.update(Order).values(receipt="r")),
    "writes in a savepoint": lambda session, order: in_savepoint(
        session, lambda: session.add(Order(id=3)), is_kept=True
    ),
    "writes after a rollback": lambda session, order: [session.rollback(), set_state(session, order)],
    "writes after an inner step": lambda session, order: [current_job().step("inner", int), session.add(Line())],
    "catches an inner step's error": write_in_a_failing_step,
}
HARMLESS = {
    "calls a service": lambda session, order: None,
    "reads": lambda session, order: [session.scalars(sa.select(Order).with_for_update()).all(), order.lines],
    "assigns the same value": lambda session, order: setattr(order, "receipt", None),
    "rolls back": lambda session, order: [session.add(Order(id=2)), session.flush(), session.rollback()],
    "rolls a savepoint back": lambda session, order: in_savepoint(
        session, lambda: session.add(Line(id=2)), is_kept=False
    ),
}


@pytest.mark.parametrize("before", BEFORE)
def test_only_a_steps_own_open_write_makes_the_job_dead(mq: EchoMQ, engine, before):
    db = dependency(engine)

    @mq.job(max_attempts=1)
    def pay(how: str, session: Session = db) -> None:
        order = session.get(Order, 1)
        BEFORE[before](session, order)
        current_job().step("work", lambda: (WRITES | HARMLESS)[how](session, order) and None)

    sent = {how: pay.enqueue(how) for how in WRITES | HARMLESS}
    burst(mq, concurrency=1)
    ends = {how: (job.info().error or job.state())[: len(LEFT_OPEN)] for how, job in sent.items()}
    assert ends == dict.fromkeys(WRITES, LEFT_OPEN) | dict.fromkeys(HARMLESS, State.COMPLETED)
    assert "work" not in {step.name for how in WRITES for step in sent[how].info().steps}


def test_step_that_commits_is_recorded_and_its_write_stays(mq: EchoMQ, engine):
    db = dependency(engine)

    def add(session: Session) -> None:
        session.add(Order(id=2))
        session.commit()
        session.get(Order, 1)

    @mq.job
    def pay(session: Session = db) -> int:
        current_job().step("work", add, session)
        current_job().sleep("pause", 0)
        return session.scalar(sa.select(sa.func.count(Order.id)))

    job = pay.enqueue()
    burst(mq)
    assert job.get(0) == 2


def test_flush_under_autocommit_leaves_nothing_open(mq: EchoMQ, engine):
    db = dependency(engine.execution_options(isolation_level="AUTOCOMMIT"))

    @mq.job
    def pay(session: Session = db) -> None:
        current_job().step("work", lambda: WRITES["adds and flushes"](session, None) and None)

    job = pay.enqueue()
    burst(mq)
    assert job.state() is State.COMPLETED


@pytest.mark.parametrize("writer", ["the step", "another task"])
async def test_async_step_is_blamed_only_for_its_own_statements(mq: EchoMQ, engine, writer):
    driver = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+psycopg"}[engine.name]
    async_engine = create_async_engine(engine.url.set(drivername=driver), poolclass=sa.NullPool)

    async def session():
        async with AsyncSession(async_engine) as made:
            yield made

    db, started, written = Depends(session), asyncio.Event(), asyncio.Event()

    async def write(session: AsyncSession, who: str) -> None:
        await started.wait()
        if who == writer:
            await session.execute(sa.update(Order).values(receipt="r"))
            written.set()
        await written.wait()

    @mq.job
    async def pay(session: AsyncSession = db) -> None:
        step = current_job().astep("work", lambda: started.set() or write(session, "the step"))
        await asyncio.gather(step, write(session, "another task"))

    job = await pay.aenqueue()
    await Worker(mq, burst=True).serve()
    assert await job.astate() is (State.DEAD if writer == "the step" else State.COMPLETED)


@pytest.mark.parametrize(
    ("statement", "writes"),
    [
        ("/* a */ -- b\n update t set a = 1", True),
        ("WITH old AS (SELECT 1)\nDELETE FROM t", True),
        ("WITH gone AS ( /* c */ DELETE FROM t RETURNING a) SELECT * FROM gone", True),
        ("CALL pay(1)", True),
        ("WITH due AS (SELECT a FROM t FOR NO KEY UPDATE SKIP LOCKED) SELECT * FROM due", False),
        ("WITH due AS (SELECT replace (a, 'do it', 'call me') FROM t) SELECT * FROM due", False),
        ("SELECT * FROM t FOR UPDATE NOWAIT", False),
        ("SAVEPOINT s1", False),
    ],
)
def test_statement_counts_as_a_write_by_its_verb(statement: str, writes: bool):
    assert bool(WRITE.match(statement)) is writes
