"""What the outbox needs of a database library, and the SQL and checks that SQLAlchemy and Django share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Final

from echomq.app.app import App
from echomq.app.client.sending import Chunk, Sent, send_batches
from echomq.app.time_arguments import Seconds, nonnegative_ms
from echomq.protocol.call import Plan
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.limits import MAX_ONCE_KEY
from echomq.protocol.validation import new_name

SCHEMA_OF_TABLE: Final = (
    "(pg_identify_object_as_address('pg_class'::regclass, to_regclass('echomq_outbox'), 0)).object_names[1]"
)
"""An SQL expression for the schema in which PostgreSQL's search_path finds the outbox table, or NULL.

An INSERT can return this value, which saves a round trip.
"""
BYTE_ORDER: Final = {"postgresql": "C", "sqlite": "BINARY"}
"""For each supported database, the collation that sorts ids by age."""
WITHOUT_SYNC: Final = "set_config('synchronous_commit', 'off', true) = 'off'"
"""A true condition, with which PostgreSQL commits the statement's transaction without waiting for its disk or replicas.

Use it only for a DELETE that has a transaction to itself. If a crash undoes that, its rows are sent again, as after a
crash just before it.
"""


class Table(ABC):
    """Access to the committed rows of `echomq_outbox`. No database connection is held between method calls."""

    @abstractmethod
    def ids_after(self, job_id: str, limit: int) -> Sequence[str]:
        """Return up to `limit` ids that follow `job_id` in the database's own sort order."""

    @abstractmethod
    def oldest_ids(self, limit: int) -> Sequence[str]:
        """Return the `limit` oldest ids, sorted by `BYTE_ORDER`.

        This can be slow, because the table's index may use another collation.
        """

    @abstractmethod
    def read(self, ids: Sequence[str]) -> dict[str, str]:
        """Return the serialized call of each row, by id. Ids that are not in the table are left out."""

    @abstractmethod
    def delete(self, ids: Sequence[str]) -> None:
        """Delete these rows, and commit. Raises without the right to delete, even if no row has such an id."""

    def send(self, mq: App, chunks: list[Chunk], record: Callable[[Sent], None]) -> None:
        """Send batches of jobs to the server. An async table overrides this to send them asynchronously."""
        send_batches(mq, chunks, record)

    def run(self, mq: App, plan: Plan[None]) -> None:
        """Run a plan on the server. An async table overrides this too."""
        mq.run(plan)


def check_database(kind: str) -> None:
    """Raise `InvalidInputError` unless the outbox supports this kind of database."""
    if kind not in BYTE_ORDER:
        raise InvalidInputError(f"the outbox works with PostgreSQL and SQLite, not with {kind}")


def once_key(key: str) -> str:
    """Validate and return a key that was passed to `once`."""
    return new_name("the key passed to once()", key, MAX_ONCE_KEY)


def forget_before(now: datetime, older_than: Seconds) -> datetime:
    """Return the instant before which `forget` deletes keys."""
    return now - timedelta(milliseconds=min(nonnegative_ms("older_than", older_than), int(now.timestamp() * 1_000)))
