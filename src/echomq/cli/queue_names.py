"""The names of all queues on a server, from its index."""

from __future__ import annotations

from typing import TYPE_CHECKING

from echomq.app.inspect import queue_names

if TYPE_CHECKING:
    from echomq.wire import Connector


def all_queues(conn: Connector, *, scan_all: bool = False) -> tuple[str, ...]:
    """Return the sorted names of the queues that exist, including those that this user may not read."""
    return conn.run(queue_names.all_queues(scan_all=scan_all))
