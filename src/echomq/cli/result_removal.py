"""`echomq jobs --state completed --remove`: choose stored results, ask for confirmation, and delete them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.operator_actions.actions import check_not_blank
from echomq.app.inspect.searching.search import SCAN, Progress, Query, Search
from echomq.cli import output
from echomq.cli.searching import progress
from echomq.cli.shared import confirm
from echomq.helpers.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.verbs import result_purge
from echomq.wire import Connector

_CONSEQUENCES: Final = (
    "Their own ids can then be reused, and pending get() calls will not receive the results. "
    "If the outbox or a flow across queues repeats the send of such a job, it could run again."
)
_UNMATCHED: Final = "a filter matches only completed jobs that have keep_info; all other results will be kept"


def remove_results(
    conn: Connector, queues: Sequence[str], query: Query, limit: int | None, *, yes: bool
) -> tuple[int, int]:
    """Delete up to `limit` results. Return how many were deleted, and how many had expired since they were found."""
    for name, value in (("error", query.error), ("text", query.text), *(("name", name) for name in query.names)):
        check_not_blank(name, value)
    if query.filters:
        with progress() as show:
            chosen = conn.run(_matching(queues, query, limit or sys.maxsize, show))
        output.warn(_UNMATCHED)
    else:
        found = conn.run(result_purge.ids_with_results(queues))
        chosen = sorted(found, key=lambda job: job[1], reverse=not query.oldest_first)[:limit]
    ids: dict[str, list[str]] = {}
    for queue, job_id in chosen:
        ids.setdefault(queue, []).append(job_id)
    if chosen:
        where = f"queue {chosen[0][0]}" if len(ids) == 1 else counted(len(ids), "queue")
        jobs = f"{counted(len(chosen), 'completed job')} of {where} {query.times}".rstrip()
        confirm(f"Permanently delete the results of {jobs}? {_CONSEQUENCES}", yes=yes)
    deleted = conn.run(result_purge.purge(ids))
    return deleted, len(chosen) - deleted


def _matching(queues: Sequence[str], query: Query, most: int, show: Progress) -> Plan[list[tuple[str, str]]]:
    """Return the queue and id of the completed jobs that match. Search in steps, so their values don't pile up."""
    search, found = Search(queues, query, progress=show), list[tuple[str, str]]()
    while search.next and len(found) < most:
        found += [(job.queue, job.id) for job in (yield from search.take(most - len(found), SCAN))]
    return found
