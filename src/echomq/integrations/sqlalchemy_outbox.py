"""The outbox and `once` for SQLAlchemy.

The implementation is blocking code. For an async engine it runs in SQLAlchemy's greenlet, as the ORM itself does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, TypeVar

import sqlalchemy as sa
from sqlalchemy import event, util
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.schema import CreateIndex, CreateTable

from echomq.app.app import App
from echomq.app.client.job_handle import Job
from echomq.app.client.sending import Chunk, Sent, asend_batches
from echomq.app.jobs.flow_tree import CallOrFlow, as_one
from echomq.app.jobs.resuming.session_writes import await_in_greenlet
from echomq.app.time_arguments import Seconds
from echomq.helpers.forks import on_preload
from echomq.identity.errors import InvalidInputError
from echomq.integrations.outbox_relay import Relay
from echomq.integrations.outbox_table import (
    BYTE_ORDER,
    SCHEMA_OF_TABLE,
    WITHOUT_SYNC,
    Table,
    check_database,
    forget_before,
    once_key,
)
from echomq.integrations.sqlalchemy_connections import (
    Bind,
    address_of,
    autocommits,
    binds_for,
    database_of,
    empty_pool,
    host_of,
    is_in_transaction,
    nearest,
    on_new_connection,
    reading_committed,
    shares_open_transaction,
    would_autocommit,
)
from echomq.protocol.call import Plan
from echomq.protocol.limits import MAX_ONCE_KEY

R = TypeVar("R")

metadata: Final = sa.MetaData()
"""The metadata of the tables `echomq_outbox` and `echomq_once`, for Alembic's `target_metadata`."""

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
_SCHEMA: Final = sa.literal_column(SCHEMA_OF_TABLE, sa.Text)
# Build the statements of every commit once, since that takes SQLAlchemy longer than running them.
_INSERT_WITH_SCHEMA: Final = _INSERT.returning(_SCHEMA)
_HAS_ID: Final = _OUTBOX.c.id.in_(sa.bindparam("ids", expanding=True))
_READ: Final = sa.select(_OUTBOX.c.id, _OUTBOX.c.call).where(_HAS_ID)
_DELETE: Final = _OUTBOX.delete().where(_HAS_ID)
_DELETE_WITHOUT_SYNC: Final = _DELETE.where(sa.text(WITHOUT_SYNC))
_CREATE_LOCK: Final = int.from_bytes(b"echomq")
_WRITTEN_CONNECTIONS_KEY: Final = f"{__name__} connections"

_CHOOSE_BIND_HINT: Final = 'choose the database with binds={echomq.outbox.metadata.tables["echomq_outbox"]: engine}'
_AUTOCOMMIT: Final = (
    "the session uses AUTOCOMMIT, so a rollback could not undo an added job or a once() key: turn AUTOCOMMIT off"
)
_SAVEPOINT: Final = (
    "SQLite committed a job or a once() key when its savepoint was released, because the driver sent no BEGIN: set "
    'connect_args={"autocommit": False}'
)
_OTHER_DATABASE: Final = (
    "the session uses another database than the outbox's engine, so workers would not find the job: create an Outbox "
    f"for each database or, if the session has both, {_CHOOSE_BIND_HINT}"
)
_TWO_ONCE_TABLES: Final = (
    "the session has binds for the outbox's database, but its default database has the table echomq_once too, so "
    f"once() can't tell which of them commits the work: {_CHOOSE_BIND_HINT}"
)
_NO_TABLE: Final = (
    "echomq_outbox is not in the schema of the outbox's engine, so workers would not find the job, whatever the "
    "session's schema_translate_map: call the outbox's create_tables()"
)
_SEARCH_PATH: Final = (
    "the session's search_path leads to an echomq_outbox that workers don't read: drop that table and call "
    'create_tables(), or create the outbox with engine.execution_options(schema_translate_map={None: "public"})'
)
_SHARED_CONNECTION: Final = (
    "the outbox cannot send its jobs while a transaction is open on the shared connection of a StaticPool or "
    "SingletonThreadPool: use another poolclass and, for SQLite, a database file"
)


