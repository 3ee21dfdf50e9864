"""The outbox and `once`, implemented on Django's database connections.

This module uses raw SQL, because saving a model would send signals, whose receivers might send tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import cache, partial
from itertools import batched, groupby
from typing import Any, Final, TypeVar

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy

from echomq.app.client.job_handle import Job
from echomq.app.jobs.flow_tree import CallOrFlow, as_one
from echomq.app.time_arguments import Seconds
from echomq.django._app import ALIAS, OPTIONS, mq
from echomq.django._commit_hooks import Held, send_after
from echomq.django._modules import import_module_of
from echomq.django._settings import misconfigured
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

R = TypeVar("R")

_INSERT: Final = "INSERT INTO echomq_outbox (id, call, added_at) VALUES "
_ROWS_PER_INSERT: Final = 250
_INSERT_KEY: Final = "INSERT INTO echomq_once (key, added_at) VALUES (%s, %s)"
_IF_NEW: Final = " ON CONFLICT DO NOTHING"

_SEARCH_PATH: Final = (
    "the search_path leads to an echomq_outbox that workers don't read: keep that table only in the schema that new "
    "connections use (with django-tenants, list echomq.django in SHARED_APPS and not in TENANT_APPS)"
)
_MANUAL: Final = (
    "after set_autocommit(False), jobs may wait for a worker to send them, and flush() or a savepoint on SQLite can "
    "send jobs that you later roll back: leave autocommit on and use transaction.atomic()"
)


class _Rows(Table):
    def ids_after(self, job_id: str, limit: int) -> Sequence[str]:
        with connections[DEFAULT_DB_ALIAS].cursor() as cursor:
            cursor.execute("SELECT id FROM echomq_outbox WHERE id > %s ORDER BY id LIMIT %s", [job_id, limit])
            return [found for (found,) in cursor.fetchall()]

    def oldest_ids(self, limit: int) -> Sequence[str]:
        db = connections[DEFAULT_DB_ALIAS]
        query = f'SELECT id FROM echomq_outbox ORDER BY id COLLATE "{BYTE_ORDER[db.vendor]}" LIMIT %s'  # noqa: S608
        with db.cursor() as cursor:
            cursor.execute(query, [limit])
            return [found for (found,) in cursor.fetchall()]

    def read(self, ids: Sequence[str]) -> dict[str, str]:
        with connections[DEFAULT_DB_ALIAS].cursor() as cursor:
            cursor.execute("SELECT id, call FROM echomq_outbox" + _where_id_in(ids), ids)  # noqa: S608
            return dict(cursor.fetchall())

    def delete(self, ids: Sequence[str]) -> None:
        db, statement = connections[DEFAULT_DB_ALIAS], "DELETE FROM echomq_outbox" + _where_id_in(ids)  # noqa: S608
        if db.vendor != "postgresql" or not db.get_autocommit():  # without autocommit, the transaction is the caller's
            _execute(db, statement, *ids)
            return
        statement += f" AND {WITHOUT_SYNC}"
        try:
            _execute(db, statement, *ids)
        except OperationalError:
            # If PostgreSQL's default isolation level is stricter than READ COMMITTED, the delete can conflict with
            # another process that deletes the same rows. Retry it at READ COMMITTED.
            with transaction.atomic():
                _execute(db, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
                _execute(db, statement, *ids)


def _database_host() -> str | None:
    database = connections.settings[DEFAULT_DB_ALIAS]
    return None if "sqlite" in database["ENGINE"] else database["HOST"] or ""


_relay: Final = Relay(mq, _database_host(), cache(import_module_of))
_rows: Final = _Rows()


def add(connection: BaseDatabaseWrapper, call: CallOrFlow[R]) -> Job[R]:
    """Write a job in the default database's transaction, and send it after the commit.

    The job is `absent` until it is sent. Its `after` and `expires` count from now. Unless it has an `own_id`, its
    result is kept for at least an hour. A flow's handle is that of its last job. Raises `InvalidInputError` for a
    debounce or `replace`, or if no worker would find the row, and `ImproperlyConfigured` unless the backend has the
    option `"outbox": True`.
    """
    _check_is_on()
    db = _database("add", connection)
    if db.alias != DEFAULT_DB_ALIAS:
        raise InvalidInputError(f"the outbox must use the default database, which workers read, not {db.alias!r}")
    planned = as_one("outbox", call, mq)
    job, text, is_new = _relay.row_of(planned)
    _store(db, [(job, text, is_new)])
    # Unlike that of a waiting send, this handle refuses nothing, and never stands for another job.
    _send_at_commit(db, [Held(send_rows, [planned], job.id, [job])])
    return job


def hold(jobs: Sequence[Held], on_commit: Callable[[], None] = lambda: None) -> None:
    """Like `add`, for the jobs of a send that waits for the commit. They already have their ids and handles."""
    _check_is_on()
    db = connections[DEFAULT_DB_ALIAS]
    _store(db, [_relay.row_of(job.tops[0], job.id) for job in jobs])
    _send_at_commit(db, jobs, on_commit)


def send_rows(jobs: Sequence[Held]) -> None:
    """Send the rows of these jobs, which have been committed."""
    _relay.send_committed(_rows, [job.handles[0] for job in jobs])


def store_and_send(jobs: Sequence[Held]) -> None:
    """Send jobs by way of the outbox, while the default database is in no atomic block."""
    hold([Held(send_rows, job.tops, job.id, job.handles) for job in jobs])


def _send_at_commit(
    db: BaseDatabaseWrapper, jobs: Sequence[Held], on_commit: Callable[[], None] = lambda: None
) -> None:
    # With manual transaction management, `on_commit` callbacks don't run, so leave the jobs in the outbox.
    if not _warn_if_manual(db) or db.in_atomic_block:
        send_after([db] if db.in_atomic_block else [], jobs, on_commit)


def once(connection: BaseDatabaseWrapper, key: str) -> bool:
    """Record `key` in the connection's transaction. Return False if a committed transaction has recorded it already.

    If another open transaction has recorded the key, this waits for that transaction to end. Raises `InvalidInputError`
    outside an atomic block, and unless `key` is printable text of up to 200 characters.
    """
    db = _database("once", connection)
    if not db.in_atomic_block:
        raise InvalidInputError(
            "once() would commit its key before the work is done: put both inside `with transaction.atomic():`"
        )
    _warn_if_manual(db)
    return _execute(db, _INSERT_KEY + _IF_NEW, once_key(key), _now(db)) > 0


def flush() -> int:
    """Send this project's jobs in the outbox now, as workers do every five seconds. Return the number of rows sent.

    It raises if the database or the server is down, if the server evicts jobs, or without the right to delete. In an
    atomic block, it raises `InvalidInputError`.
    """
    _check_is_on()
    if connections[DEFAULT_DB_ALIAS].in_atomic_block and mq.backend.test is None:
        raise InvalidInputError(
            "flush() would send jobs that may still be rolled back: call it outside the atomic block"
        )
    _warn_if_manual(connections[DEFAULT_DB_ALIAS])
    return _relay.flush(_rows)


def forget(older_than: Seconds, *, using: str = DEFAULT_DB_ALIAS) -> int:
    """Delete the keys recorded by `once` that are older than `older_than`, and return how many were deleted."""
    db = connections[using]
    before = forget_before(datetime.now(UTC), older_than)
    return _execute(db, "DELETE FROM echomq_once WHERE added_at < %s", _time(db, before))


def turn_on() -> None:
    """Make workers sweep the outbox. Raises `ImproperlyConfigured` if the default database does not support it."""
    db = connections[DEFAULT_DB_ALIAS]
    try:
        check_database(db.vendor)
    except InvalidInputError as error:
        raise misconfigured(ALIAS, error) from None
    if not db.settings_dict["AUTOCOMMIT"]:
        raise misconfigured(
            ALIAS, "the outbox relies on Django's commit hooks: turn on AUTOCOMMIT for the default database"
        )
    mq.internal_periodic_tasks.append(partial(_relay.sweep, _rows))


def _check_is_on() -> None:
    if not OPTIONS.outbox:
        raise misconfigured(
            ALIAS or "default",
            'the outbox is not enabled, so no worker would send its jobs: set "outbox": True in OPTIONS',
        )


def _store(db: BaseDatabaseWrapper, rows: Sequence[tuple[Job[Any], str, bool]]) -> None:
    """Insert the rows that `Relay.row_of` has made, many with each statement."""
    for is_new, alike in groupby(rows, lambda row: row[2]):
        for page in batched(alike, _ROWS_PER_INSERT, strict=False):
            _insert(db, [(job.id, text) for job, text, _ in page], "" if is_new else _IF_NEW)


def _insert(db: BaseDatabaseWrapper, rows: Sequence[tuple[str, str]], on_conflict: str) -> None:
    """Insert rows. If they went to another schema than a new connection would read, take them back and raise."""
    insert, now = _INSERT + ", ".join(["(%s, %s, %s)"] * len(rows)) + on_conflict, _now(db)
    values: list[Any] = [value for row in rows for value in (*row, now)]
    if db.vendor != "postgresql":
        _execute(db, insert, *values)
        return
    with transaction.mark_for_rollback_on_error(db.alias), db.cursor() as cursor:
        cursor.execute(f"{insert} RETURNING {SCHEMA_OF_TABLE}", values)
        (schema,) = cursor.fetchone() or ("public",)
    if schema != "public" and _relay.checks.differs_for_workers(schema, lambda: schema, _schema_of_new_connection):
        _rows.delete([job_id for job_id, _ in rows])
        raise InvalidInputError(_SEARCH_PATH)


def _schema_of_new_connection() -> object:
    """Return the schema in which a new thread's connection finds the outbox table, or None."""
    with closing(connections[DEFAULT_DB_ALIAS]) as db, db.cursor() as cursor:
        cursor.execute(f"SELECT {SCHEMA_OF_TABLE}")
        return cursor.fetchone()[0]


