"""Cancels the queries that run on Django's connections when a job's function is interrupted.

psycopg 3 does that itself only for Ctrl-C. After any other exception the query would keep its locks and block its
connection, so the function's handler could not write. For opening and closing, see `django_connections.py`.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

from echomq.worker.execution import django_connections

_POLL_S: Final = 0.001


def cancel_running(limit_s: float) -> None:
    """Cancel this thread's running queries of psycopg 3. Give up after `limit_s` seconds."""
    until = time.monotonic() + limit_s
    for connection in django_connections.initialized_connections():
        with suppress(Exception):  # the connection is closed or broken, or has another driver
            raw = connection.connection
            if _status_of(raw) == "ACTIVE" and _request_cancel(raw, until):
                _discard_results(raw, until)
                # Django has not seen the query fail, and would run `on_commit` callbacks after the rollback.
                if not connection.in_atomic_block:
                    connection.run_on_commit.clear()  # the query may have been the COMMIT
                elif _status_of(raw) != "INTRANS":
                    connection.set_rollback(True)


def _status_of(raw: Any) -> str:
    """Return libpq's status of a connection: ACTIVE during a query, and INTRANS in a transaction that can go on."""
    return str(raw.info.transaction_status.name)


def _request_cancel(raw: Any, until: float) -> bool:
    """Ask the database to cancel a connection's query, and return whether it has received the request in time."""
    received = threading.Event()

    def request() -> None:
        with suppress(Exception):
            getattr(raw, "cancel_safe", raw.cancel)()  # psycopg 3.1 lacks `cancel_safe`
            received.set()

    # Use a thread, because a libpq before version 17 has no timeout for this request.
    thread = threading.Thread(target=request, name="echomq query cancel", daemon=True)
    thread.start()
    thread.join(until - time.monotonic())
    return received.is_set()


def _discard_results(raw: Any, until: float) -> None:
    """Read what remains of a cancelled query. Inside the block of a COPY, psycopg does so at its end."""
    pgconn, status = raw.pgconn, import_module("psycopg.pq").ExecStatus
    awaits_first_reply = pgconn.is_busy()  # a COPY TO gets that reply, and enters its block, only with its first rows
    while _status_of(raw) == "ACTIVE" and time.monotonic() < until:
        pgconn.consume_input()
        if pgconn.is_busy():
            time.sleep(_POLL_S)
        elif (result := pgconn.get_result()) is not None and result.status in (status.COPY_IN, status.COPY_OUT):
            if result.status == status.COPY_IN or not awaits_first_reply:
                return
            if pgconn.get_copy_data(1)[0] == 0:  # no row has arrived yet
                time.sleep(_POLL_S)
