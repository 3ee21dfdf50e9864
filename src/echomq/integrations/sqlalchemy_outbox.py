"""The outbox and `once` for SQLAlchemy.

All of it is written as blocking code. For an async engine it runs in SQLAlchemy's greenlet, as the ORM itself does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, TypeVar

import sqlalchemy as sa
from sqlalchemy import event, util
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.schema import CreateIndex, CreateTable

from echomq.app.app import App, periodic_tasks_of
from echomq.app.client.job_handle import Job
from echomq.app.client.sending import Chunk, Sent, asend_batches
from echomq.app.jobs.flow_tree import CallOrFlow
from echomq.app.jobs.session_writes import await_in_greenlet
from echomq.app.times import Seconds
from echomq.identity.errors import InvalidInputError
from echomq.integrations.outbox_relay import Relay, Table, check_database, forget_before, once_key
from echomq.protocol.limits import MAX_ONCE_KEY

R = TypeVar("R")

metadata: Final = sa.MetaData()
"""The two tables, for Alembic's `target_metadata`."""

_OUTBOX: Final = sa.Table(
    "echomq_outbox",
    metadata,
    sa.Column("id", sa.String(14), primary_key=True),
    sa.Column("call", sa.Text, nullable=False),
    sa.Column("added_at", sa.DateTime(timezone=True), nullable=False),
)
_ONCE: Final = sa.Table(
    "echomq_once",
    metadata,
    sa.Column("key", sa.String(MAX_ONCE_KEY), primary_key=True),
    sa.Column("added_at", sa.DateTime(timezone=True), nullable=False, index=True),
)
_INSERT: Final = _OUTBOX.insert()
_CREATE_LOCK: Final = int.from_bytes(b"echomq")


class Outbox:
    """Sends a job if, and only if, a transaction commits: `outbox = Outbox(mq, engine)`, beside `mq`.

    The app's workers use `engine` to send what a sender has left behind. Sessions may be of any engine for the same
    database. Raises `InvalidInputError` unless that is PostgreSQL or SQLite.
    """

    def __init__(self, mq: App, engine: sa.Engine | AsyncEngine) -> None:
        if not isinstance(mq, App):
            raise InvalidInputError(f"an outbox takes the EchoMQ whose jobs it sends, not {mq!r:.200}")
        if not isinstance(engine, sa.Engine | AsyncEngine):
            raise InvalidInputError(f"an outbox takes an Engine or an AsyncEngine, not {type(engine).__name__}")
        check_database(engine.dialect.name)
        self._mq = mq
        self._engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
        self._relay = Relay(mq)
        sweep = partial(self._relay.sweep, _Rows(self._engine))
        periodic_tasks_of(mq).append(partial(util.greenlet_spawn, sweep) if engine.dialect.is_async else sweep)

    def add(self, session: Session | scoped_session[Any], call: CallOrFlow[R]) -> Job[R]:
        """Write a job in the session's transaction, and send it after the commit: `outbox.add(session, send.s("ada"))`.

        The job is `absent` until it is sent. Its `after` and `expires` count from now, and its result is kept for at
        least an hour. A flow's handle is that of its last job. Raises `InvalidInputError` for a debounce or `replace`.
        """
        session = _blocking_session("add", session)
        job, text, is_new = self._relay.row_of(call)
        row = {"id": job.id, "call": text, "added_at": datetime.now(UTC)}
        if is_new:
            _connection(session).execute(_INSERT, row)
        else:
            _insert_if_new(session, _OUTBOX, row)
        session.info.setdefault(__name__, {}).setdefault(self._send_committed, []).append(job.id)
        return job

    async def aadd(self, session: AsyncSession | async_scoped_session[Any], call: CallOrFlow[R]) -> Job[R]:
        """Async version of `add`."""
        return await _async_session("add", session).run_sync(self.add, call)

    def once(self, session: Session | scoped_session[Any], key: str) -> bool:
        """Record `key` in the session's transaction. Return False if a committed transaction has recorded it already.

        While another transaction has recorded it and is still open, this waits. Raises `InvalidInputError` unless
        `key` is printable text of up to 200 characters.
        """
        row = {"key": once_key(key), "added_at": datetime.now(UTC)}
        return _insert_if_new(_blocking_session("once", session), _ONCE, row)

    async def aonce(self, session: AsyncSession | async_scoped_session[Any], key: str) -> bool:
        """Async version of `once`."""
        return await _async_session("once", session).run_sync(self.once, key)

    def create_tables(self) -> None:
        """Create the tables `echomq_outbox` and `echomq_once`, unless they exist."""
        self._run("create_tables", self._create_tables)

    async def acreate_tables(self) -> None:
        """Async version of `create_tables`."""
        await self._arun(self._create_tables)

    def flush(self) -> int:
        """Send all that is in the outbox now, as workers do every five seconds. Return the number of rows sent.

        Raises the error of the database or the server if one of them is away.
        """
        return self._run("flush", partial(self._relay.flush, _Rows(self._engine)))

    async def aflush(self) -> int:
        """Async version of `flush`."""
        return await self._arun(partial(self._relay.flush, _Rows(self._engine)))

    def forget(self, older_than: Seconds) -> int:
        """Delete the keys of `once` that are older than this, and return their number."""
        return self._run("forget", partial(self._forget, older_than))

    async def aforget(self, older_than: Seconds) -> int:
        """Async version of `forget`."""
        return await self._arun(partial(self._forget, older_than))

    def _run(self, method: str, work: Callable[[], R]) -> R:
        if self._engine.dialect.is_async:
            raise InvalidInputError(f"{method}() blocks, but this outbox has an AsyncEngine: await a{method}() instead")
        return work()

    async def _arun(self, work: Callable[[], R]) -> R:
        return await (util.greenlet_spawn(work) if self._engine.dialect.is_async else asyncio.to_thread(work))

    def _create_tables(self) -> None:
        with self._engine.begin() as db:
            if db.dialect.name == "postgresql":  # where IF NOT EXISTS fails if two processes start at once
                db.execute(sa.select(sa.func.pg_advisory_xact_lock(_CREATE_LOCK)))
            for table in metadata.sorted_tables:
                if not sa.inspect(db).has_table(table.name):  # asking needs no permission to create
                    db.execute(CreateTable(table, if_not_exists=True))
                    for index in table.indexes:
                        db.execute(CreateIndex(index, if_not_exists=True))

    def _forget(self, older_than: Seconds) -> int:
        before = forget_before(datetime.now(UTC), older_than)
        with self._engine.begin() as db:
            return db.execute(_ONCE.delete().where(_ONCE.c.added_at < before)).rowcount

    def _send_committed(self, session: Session, ids: Sequence[str]) -> None:
        bind = session.get_bind(clause=_INSERT)
        # A session may be part of a connection's transaction, which only a test never means to commit.
        if not (isinstance(bind, sa.Connection) and bind.in_transaction()) or self._mq.backend.test is not None:
            self._relay.send_committed(_Rows(bind), ids)