def _warn_if_manual(db: BaseDatabaseWrapper) -> bool:
    if is_manual := not (db.commit_on_exit if db.in_atomic_block else db.get_autocommit()):
        _relay.warn(_MANUAL)
    return is_manual


def _database(method: str, connection: BaseDatabaseWrapper) -> BaseDatabaseWrapper:
    given: object = connection
    if not isinstance(given, BaseDatabaseWrapper | ConnectionProxy):
        raise InvalidInputError(
            f"{method}() takes django.db.connection as its first argument, not {type(given).__name__}"
        )
    check_database(connection.vendor)
    return connections[connection.alias] if isinstance(given, ConnectionProxy) else connection


def _execute(db: BaseDatabaseWrapper, statement: str, *values: Any) -> int:
    with transaction.mark_for_rollback_on_error(db.alias), db.cursor() as cursor:
        cursor.execute(statement, values)
        return int(cursor.rowcount)


def _where_id_in(ids: Sequence[str]) -> str:
    return f" WHERE id IN ({', '.join(['%s'] * len(ids))})"


def _now(db: BaseDatabaseWrapper) -> object:
    return _time(db, datetime.now(UTC))


def _time(db: BaseDatabaseWrapper, when: datetime) -> object:
    return db.ops.adapt_datetimefield_value(when if settings.USE_TZ else when.astimezone().replace(tzinfo=None))
