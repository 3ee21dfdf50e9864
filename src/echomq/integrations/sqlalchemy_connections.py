"""Which of a session's connections the outbox writes on, and how its relay sees only what has been committed."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, nullcontext
from typing import Any

import sqlalchemy as sa
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

Bind = sa.Engine | sa.Connection


def binds_for(session: Session, insert: sa.Insert) -> list[Bind]:
    """Return the bind that the session would choose for a write, if it has one, and then its other binds."""
    inside: Any = session
    # `binds` is private before SQLAlchemy 2.1.
    named: dict[object, Bind] = getattr(session, "_Session__binds", None) or getattr(session, "binds", {})
    others = [] if insert.table in named else list(named.values())
    # The router in SQLAlchemy's manual sends an INSERT to a replica unless `_flushing` is set.
    was_flushing, inside._flushing = getattr(session, "_flushing", False), True  # noqa: SLF001
    try:
        return [session.get_bind(clause=insert), *others]
    except UnboundExecutionError:
        if not others:
            raise
        return others
    finally:
        inside._flushing = was_flushing  # noqa: SLF001


def nearest(binds: list[Bind], url: sa.URL) -> list[Bind]:
    """Return the binds whose address is most like `url`. A database may have several, such as that of its pooler."""

    def likeness(bind: Bind) -> tuple[bool, ...]:
        its = bind.engine.url
        return its.database == url.database, its.host == url.host, its.port == url.port, its.query == url.query

    best = max(map(likeness, binds))
    return [bind for bind in dict.fromkeys(binds) if likeness(bind) == best]


def autocommits(db: sa.Connection) -> bool:
    """Return whether the driver has committed by itself what was written. For SQLite, ask after a write."""
    if db.dialect.name == "sqlite":
        return not getattr(db.connection.driver_connection, "in_transaction", True)
    return bool(getattr(db.connection.dbapi_connection, "autocommit", False))


def shares_open_transaction(pool: sa.Pool) -> bool:
    """Return whether the pool would hand out a connection on which somebody else's transaction is open."""
    held: Any = None
    if isinstance(pool, sa.StaticPool) and pool.connection.in_use:
        held = pool.connection
    elif in_this_thread := getattr(getattr(pool, "_fairy", None), "current", None):  # of a SingletonThreadPool
        held = in_this_thread()
    return held is not None and getattr(held.driver_connection, "in_transaction", True)


@contextmanager
def reading_committed(bind: Bind) -> Generator[sa.Connection]:
    """Yield a connection whose transaction sees only committed rows, or one that is in a test's own transaction."""
    if isinstance(bind, sa.Connection) and bind.in_transaction():
        yield bind
        return
    is_engine = isinstance(bind, sa.Engine)
    is_shared = is_engine and shares_open_transaction(bind.engine.pool)
    with bind.connect() if isinstance(bind, sa.Engine) else nullcontext(bind) as db:
        if db.dialect.name == "sqlite":
            if not is_shared:
                db.connection.rollback()  # a COMMIT that fails leaves its transaction open, even in the pool
            with db.begin(), _without_dirty_reads(db):
                yield db
            return
        # At a higher level, two that delete rows at once would fail each other, and could fail a user's commit.
        level = db.get_execution_options().get("isolation_level", db.default_isolation_level)
        if is_engine and level != "READ COMMITTED" and not autocommits(db):
            db.execution_options(isolation_level="READ COMMITTED")
        with db.begin():
            yield db


@contextmanager
def _without_dirty_reads(db: sa.Connection) -> Generator[None]:
    """Not by `isolation_level`, which would also change when the driver sends BEGIN."""
    if is_dirty := db.get_isolation_level() == "READ UNCOMMITTED":
        db.exec_driver_sql("PRAGMA read_uncommitted = 0")
    try:
        yield
    finally:
        if is_dirty:
            db.exec_driver_sql("PRAGMA read_uncommitted = 1")
