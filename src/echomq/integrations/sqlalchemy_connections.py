"""Chooses the session connection that the outbox writes on, and lets the relay read only committed rows."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext
from typing import Any, Final, TypeGuard, TypeVar

import sqlalchemy as sa
from sqlalchemy import util
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

T = TypeVar("T")
Bind = sa.Engine | sa.Connection

_DATABASE_QUERIES: Final = {
    "postgresql": "SELECT current_database(), pg_postmaster_start_time()",
    "sqlite": "SELECT file FROM pragma_database_list WHERE name = 'main'",
}


def binds_for(session: Session, insert: sa.Insert) -> list[Bind]:
    """Return the bind that the session would choose for a write, if it has one, and then its other binds."""
    untyped_session: Any = session
    # `binds` is private before SQLAlchemy 2.1.
    named: dict[object, Bind] = getattr(session, "_Session__binds", None) or getattr(session, "binds", {})
    others = [] if insert.table in named else list(named.values())
    # Pretend that the session is flushing while it chooses a bind. A routing session like the one in SQLAlchemy's
    # manual would otherwise send the INSERT to a read replica.
    was_flushing, untyped_session._flushing = getattr(session, "_flushing", False), True  # noqa: SLF001
    try:
        return [session.get_bind(clause=insert), *others]
    except UnboundExecutionError:
        if not others:
            raise
        return others
    finally:
        untyped_session._flushing = was_flushing  # noqa: SLF001


def nearest(binds: list[Bind], url: sa.URL) -> list[Bind]:
    """Return the binds whose URL is most similar to `url`.

    An exact match is not required, because a database may have several addresses, such as that of its connection
    pooler.
    """
    if len(binds) == 1:
        return binds

    def similarity(bind: Bind) -> tuple[bool, ...]:
        bind_url = bind.engine.url
        return (
            bind_url.database == url.database,
            bind_url.host == url.host,
            bind_url.port == url.port,
            bind_url.query == url.query,
        )

    best = max(map(similarity, binds))
    return [bind for bind in dict.fromkeys(binds) if similarity(bind) == best]


def empty_pool(engine: sa.Engine) -> None:
    """Make the engine open new connections from now on, unless its database is in memory and would be lost."""
    is_in_memory = engine.url.database in (None, "", ":memory:") or engine.url.query.get("mode") == "memory"
    if not (engine.dialect.name == "sqlite" and is_in_memory):
        # An async connection can only be closed on its own event loop, so it is dropped instead.
        engine.dispose(close=not engine.dialect.is_async)


def is_in_transaction(bind: Bind) -> TypeGuard[sa.Connection]:
    """Return whether a statement on `bind` would join a transaction that somebody else has begun."""
    return isinstance(bind, sa.Connection) and bind.in_transaction()


def autocommits(db: sa.Connection) -> bool:
    """Return whether the driver commits writes automatically. For SQLite, call this after a write."""
    if db.dialect.name == "sqlite":
        return not getattr(db.connection.driver_connection, "in_transaction", True)
    return bool(getattr(db.connection.dbapi_connection, "autocommit", False))


def would_autocommit(db: sa.Connection, table: sa.Table, options: dict[str, Any]) -> bool:
    """Return whether the next write to `table` would be committed at once. SQLite's driver may yet begin for it."""
    if db.dialect.name == "sqlite" and autocommits(db):
        driver: Any = db.connection.driver_connection
        if not db.dialect.is_async:
            return driver.isolation_level is None or getattr(driver, "autocommit", None) is True
        db.execute(table.delete().where(sa.false()), execution_options=options)  # aiosqlite hides its `autocommit`
    return autocommits(db)


def host_of(url: sa.URL) -> str | None:
    """Return a database's host as `SetUpChecks` takes it."""
    if url.get_backend_name() != "postgresql":
        return None
    return url.host or url.normalized_query.get("host", ("",))[0]


def address_of(url: sa.URL) -> object:
    """Return the parts of a URL that choose the database."""
    if url.get_backend_name() == "sqlite":
        return os.path.realpath(url.database or "")
    return host_of(url), url.port, url.database


def database_of(db: sa.Connection) -> object:
    """Return a value that tells a database from all others, whichever pooler or path has led to it."""
    query = _DATABASE_QUERIES.get(db.dialect.name)
    return query and db.exec_driver_sql(query).all()


def on_new_connection(engine: sa.Engine, ask: Callable[[sa.Connection], T]) -> T:
    """Call `ask` on a connection outside the engine's pool, which may be exhausted or belong to another event loop.

    No event loop may be running in this thread.
    """

    def connect_and_ask() -> T:
        pool = engine.pool.recreate()
        try:
            with sa.Connection(engine, pool.connect()) as db:
                return ask(db)
        finally:
            pool.dispose()

    return asyncio.run(util.greenlet_spawn(connect_and_ask)) if engine.dialect.is_async else connect_and_ask()


def shares_open_transaction(pool: sa.Pool) -> bool:
    """Return whether the pool would hand out a shared connection that already has an open transaction."""
    held: Any = None
    if isinstance(pool, sa.StaticPool) and pool.connection.in_use:
        held = pool.connection
    # A SingletonThreadPool keeps the current thread's connection in `_fairy`.
    elif in_this_thread := getattr(getattr(pool, "_fairy", None), "current", None):
        held = in_this_thread()
    return held is not None and getattr(held.driver_connection, "in_transaction", True)


@contextmanager
def reading_committed(bind: Bind) -> Generator[sa.Connection]:
    """Yield a connection whose transaction sees only committed rows.

    If `bind` is a connection that is already in a transaction, as in a test, it is yielded unchanged.
    """
    if is_in_transaction(bind):
        yield bind
        return
    is_engine = isinstance(bind, sa.Engine)
    is_shared = is_engine and shares_open_transaction(bind.engine.pool)
    with bind.connect() if isinstance(bind, sa.Engine) else nullcontext(bind) as db:
        if db.dialect.name == "sqlite":
            if not is_shared:
                # Roll back first, because a failed COMMIT leaves its transaction open, even after the connection has
                # returned to the pool.
                db.connection.rollback()
            with db.begin(), _without_dirty_reads(db):
                yield db
            return
        # Use READ COMMITTED. At a stricter isolation level, two relays that delete the same rows at once would get
        # serialization errors, and could make a user's commit fail too.
        level = db.get_execution_options().get("isolation_level", db.default_isolation_level)
        if is_engine and level != "READ COMMITTED" and not autocommits(db):
            db.execution_options(isolation_level="READ COMMITTED")
        with db.begin():
            yield db


@contextmanager
def _without_dirty_reads(db: sa.Connection) -> Generator[None]:
    """Turn off SQLite's `read_uncommitted` for the duration of the block.

    This uses a PRAGMA, because setting `isolation_level` would also change when the driver sends BEGIN.
    """
    if is_dirty := db.get_isolation_level() == "READ UNCOMMITTED":
        db.exec_driver_sql("PRAGMA read_uncommitted = 0")
    try:
        yield
    finally:
        if is_dirty:
            db.exec_driver_sql("PRAGMA read_uncommitted = 1")