class Outbox:
    """Sends a job if, and only if, a transaction commits. Create it beside the app: `outbox = Outbox(mq, engine)`.

    Args:
        mq: The app.
        engine: The engine, sync or async, that the app's workers use to send any jobs left in the outbox. Sessions may
            use any engine for the same database.

    Raises:
        InvalidInputError: The database is neither PostgreSQL nor SQLite.
    """

    def __init__(self, mq: App, engine: sa.Engine | AsyncEngine) -> None:
        if not isinstance(mq, App):
            raise InvalidInputError(f"an outbox takes an EchoMQ app as its first argument, not {mq!r:.200}")
        if not isinstance(engine, sa.Engine | AsyncEngine):
            raise InvalidInputError(f"an outbox takes an Engine or an AsyncEngine, not {type(engine).__name__}")
        check_database(engine.dialect.name)
        self._mq = mq
        self._engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
        on_preload(self._engine, empty_pool)
        self._relay = Relay(mq, host_of(engine.url))
        schemas: dict[str | None, str | None] = engine.get_execution_options().get("schema_translate_map") or {}
        self._schema = schemas.get(None)
        self._has_table = False
        self._rows = _Rows(self._engine, self._schema, self._relay)
        sweep = partial(self._relay.sweep, self._rows)
        mq.internal_periodic_tasks.append(partial(util.greenlet_spawn, sweep) if engine.dialect.is_async else sweep)

    def add(self, session: Session | scoped_session[Any], call: CallOrFlow[R]) -> Job[R]:
        """Write a job in the session's transaction, and send it after the commit: `outbox.add(session, send.s("ada"))`.

        The job is `absent` until it is sent. Its `after` and `expires` count from now. Unless it has an `own_id`, its
        result is kept for at least an hour. A flow's handle is that of its last job. Raises `InvalidInputError` for a
        debounce or `replace`, and for a session whose rollback would keep the row, or whose rows no worker would find.
        """
        session = _blocking_session("add", session)
        job, text, is_new = self._relay.row_of(as_one("outbox", call, self._mq))
        bind = self._bind_among(binds_for(session, _INSERT))
        db = _connection(session, bind)
        self._check_database(db)
        self._check_autocommit(session, db, _OUTBOX, self._schema)
        row = {"id": job.id, "call": text, "added_at": datetime.now(UTC)}
        schema = self._write(db, _INSERT if is_new else _insert_if_new(db, _OUTBOX), row)
        session.info.setdefault(__name__, {}).setdefault((self._send_committed, bind, schema), []).append(job)
        return job

    async def aadd(self, session: AsyncSession | async_scoped_session[Any], call: CallOrFlow[R]) -> Job[R]:
        """Async version of `add`."""
        return await _async_session("add", session).run_sync(self.add, call)

    def once(self, session: Session | scoped_session[Any], key: str) -> bool:
        """Record `key` in the session's transaction. Return False if a committed transaction has recorded it already.

        If another open transaction has recorded the same key, this waits for that transaction to end. Above
        PostgreSQL's default isolation level, it may fail instead, and returns False in a retry. Raises
        `InvalidInputError` unless `key` is printable text of up to 200 characters, and if the key and the work would be
        committed separately.
        """
        row = {"key": once_key(key), "added_at": datetime.now(UTC)}
        session = _blocking_session("once", session)
        binds = binds_for(session, _INSERT)
        if binds[0] not in nearest(binds, self._engine.url):
            default = _connection(session, binds[0])
            if _has_table(default, _ONCE, default.schema_for_object(_ONCE)):
                raise InvalidInputError(_TWO_ONCE_TABLES)
        db = _connection(session, self._bind_among(binds))
        self._check_autocommit(session, db, _ONCE, db.schema_for_object(_ONCE))
        return db.execute(_insert_if_new(db, _ONCE).returning(_ONCE.c.key), row).first() is not None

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
        """Send this app's jobs in the outbox now, as workers do every five seconds. Return the number of rows sent.

        It raises if the database or the server is down, if the server evicts jobs, or without the right to delete.
        """
        return self._run("flush", partial(self._relay.flush, self._rows))

    async def aflush(self) -> int:
        """Async version of `flush`."""
        return await self._arun(partial(self._relay.flush, self._rows))

    def forget(self, older_than: Seconds) -> int:
        """Delete the keys that `once` recorded more than `older_than` ago, and return how many."""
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
            if db.dialect.name == "postgresql":  # in PostgreSQL, IF NOT EXISTS fails if two processes start at once
                db.execute(sa.select(sa.func.pg_advisory_xact_lock(_CREATE_LOCK)))
            for table in metadata.sorted_tables:
                if not _has_table(db, table, self._schema):  # this check needs no CREATE permission
                    db.execute(CreateTable(table, if_not_exists=True))
                    for index in table.indexes:
                        db.execute(CreateIndex(index, if_not_exists=True))

    def _forget(self, older_than: Seconds) -> int:
        before = forget_before(datetime.now(UTC), older_than)
        with self._engine.begin() as db:
            return db.execute(_ONCE.delete().where(_ONCE.c.added_at < before)).rowcount

    def _bind_among(self, binds: list[Bind]) -> Bind:
        bind, *equally_near = nearest(binds, self._engine.url)
        if any(other.engine.url.database == bind.engine.url.database for other in equally_near):
            raise InvalidInputError(
                f"the session has several binds for the outbox's database, which commit separately: {_CHOOSE_BIND_HINT}"
            )
        return bind

    def _differs_for_workers(self, key: object, db: sa.Connection, ask: Callable[[sa.Connection], object]) -> bool:
        theirs = partial(on_new_connection, self._engine, ask)
        return self._relay.checks.differs_for_workers(key, partial(ask, db), theirs)

    def _check_database(self, db: sa.Connection) -> None:
        """Raise unless workers read the table that `add` would write to, apart from the session's search_path."""
        url, own = db.engine.url, self._engine.url
        if url != own and address_of(url) != address_of(own) and self._differs_for_workers(url, db, database_of):
            raise InvalidInputError(_OTHER_DATABASE)
        if not self._has_table and db.schema_for_object(_OUTBOX) != self._schema:
            self._has_table = _has_table(db, _OUTBOX, self._schema)
            if not self._has_table:
                raise InvalidInputError(_NO_TABLE)

    def _write(self, db: sa.Connection, insert: sa.Insert, row: dict[str, Any]) -> str | None:
        """Insert a row in the workers' schema, whatever the session's schema map. Return the schema used."""
        options = _in_schema(self._schema)
        if self._schema is not None or db.dialect.name == "sqlite":
            db.execute(insert, row, execution_options=options)
            return self._schema
        insert = _INSERT_WITH_SCHEMA if insert is _INSERT else insert.returning(_SCHEMA)
        schema: str | None = db.scalar(insert, row, execution_options=options)
        is_usual = schema in (None, self._engine.dialect.default_schema_name)
        if not is_usual and self._differs_for_workers(schema, db, lambda each: each.scalar(sa.select(_SCHEMA))):
            db.execute(_OUTBOX.delete().where(_OUTBOX.c.id == row["id"]), execution_options=options)
            raise InvalidInputError(_SEARCH_PATH)
        return schema

    def _check_autocommit(self, session: Session, db: sa.Connection, table: sa.Table, schema: str | None) -> None:
        """Raise if a write to `table` would be autocommitted, since a rollback could not undo it.

        On SQLite, a savepoint may commit the write later on, so remember the connection for `_send_added` to check
        again.
        """
        if would_autocommit(db, table, _in_schema(schema)):
            raise InvalidInputError(_AUTOCOMMIT)
        if db.dialect.name == "sqlite":
            session.info.setdefault(_WRITTEN_CONNECTIONS_KEY, {})[db] = self._relay

    def _send_committed(self, bind: Bind, schema: str | None, jobs: Sequence[Job[object]]) -> None:
        # The session may have joined an outer transaction that is still open on the connection. In that case, send the
        # rows only in test mode, because a test never commits that transaction.
        if not is_in_transaction(bind) or self._mq.backend.test is not None:
            self._relay.send_committed(_Rows(bind, schema, self._relay), jobs)


