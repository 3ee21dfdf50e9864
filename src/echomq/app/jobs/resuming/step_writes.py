"""Finds out whether a step writes in a database transaction that it leaves open.

A rollback would undo such a write, while the step stays recorded and never runs again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final

from echomq.app.jobs.resuming.transactions import (
    Transaction,
    WatchedSession,
    count_commit_work,
    django_connections,
    is_of_test_case,
)

_GAP: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"
WRITE: Final = re.compile(
    rf"{_GAP}(?:(?:WITH\b.*?[()]{_GAP})?(?:INSERT|UPDATE|DELETE|MERGE)"
    r"|REPLACE|COPY|CALL|EXEC|EXECUTE|DO|CREATE|ALTER|DROP|TRUNCATE)\s",
    re.IGNORECASE | re.DOTALL,
)
"""Matches an SQL statement that may write."""

written_by_step: Final = ContextVar[set[Transaction] | None]("echomq written by step", default=None)
"""The SQLAlchemy transactions in which the calling step has written, or None outside a step."""

_callers_blocks: Final = ContextVar[Mapping[Any, int]]("echomq caller's blocks")
"""In eager mode or a drain, how many of each Django connection's atomic blocks are the caller's, and not the job's."""

sends_at_once: Final = ContextVar("echomq sends at once", default=False)
"""True inside `echomq.django.at_once()`, where a send is not left for the commit."""


@contextmanager
def in_callers_blocks(connections: Iterable[Any]) -> Generator[None]:
    """Let the jobs that start in this block ignore the caller's atomic blocks and `at_once()`, as in a worker."""
    with _callers_blocks.set({db: len(db.atomic_blocks) for db in connections}), sends_at_once.set(False):
        yield


def blocks_of_others(db: Any) -> int:
    """Count the outer atomic blocks of a Django connection that belong to a `TestCase` or to this job's caller."""
    return max(_callers_blocks.get({}).get(db, 0), sum(map(is_of_test_case, db.atomic_blocks)))


@contextmanager
def committing(sessions: Sequence[WatchedSession], refuse: Callable[[], object]) -> Generator[None]:
    """Call `refuse` if the block writes in a transaction and leaves it open.

    A block can't commit one of Django's atomic blocks around it, so there it is called before the statement runs. Work
    for `on_commit`, such as a send, counts as a write.
    """
    callers = _callers_blocks.get(None)

    def execute(run: Callable[..., object], statement: object, *args: object) -> object:
        # The statement may also be that of a job which the step has sent in eager mode.
        if WRITE.match(str(statement)) and _callers_blocks.get(None) is callers:
            written.add(Transaction())  # refuse again at the end, in case the block catches the exception
            refuse()
        return run(statement, *args)

    in_blocks = [db for db in django_connections() if len(db.atomic_blocks) > (callers or {}).get(db, 0)]
    work_before, outer, written = count_commit_work(in_blocks), written_by_step.get(), set[Transaction]()
    with ExitStack() as stack:
        if outer is not None:
            stack.callback(outer.update, written)  # an enclosing step may catch this one's exception
        for db in in_blocks:
            stack.enter_context(db.execute_wrapper(execute))
        for session in sessions:
            session.note_changes()  # those made so far are not the block's
        written_by_step.set(written)
        stack.callback(written_by_step.set, outer)  # not `reset`: an abandoned coroutine ends in another context
        yield
        for session in sessions:
            session.note_changes()
    if count_commit_work(in_blocks) > work_before or any(transaction.committed is None for transaction in written):
        refuse()