class _Rows(Table):
    def __init__(self, bind: sa.Engine | sa.Connection) -> None:
        self._bind = bind

    @contextmanager
    def _transaction(self) -> Generator[sa.Connection]:
        bind = self._bind
        with bind.connect() if isinstance(bind, sa.Engine) else nullcontext(bind) as db:  # noqa: SIM117
            with nullcontext() if db.in_transaction() else db.begin():
                yield db

    def ids_after(self, job_id: str, limit: int) -> Sequence[str]:
        ids = _OUTBOX.c.id
        with self._transaction() as db:
            return db.scalars(sa.select(ids).where(ids > job_id).order_by(ids).limit(limit)).all()

    def read(self, ids: Sequence[str]) -> dict[str, str]:
        with self._transaction() as db:
            return {row.id: row.call for row in db.execute(_OUTBOX.select().where(_OUTBOX.c.id.in_(ids)))}

    def delete(self, ids: Sequence[str]) -> None:
        with self._transaction() as db:
            db.execute(_OUTBOX.delete().where(_OUTBOX.c.id.in_(ids)))

    def send(self, mq: App, chunks: list[Chunk], record: Callable[[Sent], None]) -> None:
        if self._bind.dialect.is_async:
            await_in_greenlet(asend_batches(mq, chunks, record))
        else:
            super().send(mq, chunks, record)


def _send_added(session: Session, transaction: SessionTransaction) -> None:
    """Not `after_commit`, which also fires for a savepoint, and while the session still holds the pool's connection."""
    if transaction.parent is None:
        for send, ids in session.info.pop(__name__, {}).items():
            send(session, ids)


event.listen(Session, "after_transaction_end", _send_added)


def _connection(session: Session) -> sa.Connection:
    """Unlike `session.execute`, this does not flush the session, so it may be used during a flush."""
    return session.connection(bind_arguments={"clause": _INSERT})


def _insert_if_new(session: Session, table: sa.Table, row: dict[str, Any]) -> bool:
    db = _connection(session)
    insert = postgresql.insert(table) if db.dialect.name == "postgresql" else sqlite.insert(table)
    return db.execute(insert.on_conflict_do_nothing().returning(*table.primary_key), row).first() is not None


def _blocking_session(method: str, session: Session | scoped_session[Any]) -> Session:
    found: object = session() if isinstance(session, scoped_session) else session
    if not isinstance(found, Session):
        advice = f"await a{method}(...)" if isinstance(found, AsyncSession | async_scoped_session) else "give it one"
        raise InvalidInputError(f"{method} takes a Session first, not {type(session).__name__}: {advice}")
    return found


def _async_session(method: str, session: AsyncSession | async_scoped_session[Any]) -> AsyncSession:
    found: object = session() if isinstance(session, async_scoped_session) else session
    if not isinstance(found, AsyncSession):
        advice = f"call {method}(...)" if isinstance(found, Session | scoped_session) else "give it one"
        raise InvalidInputError(f"a{method} takes an AsyncSession first, not {type(session).__name__}: {advice}")
    return found