class _Rows(Table):
    def __init__(self, bind: Bind, schema: str | None, relay: Relay) -> None:
        self._bind, self._schema, self._relay = bind, schema, relay

    def _execute(self, statement: sa.Executable, **values: object) -> Sequence[Any]:
        with reading_committed(self._bind) as db:
            result = db.execute(statement, values, execution_options=_in_schema(self._schema))
            return result.all() if result.returns_rows else ()

    def ids_after(self, job_id: str, limit: int) -> Sequence[str]:
        ids = _OUTBOX.c.id
        return self._select_ids(sa.select(ids).where(ids > job_id).order_by(ids).limit(limit))

    def oldest_ids(self, limit: int) -> Sequence[str]:
        ids = _OUTBOX.c.id
        return self._select_ids(sa.select(ids).order_by(ids.collate(BYTE_ORDER[self._bind.dialect.name])).limit(limit))

    def _select_ids(self, query: sa.Executable) -> Sequence[str]:
        if shares_open_transaction(self._bind.engine.pool):
            self._relay.warn(_SHARED_CONNECTION)
            return ()
        return [row.id for row in self._execute(query)]

    def read(self, ids: Sequence[str]) -> dict[str, str]:
        return {row.id: row.call for row in self._execute(_READ, ids=ids)}

    def delete(self, ids: Sequence[str]) -> None:
        may_skip_sync = self._bind.dialect.name == "postgresql" and not is_in_transaction(self._bind)
        self._execute(_DELETE_WITHOUT_SYNC if may_skip_sync else _DELETE, ids=ids)

    def send(self, mq: App, chunks: list[Chunk], record: Callable[[Sent], None]) -> None:
        if self._bind.dialect.is_async:
            await_in_greenlet(asend_batches(mq, chunks, record))
        else:
            super().send(mq, chunks, record)

    def run(self, mq: App, plan: Plan[None]) -> None:
        if self._bind.dialect.is_async:
            await_in_greenlet(mq.arun(plan))
        else:
            super().run(mq, plan)


def _send_added(session: Session, transaction: SessionTransaction) -> None:
    """When a session's outermost transaction ends, send the jobs that it added.

    This listens to `after_transaction_end`, because `after_commit` also fires for a savepoint, and fires while the
    session still holds its pooled connection.
    """
    for db, relay in session.info.get(_WRITTEN_CONNECTIONS_KEY, {}).items():
        if db.in_transaction() and not db.invalidated and autocommits(db):
            relay.warn(_SAVEPOINT)
    if transaction.parent is None:
        session.info.pop(_WRITTEN_CONNECTIONS_KEY, None)
        for (send, bind, schema), jobs in session.info.pop(__name__, {}).items():
            send(bind, schema, jobs)


event.listen(Session, "after_transaction_end", _send_added)


def _connection(session: Session, bind: Bind) -> sa.Connection:
    """Return the session's connection for `bind`.

    Unlike `session.execute`, this does not flush the session, so it can be used during a flush.
    """
    return session.connection(bind_arguments={"bind": bind})


def _in_schema(schema: str | None) -> dict[str, Any]:
    """Return execution options that run a statement in `schema`, overriding the connection's schema map."""
    return {"schema_translate_map": None if schema is None else {None: schema}}


def _has_table(db: sa.Connection, table: sa.Table, schema: str | None) -> bool:
    return sa.inspect(db).has_table(table.name, schema)


def _insert_if_new(db: sa.Connection, table: sa.Table) -> sa.Insert:
    insert = postgresql.insert(table) if db.dialect.name == "postgresql" else sqlite.insert(table)
    return insert.on_conflict_do_nothing()


def _blocking_session(method: str, session: Session | scoped_session[Any]) -> Session:
    found: object = session() if isinstance(session, scoped_session) else session
    if not isinstance(found, Session):
        advice = f"await a{method}(...)" if isinstance(found, AsyncSession | async_scoped_session) else "pass one"
        raise InvalidInputError(
            f"{method}() takes a Session as its first argument, not {type(session).__name__}: {advice}"
        )
    return found


def _async_session(method: str, session: AsyncSession | async_scoped_session[Any]) -> AsyncSession:
    found: object = session() if isinstance(session, async_scoped_session) else session
    if not isinstance(found, AsyncSession):
        advice = f"call {method}(...)" if isinstance(found, Session | scoped_session) else "pass one"
        raise InvalidInputError(
            f"a{method}() takes an AsyncSession as its first argument, not {type(session).__name__}: {advice}"
        )
    return found
